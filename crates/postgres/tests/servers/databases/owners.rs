//! Tests edits of a database's owner.

mod bystanders;

use postgres::catalog::databases::{Connect, Difference, OwnerObstacle};

use super::resources::{DatabaseResource, denied, edit_role, make_role, run_as, trusting};
use super::*;

/// One object of each kind that an ordinary role can own, and default privileges of each form.
const OBJECTS: &str = "
    CREATE TABLE t (id serial PRIMARY KEY, i int GENERATED ALWAYS AS IDENTITY, name citext);
    CREATE TABLE s.parts (k int) PARTITION BY LIST (k); CREATE TABLE s.\"One; part\" PARTITION OF s.parts DEFAULT;
    CREATE VIEW v AS TABLE t; CREATE MATERIALIZED VIEW m AS TABLE t; CREATE SEQUENCE a_sequence;
    CREATE TYPE mood AS ENUM ('a'); CREATE TYPE pair AS (a int); CREATE TYPE span AS RANGE (subtype = int2);
    CREATE DOMAIN positive AS int; CREATE COLLATION bytes FROM \"C\"; CREATE STATISTICS both_ids ON id, i FROM t;
    CREATE FUNCTION f(mood, mood) RETURNS bool RETURN true; CREATE PROCEDURE p(OUT int) BEGIN ATOMIC SELECT 1; END;
    CREATE AGGREGATE tally(*) (sfunc = int8inc, stype = int8, initcond = 0); CREATE OPERATOR === (function = f, leftarg = mood, rightarg = mood);
    CREATE TEXT SEARCH DICTIONARY words (template = simple); CREATE TEXT SEARCH CONFIGURATION texts (copy = simple);
    CREATE CONVERSION latin FOR 'LATIN1' TO 'UTF8' FROM iso8859_1_to_utf8; CREATE PUBLICATION changes FOR TABLE t;
    SELECT lo_create(0);
    ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
    ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO by_sql WITH GRANT OPTION;
    GRANT INSERT ON s.parts TO reader";
/// Everything that `pg_shdepend` knows about the role `old` in this database, and its default privileges.
const OF_OLD: &str = "
    SELECT concat((SELECT string_agg(concat(deptype, pg_describe_object(classid, objid, 0)), ' ' ORDER BY classid, objid, deptype)
                     FROM pg_shdepend WHERE refobjid = 'old'::regrole AND classid <> 'pg_default_acl'::regclass
                      AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())),
                  (SELECT string_agg(item::text, ' ' ORDER BY item::text) FROM pg_default_acl, unnest(defaclacl) item
                    WHERE defaclrole = 'old'::regrole))";
/// Fills three quarters of the lock table, whose default size has doubled with PostgreSQL 19.
const TOO_MANY_OBJECTS: &str = "
    SELECT count(lo_create(0)) FROM generate_series(1,
        current_setting('max_locks_per_transaction')::int * current_setting('max_connections')::int * 3 / 4)";

/// The roles `old`, `new` and `reader`, and the private database `shop` of `old` with the schema `s`.
async fn shop(one: &PgMember, namespace: &str) -> DatabaseResource {
    for role in ["old", "new", "reader"] {
        make_role(&one.session().await, namespace, role).await;
    }
    let mut shop = DatabaseResource::new(namespace, "shop", "old");
    shop.contents.connect = Some(Connect::Granted);
    shop.contents.schemas = vec!["s".to_owned()];
    shop.grant("reader", Access::Read, &["public", "s"]).edit(one).await.unwrap();
    shop
}

async fn give(one: &PgMember, shop: &mut DatabaseResource, owner: &str) -> Result<(), DatabasesError> {
    owner.clone_into(&mut shop.spec.owner);
    shop.edit(one).await
}

