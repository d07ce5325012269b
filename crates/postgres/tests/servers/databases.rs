//! Roles and databases of resources are created once and adopted only if that is allowed. A user's changes by SQL stay.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::{BOUND, Lab, Member, any_of, each_major, send};
use ha::{Names, Timeline};
use postgres::databases::{
    Access, Claim, DatabaseContents, DatabaseSpec, DatabasesError, Extension, PasswordSpec, RoleSpec,
    drop_database, drop_role, ensure_contents, ensure_database, ensure_role,
};
use postgres::scram::Verifier;
use postgres::server::StopMode;
use postgres::settings::UserParameters;
use postgres::{Session, promote};
use rustix::process::Signal;

const RIGHTS: &str = "SELECT string_agg(concat_ws(' ', relname, has_table_privilege('reader', oid, 'SELECT'), has_table_privilege('reader', oid, 'INSERT')), ', ' ORDER BY relname) FROM pg_class WHERE relname IN ('before', 'later')";
const MEMBER: &str = "SELECT coalesce(string_agg(roleid::regrole::text, ' ' ORDER BY roleid::regrole::text), '') FROM pg_auth_members WHERE member = 'shop'::regrole";
const THERE: &str = "SELECT concat_ws(' ', (SELECT count(*) FROM pg_roles WHERE rolname = 'shop'), (SELECT count(*) FROM pg_database WHERE datname = 'shop'))";
const USED: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = 'shop')";

fn claim(uid: &str, adopt: bool) -> Claim {
    Claim { uid: uid.to_owned(), adopt }
}

fn role(uid: &str, adopt: bool, password: &str) -> RoleSpec {
    let password = PasswordSpec { verifier: Verifier::new(password), generated: true };
    RoleSpec {
        claim: claim(uid, adopt),
        name: "shop".to_owned(),
        login: true,
        password: Some(password),
        member_of: BTreeSet::new(),
    }
}

fn database(uid: &str, adopt: bool) -> DatabaseSpec {
    DatabaseSpec {
        claim: claim(uid, adopt),
        name: "shop".to_owned(),
        owner: "shop".to_owned(),
        owner_uid: None,
    }
}

async fn logs_in(member: &Member, password: &str) -> bool {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(member.layout.port()).connect_timeout(Duration::from_secs(10));
    config.user("shop").dbname("shop").password(password).connect(tokio_postgres::NoTls).await.is_ok()
}

async fn sql(session: &Session, text: &str) {
    session.batch("as a user", text).await.unwrap();
}

/// A primary without synchronous standbys, so that its commits do not wait for ever.
async fn alone(lab: &Arc<Lab>) -> Member {
    let mut one = Member::primary(lab, 1).await;
    one.set_names(Names::Alone).await;
    one
}

/// The registry of roles and databases, as JSON.
async fn noted(session: &Session) -> String {
    const NOTED: &str =
        "SELECT shobj_description(oid, 'pg_authid') FROM pg_authid WHERE rolname = 'matriarch_resources'";
    session.value("look", NOTED, &[]).await.unwrap()
}

each_major!(a_role_logs_in_to_its_database_and_what_sql_changes_outlives_a_failover, async |lab| {
    let mut one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    let wanted = role("r", false, "first");
    assert!(!ensure_role(&session, &wanted).await.unwrap());
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert!(logs_in(&one, "first").await && !logs_in(&one, "other").await);
    let before = noted(&session).await;
    assert!(!ensure_role(&session, &wanted).await.unwrap());
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert_eq!(noted(&session).await, before);
    let mut two = Member::standby_of(&mut one, 2).await;

    sql(&session, "ALTER ROLE shop PASSWORD 'by SQL' CREATEDB").await;
    drop(session);
    one.stop(StopMode::Fast).await;
    two.seal().await;
    let session = two.session().await;
    promote::promote(&session, Timeline(2), BOUND).await.unwrap();
    assert!(ensure_role(&session, &wanted).await.unwrap(), "the Secret's password is not the role's");
    assert!(logs_in(&two, "by SQL").await);

    // A new password in the resource is applied exactly once.
    let wanted = role("r", false, "second");
    assert!(!ensure_role(&session, &wanted).await.unwrap());
    assert!(logs_in(&two, "second").await && !logs_in(&two, "by SQL").await);
    sql(&session, "ALTER ROLE shop NOLOGIN PASSWORD NULL").await;
    assert!(ensure_role(&session, &wanted).await.unwrap());
    let locked = "SELECT NOT rolcanlogin AND rolpassword IS NULL AND rolcreatedb FROM pg_authid WHERE rolname = 'shop'";
    assert!(session.value::<bool>("look", locked, &[]).await.unwrap(), "whoever was locked out stays so");
    let log = two.log() + &one.log();
    assert!(!log.contains("second") && !log.contains("SCRAM"), "{log}");
});

