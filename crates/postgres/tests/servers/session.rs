//! Tests that users cannot shadow catalog tables in the agent's sessions, and cannot see password verifiers
//! in the agent's SQL statements.

use std::collections::BTreeSet;

use postgres::Session;
use postgres::catalog::databases::{Claim, PasswordSpec, RoleOptions, RoleSpec, ensure_role};
use postgres::catalog::passwords::{Account, apply};
use postgres::catalog::scram::Verifier;

use crate::common::{PgMember, TestQueries, each_major, wait_until};

/// Whether `pg_stat_activity` shows another session's verifier. Any role in `pg_monitor` could read it there.
async fn sees_a_verifier(monitor: &Session) -> bool {
    const SHOWN: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity
                                         WHERE query LIKE '%SCRAM-SHA-256$%' AND pid <> pg_backend_pid())";
    monitor.get(SHOWN).await
}

each_major!(a_temporary_table_does_not_stand_in_for_one_of_the_catalogs, async |lab| {
    const MEANT: &str = "SELECT 'pg_roles'::regclass = 'pg_catalog.pg_roles'::regclass";
    let one = PgMember::primary(&lab, 1).await;
    for session in [one.session().await, one.session_in("postgres").await] {
        // A user's function or event trigger could create a table like this one in the agent's session.
        session.sql("CREATE TEMPORARY TABLE pg_roles (rolname name)").await;
        assert!(session.get::<bool>(MEANT).await);
    }
});

each_major!(a_verifier_is_never_seen_in_the_list_of_sessions, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let (session, monitor, user) = (one.session().await, one.session().await, one.client().await);
    // A verifier could stay visible after `apply`: `pg_stat_activity` shows an idle session's last statement.
    assert!(apply(&session, Account::Superuser, "secret").await.unwrap());
    assert!(!sees_a_verifier(&monitor).await);

    let role = RoleSpec {
        claim: Claim { uid: "r".to_owned(), adopt: false, tenant: None, generation: None },
        name: "shop".to_owned(),
        login: true,
        password: Some(PasswordSpec { verifier: Verifier::new("secret"), generated: true }),
        member_of: BTreeSet::new(),
        options: RoleOptions::default(),
    };
    user.batch_execute("BEGIN; CREATE ROLE shop").await.unwrap();
    let making = one.session().await;
    let looking = async {
        const WAITS: &str = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
        wait_until("the agent waits for the user's lock", async || monitor.get(WAITS).await).await;
        let seen = sees_a_verifier(&monitor).await;
        user.batch_execute("ROLLBACK").await.unwrap();
        seen
    };
    let (made, seen) = tokio::join!(ensure_role(&making, &role), looking);
    assert!(!seen, "while the role is made");
    made.unwrap();
});