each_major!(a_new_owner_gets_the_objects_of_one_database_and_an_edit_back_returns_them, async |lab| {
    let one = trusting(&lab).await;
    let mut shop = shop(&one, "team-a").await;
    shop.contents.extensions = with_extension("citext").extensions;
    shop.edit(&one).await.unwrap();
    DatabaseResource::new("team-a", "other", "old").edit(&one).await.unwrap();
    one.sql("CREATE ROLE by_sql").await;
    run_as(&one, "old", "shop", OBJECTS).await.unwrap();
    let inside = one.session_in("shop").await;
    let before: String = inside.get(OF_OLD).await;

    give(&one, &mut shop, "new").await.unwrap();
    assert_eq!(inside.get::<String>(OF_OLD).await, "");
    assert_eq!(run_as(&one, "old", "shop", "").await, denied());
    run_as(&one, "old", "other", "CREATE SCHEMA still_its_own").await.unwrap();
    let migration =
        "ALTER TABLE t ADD more int; INSERT INTO t DEFAULT VALUES; CREATE TABLE s.later (id serial);
                     CREATE FUNCTION hidden() RETURNS int RETURN 1; COMMENT ON EXTENSION citext IS 'ours'";
    run_as(&one, "new", "shop", migration).await.unwrap();
    run_as(&one, "reader", "shop", "TABLE t; TABLE s.later; INSERT INTO s.parts VALUES (1)").await.unwrap();
    assert_eq!(run_as(&one, "reader", "shop", "SELECT hidden()").await, denied());
    assert!(
        inside
            .get::<bool>(
                "SELECT has_sequence_privilege('by_sql', 's.later_id_seq', 'USAGE WITH GRANT OPTION')"
            )
            .await
    );

    run_as(&one, "new", "shop", "DROP TABLE s.later; DROP FUNCTION hidden").await.unwrap();
    give(&one, &mut shop, "old").await.unwrap();
    assert_eq!(inside.get::<String>(OF_OLD).await, before);
    one.sql("DROP ROLE new").await;
});

each_major!(a_refused_owner_changes_nothing_and_the_advised_sql_works, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let mut shop = shop(&one, "shop").await;
    let inside = one.session_in("shop").await;
    run_as(&one, "old", "shop", "CREATE TABLE t (id serial)").await.unwrap();
    let mut admin = make_role(&session, "shop", "admin").await;
    admin.options.bypassrls = true;
    edit_role(&session, &mut admin).await.unwrap();
    make_role(&session, "team-a", "theirs").await;
    let mut refusal = async |owner: &str, namespace: Option<&str>| {
        shop.spec.owner_namespace = namespace.map(str::to_owned);
        let refusal = give(&one, &mut shop, owner).await;
        run_as(&one, "old", "shop", "ALTER TABLE t OWNER TO old; CREATE SCHEMA x; DROP SCHEMA x")
            .await
            .unwrap();
        run_as(&one, "reader", "shop", "TABLE t").await.unwrap();
        let Err(DatabasesError::OwnerNotChanged { obstacle, sql, .. }) = refusal else {
            panic!("{refusal:?}")
        };
        (obstacle, sql)
    };
    assert_eq!(refusal("admin", None).await.0, OwnerObstacle::Privileged("admin".into()));
    assert_eq!(refusal("theirs", Some("team-a")).await.0, OwnerObstacle::OtherNamespace("theirs".into()));
    run_as(&one, "old", "shop", "CREATE FUNCTION f() RETURNS int SECURITY DEFINER RETURN 1").await.unwrap();
    assert_eq!(refusal("new", None).await.0, OwnerObstacle::SecurityDefiner("public.f()".into()));
    inside.sql("DROP FUNCTION public.f").await;
    inside.sql(TOO_MANY_OBJECTS).await;
    inside.sql(&format!("SET LOCAL ROLE old; {TOO_MANY_OBJECTS}")).await;
    assert_eq!(refusal("new", None).await.0, OwnerObstacle::TooManyObjects);
    inside
        .sql("SELECT count(lo_unlink(oid)) FROM pg_largeobject_metadata WHERE lomowner = 'old'::regrole")
        .await;
    inside.sql("CREATE SCHEMA own AUTHORIZATION new").await;
    let (obstacle, sql) = refusal("new", None).await;
    assert_eq!(obstacle, OwnerObstacle::OwnsObjects("new".into()));
    assert!(sql.starts_with("REASSIGN OWNED"), "{sql}");

    // `REASSIGN OWNED` would take this database along, so the advice names the objects, a few at a time.
    session.sql("CREATE DATABASE other OWNER old").await;
    for _ in 0..3 {
        if let Err(DatabasesError::OwnerNotChanged { sql, .. }) = give(&one, &mut shop, "new").await {
            inside.sql(&sql).await;
        }
    }
    give(&one, &mut shop, "new").await.unwrap();
    run_as(&one, "new", "shop", "INSERT INTO t DEFAULT VALUES; CREATE TABLE s.later ()").await.unwrap();
    run_as(&one, "reader", "shop", "TABLE t; TABLE s.later").await.unwrap();
    run_as(&one, "old", "other", "CREATE SCHEMA still_its_own").await.unwrap();
});

