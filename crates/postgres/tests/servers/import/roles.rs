//! Tests what becomes of the source's roles and of its databases' properties, and that the result is a cluster like
//! any other.

use std::collections::BTreeSet;
use std::path::Path;

use ha::Incarnation;
use postgres::Major;
use postgres::catalog::databases::{DatabaseContents, Extension, ensure_contents, ensure_role};
use postgres::catalog::roles::{
    Application, ensure_application, ensure_member_group, ensure_member_roles, ensure_monitor_role,
};

use super::fixture::{ImportLab, PASSWORD};
use crate::common::{PgMember, TestQueries, connect, each_major};
use crate::databases::role;
use crate::major_upgrade::converter;

const ROLE_NAMES: &str =
    "SELECT string_agg(rolname || CASE WHEN rolsuper THEN '=' || oid ELSE '' END, ' ' ORDER BY rolname)
                            FROM pg_roles WHERE rolname !~ '^pg_'";

/// Gives `owner` the password of its Secret, as the agent does, and runs a migration with it.
async fn migrate(member: &PgMember, owner: &str) -> tokio_postgres::Client {
    let application = Application { owner: owner.into(), database: "shop".into() };
    ensure_application(&member.session().await, &application, "new").await.unwrap();
    let client = connect(member.tcp_config(owner).dbname("shop").password("new")).await.unwrap();
    let migration = "CREATE TABLE public.next (); ALTER TABLE t ADD y int; CREATE SCHEMA next";
    client.batch_execute(migration).await.unwrap();
    client
}

/// Returns the error output of one of PostgreSQL's client programs.
async fn run_client(member: &PgMember, program: &str, file: &Path) -> String {
    let mut command = tokio::process::Command::new(member.lab.binaries.program(program));
    command.arg("-h").arg(member.layout.socket_directory()).arg("-f").arg(file);
    let output =
        command.args(["-U", "postgres", "-p", &member.layout.port().to_string()]).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

const ROLES: &str = r#"
    CREATE ROLE admin SUPERUSER LOGIN REPLICATION;
    CREATE ROLE zoe LOGIN CREATEDB CONNECTION LIMIT 7 VALID UNTIL '2099-01-01' IN ROLE pg_monitor, pg_read_server_files;
    CREATE ROLE "ä""'\" NOINHERIT; COMMENT ON ROLE "ä""'\" IS 'it''s odd';
    GRANT shop TO zoe WITH ADMIN OPTION; CREATE ROLE bob; GRANT shop TO bob GRANTED BY zoe;
    GRANT SET ON PARAMETER log_statement TO zoe;
    ALTER ROLE zoe SET search_path = "$user", "A, b", public; ALTER ROLE bob SET search_path = '';
    ALTER ROLE zoe IN DATABASE shop SET DateStyle = German, DMY; ALTER DATABASE shop SET app.key = 'a=b';
    COMMENT ON DATABASE shop IS 'the shop'; REVOKE TEMPORARY ON DATABASE shop FROM PUBLIC;
    GRANT CREATE ON DATABASE shop TO zoe WITH GRANT OPTION; SET ROLE zoe; GRANT CREATE ON DATABASE shop TO bob"#;

const UNFIT_SETTINGS: &str = "
    ALTER ROLE postgres VALID UNTIL '2099-01-01' CONNECTION LIMIT 1; ALTER ROLE postgres SET role = postgres;
    ALTER ROLE admin SET work_mem = 100;
    UPDATE pg_db_role_setting SET setconfig = '{removed=secret}' WHERE setrole = 'admin'::regrole;
    ALTER ROLE shop SET session_preload_libraries = auto_explain, absent;
    ALTER DATABASE shop SET default_transaction_read_only = on";

const OBJECTS: &str = "
    SET search_path = public;
    CREATE SCHEMA postgres CREATE TABLE t (x int);
    CREATE TABLE theirs (x int); ALTER TABLE theirs OWNER TO shop;
    CREATE MATERIALIZED VIEW overview AS TABLE theirs; ALTER TABLE overview OWNER TO admin;
    CREATE SCHEMA AUTHORIZATION shop CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree);
    ALTER TABLE shop.tree OWNER TO admin;
    CREATE EXTENSION dblink; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO bob;
    CREATE FOREIGN DATA WRAPPER wrapper;
    GRANT EXECUTE ON FUNCTION pg_read_file(text) TO zoe;
    CREATE FUNCTION forbid() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'fired'; END$$;
    CREATE EVENT TRIGGER forbid ON ddl_command_start EXECUTE FUNCTION forbid()";

