//! Tests the roles and databases that PostgresRole and PostgresDatabase resources declare. Each object is
//! created only once. An existing object is adopted only if its resource allows adoption. Changes that users
//! make by SQL are kept.

mod applications;
mod closing;
mod edits;
mod extensions;
mod groups;
mod options;
mod owners;
mod resources;
mod series;
mod team_access;
mod tenants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha::{Names, Timeline};
use postgres::Session;
use postgres::catalog::databases::{
    Access, Claim, DatabaseContents, DatabaseOptions, DatabaseSpec, DatabasesError, Extension, Grant,
    PasswordSpec, RoleOptions, RoleSpec, drop_database, drop_role, ensure_contents, ensure_database,
    ensure_role,
};
use postgres::catalog::scram::Verifier;
use postgres::settings::HbaLine;
use rustix::process::Signal;

use crate::common::{
    PgLab, PgMember, ShutdownMode, TIMEOUT, TestQueries, any_of, connect, each_major, promote, send_signal,
    user_parameters,
};

const RIGHTS: &str = "SELECT string_agg(concat_ws(' ', relname, has_table_privilege('reader', oid, 'SELECT'), has_table_privilege('reader', oid, 'INSERT')), ', ' ORDER BY relname) FROM pg_class WHERE relname IN ('before', 'later')";
const MEMBERSHIPS: &str = "SELECT coalesce(string_agg(roleid::regrole::text, ' ' ORDER BY roleid::regrole::text), '') FROM pg_auth_members WHERE member = 'shop'::regrole";
const ROLE_AND_DATABASE_COUNTS: &str = "SELECT concat_ws(' ', (SELECT count(*) FROM pg_roles WHERE rolname = 'shop'), (SELECT count(*) FROM pg_database WHERE datname = 'shop'))";
const IS_IN_USE: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = 'shop')";

fn claim(uid: &str, adopt: bool) -> Claim {
    Claim { uid: uid.to_owned(), adopt, tenant: None, generation: None }
}

pub(crate) fn role(uid: &str, adopt: bool, password: &str) -> RoleSpec {
    let password = PasswordSpec { verifier: Verifier::new(password), generated: true };
    RoleSpec {
        claim: claim(uid, adopt),
        name: "shop".to_owned(),
        login: true,
        password: Some(password),
        member_of: BTreeSet::new(),
        options: RoleOptions::default(),
    }
}

fn database(uid: &str, adopt: bool) -> DatabaseSpec {
    DatabaseSpec {
        claim: claim(uid, adopt),
        name: "shop".to_owned(),
        owner: "shop".to_owned(),
        owner_uid: None,
        owner_namespace: None,
        options: DatabaseOptions::default(),
    }
}

async fn logs_in(member: &PgMember, password: &str) -> bool {
    member.login("shop", "shop", Some(password)).await.is_ok()
}

/// A new session of the role `shop` in its database.
async fn application(member: &PgMember) -> tokio_postgres::Client {
    connect(member.tcp_config("shop").dbname("shop").password("first")).await.unwrap()
}

async fn create_shop(session: &Session) {
    ensure_role(session, &role("r", false, "first")).await.unwrap();
    ensure_database(session, &database("d", false)).await.unwrap();
}

fn with_extension(name: &str) -> DatabaseContents {
    let extensions = vec![Extension { name: name.to_owned(), schema: None, version: None }];
    DatabaseContents { extensions, ..DatabaseContents::default() }
}

/// A primary without synchronous standbys, so that its commits do not wait forever.
async fn alone(lab: &Arc<PgLab>) -> PgMember {
    let mut one = PgMember::primary(lab, 1).await;
    one.set_names(Names::Alone).await;
    one
}

/// Reads the registry, which lists what each resource has created or adopted. The registry is stored in the
/// SQL `COMMENT` of the role `matriarch_resources`.
async fn registry(session: &Session) -> String {
    const QUERY: &str =
        "SELECT shobj_description(oid, 'pg_authid') FROM pg_authid WHERE rolname = 'matriarch_resources'";
    session.get(QUERY).await
}