each_major!(no_verifier_is_kept_with_the_statistics, async |lab| {
    let mut one = Member::new(&lab, 1);
    let parameters = [("shared_buffers".to_owned(), "16MB".to_owned())];
    one.settings.user = UserParameters::new(parameters, ["pg_stat_statements".to_owned()]).unwrap();
    one.initialise().await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    sql(&session, "CREATE EXTENSION pg_stat_statements SCHEMA public").await;
    one.client().await.batch_execute("SELECT 'by a user'").await.unwrap();
    let kept = "SELECT concat_ws(' ', count(*) FILTER (WHERE query ~ 'SCRAM'), count(*) > 0) FROM public.pg_stat_statements";
    assert_eq!(session.value::<String>("look", kept, &[]).await.unwrap(), "0 t");
});

each_major!(what_exists_is_taken_over_only_where_that_is_allowed, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    sql(&session, "CREATE ROLE shop LOGIN PASSWORD 'by SQL'").await;
    sql(&session, "CREATE DATABASE shop").await;
    let refused = ensure_role(&session, &role("r", false, "first")).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "{refused:?}");
    let refused = ensure_database(&session, &database("d", false)).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "{refused:?}");
    assert!(logs_in(&one, "by SQL").await, "nothing has changed");

    // A generated password does not replace one that clients use, but a password that the user chose does.
    assert!(ensure_role(&session, &role("r", true, "first")).await.unwrap());
    assert!(logs_in(&one, "by SQL").await);
    assert!(!ensure_role(&session, &role("r", true, "chosen")).await.unwrap());
    assert!(logs_in(&one, "chosen").await);
    ensure_database(&session, &database("d", true)).await.unwrap();
    let owner = "SELECT datdba::regrole::text FROM pg_database WHERE datname = 'shop'";
    assert_eq!(session.value::<String>("look", owner, &[]).await.unwrap(), "shop");

    // A recreated resource may replace the password that its predecessor applied.
    assert!(!ensure_role(&session, &role("r2", true, "again")).await.unwrap());
    assert!(logs_in(&one, "again").await);
    let refused = ensure_role(&session, &role("r", false, "chosen")).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "it is another resource's: {refused:?}");

    sql(&session, "ALTER ROLE shop SUPERUSER").await;
    let refused = ensure_role(&session, &role("r3", true, "third")).await;
    assert!(matches!(refused, Err(DatabasesError::Privileged(_))), "{refused:?}");
});

each_major!(what_was_dropped_or_renamed_by_sql_is_not_made_again, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", true, "first")).await.unwrap();
    ensure_database(&session, &database("d", true)).await.unwrap();
    sql(&session, "ALTER DATABASE shop RENAME TO old").await;
    sql(&session, "ALTER ROLE shop RENAME TO old").await;
    let refused = ensure_role(&session, &role("r", true, "first")).await;
    assert!(matches!(refused, Err(DatabasesError::Dropped { .. })), "{refused:?}");
    let refused = ensure_database(&session, &database("d", true)).await;
    assert!(matches!(refused, Err(DatabasesError::Dropped { .. })), "{refused:?}");
    // Another resource may have the name.
    ensure_role(&session, &role("r2", false, "first")).await.unwrap();
    ensure_database(&session, &database("d2", false)).await.unwrap();
});

each_major!(a_database_that_was_half_made_at_a_crash_is_completed, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    let complete = noted(&session).await;
    let oid = "SELECT oid FROM pg_database WHERE datname = 'shop'";
    let oid: u32 = session.value("look", oid, &[]).await.unwrap();
    let begun = complete.replace(&format!(r#""oid":{oid},"#), "");
    assert_ne!(begun, complete);
    let back = format!("COMMENT ON ROLE matriarch_resources IS '{begun}'");

    // The crash came after CREATE DATABASE.
    sql(&session, &back).await;
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert_eq!(noted(&session).await, complete);

    // The crash came before CREATE DATABASE, and a user has since created a database of that name.
    sql(&session, &back).await;
    sql(&session, "DROP DATABASE shop").await;
    sql(&session, "CREATE DATABASE shop").await;
    let refused = ensure_database(&session, &database("d", false)).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "{refused:?}");

    // The crash came before CREATE DATABASE, and the name is still free.
    sql(&session, "DROP DATABASE shop").await;
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert!(logs_in(&one, "first").await);
});

