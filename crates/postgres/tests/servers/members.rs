//! Tests that the slots and roles of removed members are dropped.

use std::collections::BTreeSet;

use ha::Incarnation;
use postgres::catalog::roles;
use postgres::replication::slots;

use crate::common::{PgMember, TestQueries, each_major};

each_major!(only_slots_and_roles_of_removed_members_are_dropped, async |lab| {
    let (mut one, two) = PgMember::pair(&lab).await;
    let (kept, gone, owner) = (Incarnation(0x9), Incarnation(0xA), Incarnation(0xB));
    for member in [kept, gone, owner] {
        one.admit(member).await;
    }
    let session = one.session().await;
    let strangers = "\
SELECT pg_create_physical_replication_slot('m_strange')::text,
       pg_create_physical_replication_slot('c_000000000000000a')::text";
    session.rows("slots", strangers, &[]).await.unwrap();
    let theirs = "\
CREATE ROLE app REPLICATION LOGIN; CREATE TABLE public.owned (x int); ALTER TABLE public.owned OWNER TO m_000000000000000b";
    session.sql(theirs).await;

    let members = BTreeSet::from([kept]);
    let set = |members: &[Incarnation]| members.iter().copied().collect::<BTreeSet<_>>();
    let outcome = slots::drop_slots_except(&session, &members).await.unwrap();
    assert_eq!(outcome.dropped, set(&[gone, owner]));
    assert_eq!(outcome.in_use, set(&[two.incarnation]), "an active slot stays");
    let outcome = slots::drop_slots_except(&session, &members).await.unwrap();
    assert_eq!((outcome.dropped, outcome.in_use), (set(&[]), set(&[two.incarnation])));
    let names = "SELECT string_agg(slot_name::text, ' ' ORDER BY slot_name::text COLLATE \"C\") FROM pg_replication_slots";
    let left: String = session.get(names).await;
    assert_eq!(left, "c_000000000000000a m_0000000000000009 m_0000000000001002 m_strange");

    let outcome = roles::drop_roles_except(&session, &members).await.unwrap();
    assert_eq!(outcome.dropped, set(&[gone]));
    assert_eq!(outcome.in_use, set(&[two.incarnation, owner]), "it streams, and it owns something");
    assert_eq!(roles::member_roles(&session).await.unwrap(), set(&[kept, two.incarnation, owner]));
    let app = "SELECT count(*) FROM pg_roles WHERE rolname = 'app'";
    assert_eq!(session.get::<i64>(app).await, 1);
    // `two` still streams, because its slot and role were in use and were not dropped.
    two.wait_replayed(one.flushed().await).await;
});