each_major!(a_role_logs_in_to_its_database_and_what_sql_changes_outlives_a_failover, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    let wanted = role("r", false, "first");
    assert!(!ensure_role(&session, &wanted).await.unwrap());
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert!(logs_in(&one, "first").await && !logs_in(&one, "other").await);
    let before = registry(&session).await;
    assert!(!ensure_role(&session, &wanted).await.unwrap());
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert_eq!(registry(&session).await, before);
    let mut two = PgMember::standby_of(&mut one, 2).await;

    session.sql("ALTER ROLE shop PASSWORD 'by SQL' CREATEDB").await;
    drop(session);
    one.stop(ShutdownMode::Fast).await;
    two.seal().await;
    let session = two.session().await;
    promote(&session, Timeline(2)).await.unwrap();
    assert!(ensure_role(&session, &wanted).await.unwrap(), "the Secret's password is not the role's");
    assert!(logs_in(&two, "by SQL").await);

    // A new password in the resource is applied exactly once.
    let wanted = role("r", false, "second");
    assert!(!ensure_role(&session, &wanted).await.unwrap());
    assert!(logs_in(&two, "second").await && !logs_in(&two, "by SQL").await);
    for (change, is_locked) in
        [("NOLOGIN", true), ("LOGIN VALID UNTIL '2020-01-01'", true), ("VALID UNTIL 'infinity'", false)]
    {
        session.sql(&format!("ALTER ROLE shop {change}")).await;
        assert_eq!(ensure_role(&session, &wanted).await.unwrap(), is_locked, "{change}");
    }
    session.sql("ALTER ROLE shop NOLOGIN PASSWORD NULL").await;
    assert!(ensure_role(&session, &wanted).await.unwrap());
    let locked = "SELECT NOT rolcanlogin AND rolpassword IS NULL AND rolcreatedb FROM pg_authid WHERE rolname = 'shop'";
    assert!(session.get::<bool>(locked).await, "a role that was locked out by SQL stays locked out");
    let log = two.log() + &one.log();
    assert!(!log.contains("second") && !log.contains("SCRAM"), "{log}");
});

each_major!(a_damaged_registry_does_not_count_as_empty, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    create_shop(&session).await;
    session.sql("ALTER DATABASE shop RENAME TO old_shop").await;
    session.sql("COMMENT ON ROLE matriarch_resources IS 'ask the platform team'").await;
    let error = ensure_database(&session, &database("d", true)).await.unwrap_err().to_string();
    assert!(error.contains("COMMENT ON ROLE matriarch_resources IS NULL"), "{error}");
    assert_eq!(session.get::<String>(ROLE_AND_DATABASE_COUNTS).await, "1 0");
    session.sql("COMMENT ON ROLE matriarch_resources IS NULL").await;
    ensure_database(&session, &database("d", true)).await.unwrap();
});

each_major!(no_verifier_is_kept_with_the_statistics, async |lab| {
    let mut one = PgMember::new(&lab, 1);
    let parameters = [("shared_buffers", "16MB")];
    one.settings.user = user_parameters(&parameters, &["pg_stat_statements"]);
    one.initialize().await;
    let session = one.session().await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    session.sql("CREATE EXTENSION pg_stat_statements SCHEMA public").await;
    one.commit("SELECT 'by a user'").await;
    let kept = "SELECT concat_ws(' ', count(*) FILTER (WHERE query ~ 'SCRAM'), count(*) > 0) FROM public.pg_stat_statements";
    assert_eq!(session.get::<String>(kept).await, "0 t");
});

each_major!(a_generated_password_replaces_an_md5_hash_that_no_line_accepts, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    for (line, is_kept) in [("shop all md5", true), ("all all password", true), ("other all md5", false)] {
        one.settings.hba.user_lines = vec![HbaLine::new(&format!("host all {line}")).unwrap()];
        postgres::failover::gate::open(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
        session.sql("CREATE ROLE shop LOGIN PASSWORD 'md500000000000000000000000000000000'").await;
        assert_eq!(ensure_role(&session, &role(line, true, "first")).await.unwrap(), is_kept, "{line}");
        let is_md5 = "SELECT rolpassword LIKE 'md5%' FROM pg_authid WHERE rolname = 'shop'";
        assert_eq!(session.get::<bool>(is_md5).await, is_kept, "{line}");
        session.sql("DROP ROLE shop").await;
    }
});