each_major!(a_locked_table_postpones_the_whole_change_of_owner, async |lab| {
    let one = trusting(&lab).await;
    let mut shop = shop(&one, "team-a").await;
    run_as(&one, "old", "shop", "CREATE TABLE a (); CREATE TABLE z ()").await.unwrap();
    shop.grant("new", Access::Write, &[]).edit(&one).await.unwrap();
    shop.contents.grants.remove("new");
    let busy = one.session_in("shop").await;
    busy.sql("BEGIN; TABLE public.z").await;
    let error = give(&one, &mut shop, "new").await.unwrap_err().to_string();
    assert!(error.contains("table public.z"), "{error}");
    run_as(&one, "old", "shop", "ALTER TABLE a ADD i int").await.unwrap();
    run_as(&one, "new", "shop", "DELETE FROM a").await.expect("the coming owner keeps its rights");

    let mut misspelled = shop.clone();
    let outcome = misspelled.grant("missing", Access::Read, &[]).edit(&one).await;
    assert!(matches!(outcome, Err(DatabasesError::MissingRole { .. })), "it locks no table: {outcome:?}");
    busy.sql("COMMIT").await;
    shop.apply(&one).await.result.unwrap();
    run_as(&one, "new", "shop", "DROP TABLE a, z").await.unwrap();
});

each_major!(a_table_that_takes_the_name_of_a_listed_one_is_not_handed_over, async |lab| {
    const WAITS: &str = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
    let one = trusting(&lab).await;
    let mut shop = shop(&one, "team-a").await;
    run_as(&one, "old", "shop", "CREATE TABLE a (); CREATE TABLE z ()").await.unwrap();
    let inside = one.session_in("shop").await;
    inside.sql("CREATE TABLE public.secret ()").await;
    inside.sql("BEGIN; DROP TABLE public.z; ALTER TABLE public.secret RENAME TO z").await;
    let session = one.session().await;
    // The move then waits for long enough.
    session.sql("ALTER DATABASE shop SET deadlock_timeout = '10s'").await;
    let swap = async {
        crate::common::wait_until("the move waits", async || session.get::<bool>(WAITS).await).await;
        inside.sql("COMMIT").await;
    };
    let (outcome, ()) = tokio::join!(give(&one, &mut shop, "new"), swap);
    assert!(matches!(outcome, Err(DatabasesError::OwnerChangeOvertaken)), "{outcome:?}");
    shop.apply(&one).await.result.unwrap();
    assert_eq!(run_as(&one, "new", "shop", "TABLE z").await, denied());
});

each_major!(an_owner_that_an_earlier_agent_locked_out_is_reported_until_an_edit, async |lab| {
    let one = trusting(&lab).await;
    let mut shop = shop(&one, "team-a").await;
    run_as(&one, "old", "shop", "CREATE TABLE t ()").await.unwrap();
    shop.contents.schemas.clear();
    shop.contents.grants.clear();
    one.sql("ALTER DATABASE shop OWNER TO new").await;
    "new".clone_into(&mut shop.spec.owner);
    let differences = shop.apply(&one).await.differences;
    assert_eq!(differences, [Difference::OwnerLockedOut { owner: "new".into(), former: "old".into() }]);
    assert_eq!(run_as(&one, "new", "shop", "TABLE t").await, denied());
    for owner in ["old", "new"] {
        give(&one, &mut shop, owner).await.unwrap();
    }
    run_as(&one, "new", "shop", "TABLE t").await.unwrap();
    assert_eq!(shop.apply(&one).await.differences, []);
});