each_major!(a_refusal_is_told_in_the_words_of_postgresql, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let refused = ensure_database(&one.session().await, &database("d", true)).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        r#"cannot create a database: PostgreSQL says: role "shop" does not exist"#
    );
});

async fn inside(member: &Member, inside: &DatabaseContents) -> Result<(), DatabasesError> {
    let session = Session::open_database(&member.layout, "shop", BOUND).await.unwrap();
    ensure_contents(&session, "d", "shop", inside).await
}

/// Creates the database `shop` with one table, and the role `reader` without rights on it.
async fn with_reader(member: &Member) -> Session {
    let session = member.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    sql(&session, "CREATE ROLE reader").await;
    let shop = Session::open_database(&member.layout, "shop", BOUND).await.unwrap();
    sql(&shop, "SET ROLE shop; CREATE TABLE public.before (id int); RESET ROLE").await;
    shop
}

fn reads(role: &str) -> DatabaseContents {
    DatabaseContents { grants: [(role.to_owned(), Access::Read)].into(), ..DatabaseContents::default() }
}

each_major!(extensions_and_rights_are_given_and_rights_taken_again, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    sql(&session, "CREATE ROLE reader").await;
    let shop = Session::open_database(&one.layout, "shop", BOUND).await.unwrap();
    let table = |name: &str| format!("SET ROLE shop; CREATE TABLE public.{name} (id int); RESET ROLE");
    sql(&shop, &table("before")).await;

    let extension = |name: &str| Extension { name: name.to_owned(), schema: None };
    let mut wanted = DatabaseContents {
        extensions: vec![extension("pg_trgm"), extension("pg_stat_statements")],
        trusted_only: false,
        grants: [("reader".to_owned(), Access::Read)].into(),
    };
    inside(&one, &wanted).await.unwrap();
    inside(&one, &wanted).await.unwrap();
    sql(&shop, &table("later")).await;
    let owners = "SELECT string_agg(concat_ws(' ', extname, extowner::regrole, extnamespace::regnamespace), ', ' ORDER BY extname)
                    FROM pg_extension WHERE extname <> 'plpgsql'";
    let owners: String = shop.value("look", owners, &[]).await.unwrap();
    assert_eq!(owners, "pg_stat_statements postgres extensions, pg_trgm shop public");
    let rights = async || shop.value::<String>("look", RIGHTS, &[]).await.unwrap();
    assert_eq!(rights().await, "before t f, later t f");

    wanted.grants = [("reader".to_owned(), Access::Write)].into();
    inside(&one, &wanted).await.unwrap();
    assert_eq!(rights().await, "before t t, later t t");
    // The registry remembers the grants, so they are revoked when the resource no longer lists any.
    assert!(ensure_database(&session, &database("d", false)).await.unwrap());
    wanted.grants.clear();
    inside(&one, &wanted).await.unwrap();
    assert_eq!(rights().await, "before f f, later f f");
    assert!(!ensure_database(&session, &database("d", false)).await.unwrap());
});

each_major!(an_owner_cannot_put_anything_in_the_way_of_an_extension, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    let shop = Session::open_database(&one.layout, "shop", BOUND).await.unwrap();
    sql(&shop, "SET ROLE shop; CREATE SCHEMA extensions; RESET ROLE").await;
    let extensions = vec![Extension { name: "pg_stat_statements".to_owned(), schema: None }];
    let refused = inside(&one, &DatabaseContents { extensions, ..DatabaseContents::default() }).await;
    assert!(matches!(refused, Err(DatabasesError::ForeignSchema { .. })), "{refused:?}");
    let extensions = vec![Extension { name: "no_such".to_owned(), schema: None }];
    let refused = inside(&one, &DatabaseContents { extensions, ..DatabaseContents::default() }).await;
    assert!(matches!(refused, Err(DatabasesError::NoExtension(_))), "{refused:?}");
});