/// What must be equal on both sides.
const PROPERTIES: &str = "SELECT ARRAY(
    SELECT concat(to_jsonb(r) - 'oid', shobj_description(oid, 'pg_authid'), has_parameter_privilege(oid, 'log_statement', 'SET'))
      FROM pg_authid r WHERE rolname ~ '^(shop|zoe|bob|ä)'
    UNION SELECT concat(roleid::regrole, member::regrole, to_jsonb(m) - '{oid,roleid,member,grantor}'::text[],
                        CASE WHEN to_jsonb(m) ? 'set_option' THEN grantor::regrole END)
      FROM pg_auth_members m WHERE member::regrole::text IN ('zoe', 'bob') AND roleid <> 'pg_read_server_files'::regrole
    UNION SELECT concat(setrole::regrole, setdatabase = 0, setconfig) FROM pg_db_role_setting
     WHERE setrole::regrole::text NOT IN ('postgres', 'app')
    UNION SELECT concat(encoding, datcollate, datctype, datlocprovider, to_jsonb(d) -> 'datlocale', to_jsonb(d) -> 'daticulocale',
                        datconnlimit, datistemplate, shobj_description(oid, 'pg_database'), replace(datacl::text, 'postgres', 'app'))
      FROM pg_database d WHERE datname = 'shop' ORDER BY 1)";