each_major!(what_exists_is_taken_over_only_where_that_is_allowed, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    session.sql("CREATE ROLE shop LOGIN PASSWORD 'by SQL'").await;
    session.sql("CREATE DATABASE shop").await;
    let refused = ensure_role(&session, &role("r", false, "first")).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "{refused:?}");
    let refused = ensure_database(&session, &database("d", false)).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "{refused:?}");
    assert!(logs_in(&one, "by SQL").await, "nothing has changed");

    // Adoption does not apply a generated password. A later change of the resource's password is applied.
    assert!(ensure_role(&session, &role("r", true, "first")).await.unwrap());
    assert!(logs_in(&one, "by SQL").await);
    assert!(!ensure_role(&session, &role("r", true, "chosen")).await.unwrap());
    assert!(logs_in(&one, "chosen").await);
    ensure_database(&session, &database("d", true)).await.unwrap();
    let owner = "SELECT datdba::regrole::text FROM pg_database WHERE datname = 'shop'";
    assert_eq!(session.get::<String>(owner).await, "shop");

    // A recreated resource (`r2`) may replace the password that the earlier resource (`r`) applied.
    assert!(!ensure_role(&session, &role("r2", true, "again")).await.unwrap());
    assert!(logs_in(&one, "again").await);
    let refused = ensure_role(&session, &role("r", false, "chosen")).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "it is another resource's: {refused:?}");

    session.sql("ALTER ROLE shop SUPERUSER").await;
    let refused = ensure_role(&session, &role("r3", true, "third")).await;
    assert!(matches!(refused, Err(DatabasesError::Privileged(_))), "{refused:?}");
});

each_major!(what_was_dropped_or_renamed_by_sql_is_not_made_again, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    ensure_role(&session, &role("r", true, "first")).await.unwrap();
    ensure_database(&session, &database("d", true)).await.unwrap();
    session.sql("ALTER DATABASE shop RENAME TO old").await;
    session.sql("ALTER ROLE shop RENAME TO old").await;
    let refused = ensure_role(&session, &role("r", true, "first")).await;
    assert!(matches!(refused, Err(DatabasesError::Dropped { .. })), "{refused:?}");
    let refused = ensure_database(&session, &database("d", true)).await;
    assert!(matches!(refused, Err(DatabasesError::Dropped { .. })), "{refused:?}");
    // A different resource may reuse the name `shop`.
    ensure_role(&session, &role("r2", false, "first")).await.unwrap();
    ensure_database(&session, &database("d2", false)).await.unwrap();
});

each_major!(a_database_that_was_half_made_at_a_crash_is_completed, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    create_shop(&session).await;
    let complete = registry(&session).await;
    let oid = "SELECT oid FROM pg_database WHERE datname = 'shop'";
    let oid: u32 = session.get(oid).await;
    let begun = complete.replace(&format!(r#""oid":{oid},"#), "");
    assert_ne!(begun, complete);
    let back = format!("COMMENT ON ROLE matriarch_resources IS '{begun}'");

    // The crash came after CREATE DATABASE, but before the database's OID was written to the registry.
    session.sql(&back).await;
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert_eq!(registry(&session).await, complete);

    // The crash came before CREATE DATABASE, and a user has since created a database of that name.
    session.sql(&back).await;
    session.sql("DROP DATABASE shop").await;
    session.sql("CREATE DATABASE shop").await;
    let refused = ensure_database(&session, &database("d", false)).await;
    assert!(matches!(refused, Err(DatabasesError::Exists { .. })), "{refused:?}");

    // The crash came before CREATE DATABASE, and the name is still free.
    session.sql("DROP DATABASE shop").await;
    ensure_database(&session, &database("d", false)).await.unwrap();
    assert!(logs_in(&one, "first").await);
});

each_major!(an_error_quotes_the_message_of_postgresql, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let refused = ensure_database(&one.session().await, &database("d", true)).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        r#"cannot create a database: PostgreSQL says: role "shop" does not exist"#
    );
});

async fn apply_contents(member: &PgMember, contents: &DatabaseContents) -> Result<(), DatabasesError> {
    ensure_contents(&member.session_in("shop").await, "d", "shop", contents).await.map(drop)
}

async fn with_reader(member: &PgMember) -> Session {
    let session = member.session().await;
    create_shop(&session).await;
    session.sql("CREATE ROLE reader").await;
    let shop = member.session_in("shop").await;
    shop.sql("SET ROLE shop; CREATE TABLE public.before (id int); RESET ROLE").await;
    shop
}

fn grant(role: &str, access: Access) -> (String, Grant) {
    (role.to_owned(), Grant { access, namespace: None, schemas: BTreeSet::new() })
}

fn reads(role: &str) -> DatabaseContents {
    DatabaseContents { grants: [grant(role, Access::Read)].into(), ..DatabaseContents::default() }
}