each_major!(memberships_follow_the_resource_and_never_lead_to_a_superuser, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    sql(&session, "CREATE ROLE one; CREATE ROLE two; CREATE ROLE by_sql; CREATE ROLE dba SUPERUSER").await;
    sql(&session, "CREATE ROLE nested IN ROLE dba; CREATE ROLE files IN ROLE pg_read_server_files").await;
    let mut wanted = role("r", false, "first");
    let groups = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let member = async || session.value::<String>("look", MEMBER, &[]).await.unwrap();
    wanted.member_of = groups(&["one", "pg_read_all_data"]);
    ensure_role(&session, &wanted).await.unwrap();
    assert_eq!(member().await, "one pg_read_all_data");
    sql(&session, "GRANT by_sql TO shop").await;
    wanted.member_of = groups(&["two"]);
    ensure_role(&session, &wanted).await.unwrap();
    assert_eq!(member().await, "by_sql two");
    for group in ["dba", "nested", "files"] {
        wanted.member_of = groups(&[group]);
        let refused = ensure_role(&session, &wanted).await;
        assert!(matches!(refused, Err(DatabasesError::Privileged(_))), "{group}: {refused:?}");
    }
    assert_eq!(member().await, "by_sql two");
});

each_major!(only_what_a_resource_has_made_is_dropped_with_it, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    let there = async || session.value::<String>("look", THERE, &[]).await.unwrap();
    drop_database(&session, "other", "shop").await.unwrap();
    drop_role(&session, "other", "shop").await.unwrap();
    assert_eq!(there().await, "1 1", "they are not that resource's");
    let refused = drop_role(&session, "r", "shop").await.unwrap_err().to_string();
    assert!(refused.contains("cannot be dropped because some objects depend on it"), "{refused}");

    let user = Session::open_database(&one.layout, "shop", BOUND).await.unwrap();
    let session2 = one.session().await;
    let refused = drop_database(&session2, "d", "shop").await.unwrap_err().to_string();
    assert!(refused.contains("is being accessed by other users"), "{refused}");
    drop(user);
    while session.value::<bool>("look", USED, &[]).await.unwrap() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop_database(&session, "d", "shop").await.unwrap();
    drop_role(&session, "r", "shop").await.unwrap();
    assert_eq!(there().await, "0 0");
    drop_database(&session, "d", "shop").await.unwrap();

    // Objects that a user has recreated under the same names must not be dropped.
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    sql(&session, "DROP DATABASE shop").await;
    sql(&session, "DROP ROLE shop").await;
    sql(&session, "CREATE ROLE shop").await;
    sql(&session, "CREATE DATABASE shop").await;
    drop_database(&session, "d", "shop").await.unwrap();
    drop_role(&session, "r", "shop").await.unwrap();
    assert_eq!(there().await, "1 1");
});

each_major!(a_database_of_another_namespace_has_an_owner_of_that_namespace, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    sql(&session, "CREATE ROLE shop").await;
    let theirs = DatabaseSpec { owner_uid: Some("r".to_owned()), ..database("d", false) };
    let refused = ensure_database(&session, &theirs).await;
    assert!(matches!(refused, Err(DatabasesError::ForeignOwner(_))), "{refused:?}");
    sql(&session, "DROP ROLE shop").await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &theirs).await.unwrap();
    let extension = |name: &str| DatabaseContents {
        extensions: vec![Extension { name: name.to_owned(), schema: None }],
        trusted_only: true,
        ..DatabaseContents::default()
    };
    inside(&one, &extension("pg_trgm")).await.unwrap();
    let refused = inside(&one, &extension("pg_stat_statements")).await;
    assert!(matches!(refused, Err(DatabasesError::UntrustedExtension(_))), "{refused:?}");
});

each_major!(a_role_keeps_its_own_tables_when_a_grant_is_taken_away, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    sql(&shop, "GRANT CREATE ON SCHEMA public TO reader; SET ROLE reader; CREATE TABLE public.own (id serial); RESET ROLE").await;
    inside(&one, &reads("reader")).await.unwrap();
    inside(&one, &DatabaseContents::default()).await.unwrap();
    sql(&shop, "SET ROLE reader; INSERT INTO public.own DEFAULT VALUES; RESET ROLE").await;
    let others = "SELECT has_table_privilege('reader', 'public.before', 'SELECT')";
    assert!(!shop.value::<bool>("look", others, &[]).await.unwrap());
});

each_major!(what_everybody_was_given_can_be_taken_back, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    let may = "SELECT concat_ws(' ', has_table_privilege('reader', 'public.before', 'SELECT'), has_schema_privilege('reader', 'public', 'USAGE'))";
    let may = async || shop.value::<String>("look", may, &[]).await.unwrap();
    inside(&one, &reads("public")).await.unwrap();
    assert_eq!(may().await, "t t");
    inside(&one, &DatabaseContents::default()).await.unwrap();
    assert_eq!(may().await, "f t", "the schema is everybody's without a grant, too");
    sql(&shop, "SET ROLE shop; CREATE TABLE public.later (id int); RESET ROLE").await;
    let later = "SELECT has_table_privilege('reader', 'public.later', 'SELECT')";
    assert!(!shop.value::<bool>("look", later, &[]).await.unwrap());
});