each_major!(the_application_inherits_what_postgres_owned, async |lab| {
    let major = lab.binaries.major();
    let mut lab = ImportLab::new(&lab).await;
    let create = "CREATE DATABASE shop TEMPLATE template0 ENCODING LATIN1 LOCALE 'C' LOCALE_PROVIDER icu
                  ICU_LOCALE 'de-DE' CONNECTION LIMIT 50 IS_TEMPLATE true";
    for statements in
        ["DROP DATABASE shop", create, ROLES, &format!("ALTER ROLE postgres PASSWORD $${PASSWORD}$$")]
    {
        lab.source.sql(statements).await;
    }
    if major >= Major(16) {
        lab.source.sql("GRANT zoe TO bob WITH INHERIT false, SET false").await;
    }
    let properties: Vec<String> = lab.source.session().await.get(PROPERTIES).await;
    lab.source.sql(UNFIT_SETTINGS).await;
    lab.source.session_in("shop").await.sql(OBJECTS).await;
    (lab.plan.source.user, lab.plan.owner) = ("postgres".into(), "app".into());

    let changes = lab.import().await.unwrap().catalog;
    let notes = changes.notes.join("\n");
    println!("{notes}");
    assert_eq!(changes.postgres_renamed_to.unwrap(), "app");
    assert_eq!(changes.lost_rights["admin"], ["SUPERUSER", "LOGIN", "REPLICATION"]);
    assert_eq!(changes.lost_rights["zoe"], ["pg_read_server_files", "pg_read_file"]);
    assert_eq!(changes.lost_rights["app"].contains(&"CREATEROLE".into()), major == Major(15));
    assert_eq!(changes.lost_rights["bob"], ["dblink_connect_u"]);
    assert_eq!(changes.without_password, ["zoe"]);
    assert_eq!(changes.disabled_event_triggers, ["shop.forbid"]);
    for part in [
        "\"removed\"",
        "session_preload_libraries",
        "read_only",
        "public.overview",
        r#"member of "admin", "shop""#,
    ] {
        assert!(notes.contains(part), "{part}");
    }
    let told = notes + &lab.target.log();
    assert!(!told.contains("secret") && !told.contains("SCRAM"), "{told}");

    let session = lab.target.session_in("shop").await;
    let ours = "SELECT NOT has_function_privilege('zoe', 'pg_read_file(text)', 'EXECUTE') AND 10 = ALL (
        SELECT extowner FROM pg_extension UNION SELECT evtowner FROM pg_event_trigger UNION SELECT fdwowner FROM pg_foreign_data_wrapper)";
    assert!(session.get::<bool>(ours).await);
    let session = lab.target.session().await;
    assert_eq!(session.get::<Vec<String>>(PROPERTIES).await, properties);
    assert_eq!(session.get::<String>(ROLE_NAMES).await, r#"admin app bob postgres=10 shop zoe ä"'\"#);
    assert_eq!(
        session.get::<Vec<String>>("SELECT rolconfig FROM pg_roles WHERE rolname = 'app'").await,
        ["role=app"]
    );
    lab.target.login("shop", "shop", Some(PASSWORD)).await.unwrap();
    let client = migrate(&lab.target, "app").await;
    client.batch_execute("ALTER TABLE theirs ADD y int; INSERT INTO shop.tree VALUES (1, 1)").await.unwrap();
    lab.target.login("app", "shop", Some("new")).await.unwrap();

    assert_eq!(converter(&lab.target).trial(&[]).await.unwrap().obstacles, []);
    let dump = lab.target.lab.path().join("all.sql");
    run_client(&lab.target, "pg_dumpall", &dump).await;
    lab.renew_target().await;
    let errors = run_client(&lab.target, "psql", &dump).await;
    assert!(errors.lines().all(|line| line.ends_with(r#"role "postgres" already exists"#)), "{errors}");
});

async fn ensure_own_objects(member: &PgMember, extension: &str) {
    let session = member.session().await;
    ensure_member_group(&session).await.unwrap();
    ensure_monitor_role(&session).await.unwrap();
    let members = BTreeSet::from([Incarnation(1)]);
    assert_eq!(ensure_member_roles(&session, &members).await.unwrap(), members);
    let mut managed = role(extension, true, "managed");
    managed.name = "managed".into();
    ensure_role(&session, &managed).await.unwrap();
    let extensions = vec![Extension { name: extension.into(), schema: None, version: None }];
    let contents = DatabaseContents { extensions, ..DatabaseContents::default() };
    ensure_contents(&member.session_in("shop").await, "d", "shop", &contents).await.unwrap();
}

each_major!(long_a_matriarch_cluster_leaves_its_own_roles_behind, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.source.create_application("shop", PASSWORD).await;
    lab.source
        .sql("ALTER DATABASE shop SET search_path = public, extensions; CREATE ROLE imported_postgres")
        .await;
    ensure_own_objects(&lab.source, "sslinfo").await;
    let objects = "CREATE TABLE public.t (x int); GRANT SELECT ON public.t TO shop, matriarch_monitor;
                   CREATE POLICY metrics ON public.t TO matriarch_monitor USING (true);
                   GRANT CONNECT ON DATABASE shop TO matriarch_monitor; GRANT managed TO matriarch_monitor";
    lab.source.session_in("shop").await.sql(objects).await;

    let report = lab.import().await.unwrap();
    assert_eq!(report.skipped_grants.len(), 4, "{report:#?}");
    let names: String = lab.target.session().await.get(ROLE_NAMES).await;
    assert_eq!(names, "imported_postgres imported_postgres_2 managed postgres=10 shop");
    ensure_own_objects(&lab.target, "pgrowlocks").await;
    lab.target.login("managed", "shop", Some("managed")).await.unwrap();
    migrate(&lab.target, "shop").await;

    // A role that could not change one of the tables on the source gains nothing.
    lab.application().await.sql("CREATE TABLE own ()").await;
    lab.renew_target().await;
    let notes = lab.import().await.unwrap().catalog.notes;
    assert!(
        matches!(&notes[..], [only] if only.contains(r#"`GRANT "imported_postgres_2" TO "shop"`"#)),
        "{notes:?}"
    );
});

each_major!(long_a_source_needs_neither_postgres_nor_the_owner, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.application().await.sql("CREATE TABLE t (x int)").await;
    let rename =
        "ALTER ROLE shop SUPERUSER; SET SESSION AUTHORIZATION shop; ALTER ROLE postgres RENAME TO first";
    lab.source.sql(rename).await;
    lab.plan.owner = "app".into();
    let mut import = lab.begin();
    import.run_past("rename the superuser").await;
    let meanwhile = lab.target.session().await;
    assert!(meanwhile.get::<bool>("SELECT current_setting('is_superuser')::bool").await);
    let report = import.finish().await.unwrap();
    assert_eq!((report.catalog.postgres_renamed_to, report.skipped_grants), (None, Vec::new()));
    assert!(meanwhile.batch("use an ended session", "SELECT").await.is_err());
    assert_eq!(lab.target.session().await.get::<String>(ROLE_NAMES).await, "app first postgres=10 shop");
    migrate(&lab.target, "app").await;
});

each_major!(long_the_owner_can_migrate_although_postgres_is_its_member, async |lab| {
    let lab = ImportLab::new(&lab).await;
    // From version 16 on, a provider's administrator is a member of every role that it has created.
    lab.source.sql("ALTER DATABASE shop OWNER TO postgres; GRANT shop TO postgres; CREATE ROLE bob").await;
    let objects = "CREATE TABLE public.t (x int); GRANT SELECT ON public.t TO shop, bob; CREATE EXTENSION citext SCHEMA public";
    lab.source.session_in("shop").await.sql(objects).await;

    let notes = lab.import().await.unwrap().catalog.notes;
    migrate(&lab.target, "shop").await;
    assert!(notes.iter().any(|it| it.starts_with(r#""shop" now owns"#)), "{notes:?}");
    let kept = "SELECT has_table_privilege('bob', 'public.t', 'SELECT') AND 10 = ALL (SELECT extowner FROM pg_extension)";
    assert!(lab.target.session_in("shop").await.get::<bool>(kept).await);
});