each_major!(extensions_and_rights_are_given_and_rights_taken_again, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    let shop = with_reader(&one).await;

    let extension = |name: &str| Extension { name: name.to_owned(), schema: None, version: None };
    let mut wanted = DatabaseContents {
        extensions: vec![extension("pg_trgm"), extension("moddatetime")],
        trusted_only: false,
        grants: [grant("reader", Access::Read)].into(),
        ..DatabaseContents::default()
    };
    apply_contents(&one, &wanted).await.unwrap();
    apply_contents(&one, &wanted).await.unwrap();
    shop.sql("SET ROLE shop; CREATE TABLE public.later (id int); RESET ROLE").await;
    let owners = "SELECT string_agg(concat_ws(' ', extname, extowner::regrole, extnamespace::regnamespace), ', ' ORDER BY extname)
                    FROM pg_extension WHERE extname <> 'plpgsql'";
    let owners: String = shop.get(owners).await;
    assert_eq!(owners, "moddatetime postgres extensions, pg_trgm shop public");
    let rights = async || shop.get::<String>(RIGHTS).await;
    assert_eq!(rights().await, "before t f, later t f");

    wanted.grants = [grant("reader", Access::Write)].into();
    apply_contents(&one, &wanted).await.unwrap();
    assert_eq!(rights().await, "before t t, later t t");
    // The registry records the grants, so that they can be revoked when the resource no longer lists any.
    assert!(ensure_database(&session, &database("d", false)).await.unwrap().has_contents);
    wanted.grants.clear();
    apply_contents(&one, &wanted).await.unwrap();
    assert_eq!(rights().await, "before f f, later f f");
    assert!(!ensure_database(&session, &database("d", false)).await.unwrap().has_contents);
});

each_major!(a_foreign_schema_and_an_unknown_extension_are_refused, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    create_shop(&one.session().await).await;
    let shop = one.session_in("shop").await;
    shop.sql("SET ROLE shop; CREATE SCHEMA extensions; RESET ROLE").await;
    let refused = apply_contents(&one, &with_extension("moddatetime")).await;
    assert!(matches!(refused, Err(DatabasesError::ForeignSchema { .. })), "{refused:?}");
    let refused = apply_contents(&one, &with_extension("no_such")).await;
    assert!(matches!(refused, Err(DatabasesError::NoExtension(_))), "{refused:?}");
});

each_major!(an_untrusted_extension_refuses_a_fixed_schema_of_the_databases_owner, async |lab| {
    // No extension in the images is both untrusted and tied to a schema, so the test writes its own.
    // Only PostgreSQL 18 and later can load an extension from another directory.
    if lab.binaries.major() < postgres::Major(18) {
        return;
    }
    let directory = lab.path().join("extension");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("maps.control"), "default_version = '1'\nschema = maps\n").unwrap();
    std::fs::write(directory.join("maps--1.sql"), "CREATE TABLE layers ();").unwrap();
    let one = alone(&lab).await;
    create_shop(&one.session().await).await;
    let shop = one.session_in("shop").await;
    shop.sql(&format!("SET extension_control_path = '{}'", lab.path().display())).await;
    shop.sql("SET ROLE shop; CREATE SCHEMA maps; RESET ROLE").await;
    let refused = ensure_contents(&shop, "d", "shop", &with_extension("maps")).await;
    assert!(matches!(refused, Err(DatabasesError::ForeignSchema { .. })), "{refused:?}");
    shop.sql("DROP SCHEMA maps").await;
    ensure_contents(&shop, "d", "shop", &with_extension("maps")).await.unwrap();
    shop.sql("SELECT FROM maps.layers").await;

    std::fs::write(directory.join("loads.control"), "default_version = '1'\n").unwrap();
    std::fs::write(directory.join("loads--1.sql"), "LOAD '$libdir/loads';").unwrap();
    let refused =
        ensure_contents(&shop, "d", "shop", &with_extension("loads")).await.unwrap_err().to_string();
    assert!(
        refused.contains("could not access file") && refused.contains("removed from its scripts"),
        "{refused}"
    );
});