each_major!(no_lock_and_no_limit_of_a_user_holds_up_or_ends_the_work, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    sql(&shop, "BEGIN; ALTER TABLE public.before ADD COLUMN more int").await;
    let begun = Instant::now();
    let refused = inside(&one, &reads("reader")).await.unwrap_err().to_string();
    assert!(refused.contains("lock timeout") && begun.elapsed() < BOUND / 2, "{refused}");
    sql(&shop, "COMMIT").await;
    inside(&one, &reads("reader")).await.unwrap();

    if lab.binaries.major().0 >= 17 {
        sql(&shop, "ALTER DATABASE shop SET transaction_timeout = '200ms'").await;
        let session = Session::open_database(&one.layout, "shop", BOUND).await.unwrap();
        sql(&session, "SELECT pg_sleep(0.5)").await;
    }
});

each_major!(a_drop_is_done_once_a_standby_has_it, async |lab| {
    let mut one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &database("d", false)).await.unwrap();
    sql(&session, "CREATE ROLE other").await;
    let other = RoleSpec { name: "other".to_owned(), ..role("o", true, "first") };
    ensure_role(&session, &other).await.unwrap();
    let nobody = Member::new(&lab, 2);
    one.set_names(any_of(&[&nobody])).await;
    let bound = Duration::from_secs(2);
    for turn in 0..2 {
        let hasty = async || Session::open_database(&one.layout, "postgres", bound).await.unwrap();
        let role = drop_role(&hasty().await, "o", "other").await;
        let database = drop_database(&hasty().await, "d", "shop").await;
        assert!(role.is_err() && database.is_err(), "{turn}: {role:?} {database:?}");
    }
    one.set_names(Names::Alone).await;
    drop_role(&session, "o", "other").await.unwrap();
    drop_database(&session, "d", "shop").await.unwrap();
    drop_role(&session, "r", "shop").await.unwrap();
});

each_major!(rights_cover_the_tables_of_another_owner, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    inside(&one, &reads("reader")).await.unwrap();
    let session = one.session().await;
    sql(&session, "CREATE ROLE heir").await;
    let heirs = DatabaseSpec { owner: "heir".to_owned(), ..database("d", false) };
    ensure_database(&session, &heirs).await.unwrap();
    inside(&one, &reads("reader")).await.unwrap();
    sql(&shop, "SET ROLE heir; CREATE TABLE public.later (id int); RESET ROLE").await;
    assert_eq!(shop.value::<String>("look", RIGHTS, &[]).await.unwrap(), "before t f, later t f");
    ensure_database(&session, &heirs).await.unwrap();
    inside(&one, &DatabaseContents::default()).await.unwrap();
    sql(&session, "DROP ROLE reader").await;
});

each_major!(an_extension_that_ends_the_server_is_not_made_again_and_again, async |lab| {
    let mut one = alone(&lab).await;
    let mut shop = with_reader(&one).await;
    let extensions = vec![Extension { name: "pg_trgm".to_owned(), schema: None }];
    let wanted = DatabaseContents { extensions, ..DatabaseContents::default() };
    for _ in 0..3 {
        // `CREATE EXTENSION` waits for this lock until the test crashes its backend.
        sql(&shop, "BEGIN; LOCK TABLE pg_extension IN SHARE MODE").await;
        let session = one.session().await;
        let crash = async {
            let making = "SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ 'CREATE EXTENSION'";
            let mut pid = 0;
            while pid == 0 {
                pid = session.value::<i32>("look", making, &[]).await.unwrap();
            }
            send(pid, Signal::SEGV);
        };
        let (made, ()) = tokio::join!(inside(&one, &wanted), crash);
        made.unwrap_err();
        assert!(one.ends_within(BOUND).await);
        one.start_primary().await;
        shop = Session::open_database(&one.layout, "shop", BOUND).await.unwrap();
    }
    let session = one.session().await;
    let refused = async || {
        ensure_database(&session, &database("d", false)).await.unwrap();
        inside(&one, &wanted).await
    };
    for _ in 0..2 {
        let refused = refused().await;
        assert!(matches!(refused, Err(DatabasesError::Ends(_))), "{refused:?}");
    }
    // Removing the extension from the resource and adding it again allows a new attempt.
    assert!(ensure_database(&session, &database("d", false)).await.unwrap());
    inside(&one, &DatabaseContents::default()).await.unwrap();
    inside(&one, &wanted).await.unwrap();
});