each_major!(memberships_follow_the_resource_and_never_lead_to_a_superuser, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    session.sql("CREATE ROLE one; CREATE ROLE two; CREATE ROLE by_sql; CREATE ROLE dba SUPERUSER").await;
    session.sql("CREATE ROLE nested IN ROLE dba; CREATE ROLE files IN ROLE pg_read_server_files").await;
    let mut wanted = role("r", false, "first");
    let groups = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let member = async || session.get::<String>(MEMBERSHIPS).await;
    wanted.member_of = groups(&["one", "pg_read_all_data"]);
    ensure_role(&session, &wanted).await.unwrap();
    assert_eq!(member().await, "one pg_read_all_data");
    session.sql("GRANT by_sql TO shop").await;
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
    create_shop(&session).await;
    let there = async || session.get::<String>(ROLE_AND_DATABASE_COUNTS).await;
    drop_database(&session, "other", "shop").await.unwrap();
    drop_role(&session, "other", "shop").await.unwrap();
    assert_eq!(there().await, "1 1", "they are not that resource's");
    assert!(logs_in(&one, "first").await);
    let refused = drop_role(&session, "r", "shop").await.unwrap_err().to_string();
    assert!(refused.contains("cannot be dropped because some objects depend on it"), "{refused}");
    assert!(!logs_in(&one, "first").await, "a role is locked while its drop waits");
    for uid in ["successor", "r"] {
        ensure_role(&session, &role(uid, true, "first")).await.unwrap();
        assert!(logs_in(&one, "first").await, "a new resource unlocks it");
        drop_role(&session, uid, "shop").await.unwrap_err();
    }

    let user = one.session_in("shop").await;
    let session2 = one.session().await;
    let refused = drop_database(&session2, "d", "shop").await.unwrap_err().to_string();
    assert!(refused.contains("is being accessed by other users"), "{refused}");
    drop(user);
    while session.get::<bool>(IS_IN_USE).await {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop_database(&session, "d", "shop").await.unwrap();
    drop_role(&session, "r", "shop").await.unwrap();
    assert_eq!(there().await, "0 0");
    drop_database(&session, "d", "shop").await.unwrap();

    // Objects that a user has recreated under the same names must not be dropped.
    create_shop(&session).await;
    session.sql("DROP DATABASE shop").await;
    session.sql("DROP ROLE shop").await;
    session.sql("CREATE ROLE shop LOGIN PASSWORD 'by SQL'").await;
    session.sql("CREATE DATABASE shop").await;
    drop_database(&session, "d", "shop").await.unwrap();
    drop_role(&session, "r", "shop").await.unwrap();
    assert!(logs_in(&one, "by SQL").await);
    assert_eq!(there().await, "1 1");
});

each_major!(a_database_of_another_namespace_has_an_owner_of_that_namespace, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    session.sql("CREATE ROLE shop").await;
    let theirs = DatabaseSpec { owner_uid: Some("r".to_owned()), ..database("d", false) };
    let refused = ensure_database(&session, &theirs).await;
    assert!(matches!(refused, Err(DatabasesError::ForeignOwner(_))), "{refused:?}");
    session.sql("DROP ROLE shop").await;
    ensure_role(&session, &role("r", false, "first")).await.unwrap();
    ensure_database(&session, &theirs).await.unwrap();
    let extension = |name: &str| DatabaseContents { trusted_only: true, ..with_extension(name) };
    apply_contents(&one, &extension("pg_trgm")).await.unwrap();
    let refused = apply_contents(&one, &extension("pg_stat_statements")).await;
    assert!(matches!(refused, Err(DatabasesError::UntrustedExtension(_))), "{refused:?}");
});

each_major!(a_role_keeps_its_own_tables_when_a_grant_is_taken_away, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    shop.sql("GRANT CREATE ON SCHEMA public TO reader; SET ROLE reader; CREATE TABLE public.own (id serial); RESET ROLE").await;
    apply_contents(&one, &reads("reader")).await.unwrap();
    apply_contents(&one, &DatabaseContents::default()).await.unwrap();
    shop.sql("SET ROLE reader; INSERT INTO public.own DEFAULT VALUES; RESET ROLE").await;
    let others = "SELECT has_table_privilege('reader', 'public.before', 'SELECT')";
    assert!(!shop.get::<bool>(others).await);
});

each_major!(a_grant_to_public_can_be_revoked, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    let may = "SELECT concat_ws(' ', has_table_privilege('reader', 'public.before', 'SELECT'), has_schema_privilege('reader', 'public', 'USAGE'))";
    let may = async || shop.get::<String>(may).await;
    apply_contents(&one, &reads("public")).await.unwrap();
    assert_eq!(may().await, "t t");
    apply_contents(&one, &DatabaseContents::default()).await.unwrap();
    assert_eq!(may().await, "f t", "the schema is everybody's without a grant, too");
    shop.sql("SET ROLE shop; CREATE TABLE public.later (id int); RESET ROLE").await;
    let later = "SELECT has_table_privilege('reader', 'public.later', 'SELECT')";
    assert!(!shop.get::<bool>(later).await);
});

each_major!(locks_and_timeouts_of_users_neither_block_nor_cancel_the_agent, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    shop.sql("BEGIN; ALTER TABLE public.before ADD COLUMN more int").await;
    let begun = Instant::now();
    let refused = apply_contents(&one, &reads("reader")).await.unwrap_err().to_string();
    assert!(refused.contains("lock timeout") && begun.elapsed() < TIMEOUT / 2, "{refused}");
    shop.sql("COMMIT").await;
    apply_contents(&one, &reads("reader")).await.unwrap();

    if lab.binaries.major().0 >= 17 {
        shop.sql("ALTER DATABASE shop SET transaction_timeout = '200ms'").await;
        let session = one.session_in("shop").await;
        session.sql("SELECT pg_sleep(0.5)").await;
    }
});

each_major!(a_drop_is_done_once_a_standby_has_it, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    create_shop(&session).await;
    session.sql("CREATE ROLE other").await;
    let other = RoleSpec { name: "other".to_owned(), ..role("o", true, "first") };
    ensure_role(&session, &other).await.unwrap();
    let nobody = PgMember::new(&lab, 2);
    one.set_names(any_of(&[&nobody])).await;
    let timeout = Duration::from_secs(2);
    for attempt in 0..2 {
        let hasty = async || Session::open_database(&one.layout, "postgres", timeout).await.unwrap();
        let role = drop_role(&hasty().await, "o", "other").await;
        let database = drop_database(&hasty().await, "d", "shop").await;
        assert!(role.is_err() && database.is_err(), "{attempt}: {role:?} {database:?}");
    }
    one.set_names(Names::Alone).await;
    drop_role(&session, "o", "other").await.unwrap();
    drop_database(&session, "d", "shop").await.unwrap();
    drop_role(&session, "r", "shop").await.unwrap();
});

each_major!(rights_cover_the_tables_of_another_owner, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let shop = with_reader(&one).await;
    apply_contents(&one, &reads("reader")).await.unwrap();
    let session = one.session().await;
    session.sql("CREATE ROLE heir; ALTER DATABASE shop OWNER TO heir").await;
    let heirs = DatabaseSpec { owner: "heir".to_owned(), ..database("d", false) };
    ensure_database(&session, &heirs).await.unwrap();
    apply_contents(&one, &reads("reader")).await.unwrap();
    shop.sql("SET ROLE heir; CREATE TABLE public.later (id int); RESET ROLE").await;
    assert_eq!(shop.get::<String>(RIGHTS).await, "before t f, later t f");
    ensure_database(&session, &heirs).await.unwrap();
    apply_contents(&one, &DatabaseContents::default()).await.unwrap();
    session.sql("DROP ROLE reader").await;
});

each_major!(an_extension_that_crashes_the_server_is_not_retried_forever, async |lab| {
    let mut one = alone(&lab).await;
    let mut shop = with_reader(&one).await;
    let wanted = with_extension("pg_trgm");
    for _ in 0..3 {
        // Block `CREATE EXTENSION` with this lock, so that `crash` can kill the waiting backend.
        shop.sql("BEGIN; LOCK TABLE pg_extension IN SHARE MODE").await;
        let session = one.session().await;
        let crash = async {
            let making = "SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ 'CREATE EXTENSION'";
            let mut pid = 0;
            while pid == 0 {
                pid = session.get::<i32>(making).await;
            }
            send_signal(pid, Signal::SEGV);
        };
        let (made, ()) = tokio::join!(apply_contents(&one, &wanted), crash);
        made.unwrap_err();
        assert!(one.ends_within(TIMEOUT).await);
        one.start_primary().await;
        shop = one.session_in("shop").await;
    }
    let session = one.session().await;
    let refused = async || {
        ensure_database(&session, &database("d", false)).await.unwrap();
        apply_contents(&one, &wanted).await
    };
    for _ in 0..2 {
        let refused = refused().await;
        assert!(matches!(refused, Err(DatabasesError::CrashingExtension(_))), "{refused:?}");
    }
    // Removing the extension from the resource and adding it again allows a new attempt.
    assert!(ensure_database(&session, &database("d", false)).await.unwrap().has_contents);
    apply_contents(&one, &DatabaseContents::default()).await.unwrap();
    apply_contents(&one, &wanted).await.unwrap();
});
