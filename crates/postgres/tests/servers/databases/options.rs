//! Tests the attributes and parameters of roles and databases, their names, and the report of lost grants.

use postgres::catalog::databases::{CollationProvider, Locale, Parameters, ensure_database_options};

use super::*;

const ATTRIBUTES: &str =
    "SELECT concat_ws(' ', rolcreatedb, rolconnlimit, rolconfig) FROM pg_roles WHERE rolname = 'shop'";

fn parameters(pairs: &[(&str, &str)]) -> Parameters {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

async fn apply(session: &Session, database: &DatabaseSpec) -> Result<(), DatabasesError> {
    ensure_database(session, database).await?;
    ensure_database_options(session, database).await
}

async fn shown(member: &PgMember, parameter: &str) -> String {
    let client = application(member).await;
    client.query_one("SELECT current_setting($1)", &[&parameter]).await.unwrap().get(0)
}

each_major!(a_roles_options_follow_the_resource_and_changes_by_sql_stay, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    create_shop(&session).await;
    let plain = role("r", false, "first");
    let apply = async |createdb, connection_limit, pairs: &[(&str, &str)]| {
        let options = RoleOptions {
            createdb,
            connection_limit,
            parameters: parameters(pairs),
            ..RoleOptions::default()
        };
        ensure_role(&session, &RoleSpec { options, ..plain.clone() }).await
    };
    let pairs = [("search_path", r#""$user", Sales,"It's, A""#), ("timezone", "Europe/Paris")];
    apply(true, Some(5), &pairs).await.unwrap();
    assert_eq!(shown(&one, "search_path").await, r#""$user", sales, "It's, A""#);
    application(&one).await.batch_execute("CREATE DATABASE own").await.unwrap();
    apply(true, Some(0), &pairs).await.unwrap();
    assert_eq!(one.login("shop", "shop", Some("first")).await.unwrap_err(), "53300");

    session.sql("ALTER ROLE shop NOCREATEDB CONNECTION LIMIT 7; ALTER ROLE shop SET timezone = 'UTC'").await;
    apply(true, Some(0), &pairs[1..]).await.unwrap();
    assert_eq!(session.get::<String>(ATTRIBUTES).await, "f 7 {TimeZone=UTC}");
    session.sql("ALTER ROLE shop CREATEDB; ALTER ROLE shop SET work_mem = '1MB'").await;
    apply(false, None, &[]).await.unwrap();
    for pair in [
        ("log_statement", "none"),
        ("session_replication_role", "replica"),
        ("role", "postgres"),
        ("unknown.setting", "1"),
        ("synchronous_commit", "off"),
        ("local_preload_libraries", "missing"),
        ("search_path", "a b"),
    ] {
        let refused = apply(true, None, &[pair]).await;
        assert!(matches!(refused, Err(DatabasesError::RefusedParameter { .. })), "{pair:?}: {refused:?}");
    }
    let error = apply(true, None, &[("work_mem", "much")]).await.unwrap_err().to_string();
    assert!(error.contains("invalid value for parameter"), "{error}");
    assert_eq!(session.get::<String>(ATTRIBUTES).await, "f -1 {work_mem=1MB}");
});

each_major!(a_databases_parameters_reach_the_application_and_not_the_agent, async |lab| {
    const OF_DATABASE: &str = "SELECT count(*) FROM pg_settings WHERE source = 'database'";
    let one = alone(&lab).await;
    let session = one.session().await;
    create_shop(&session).await;
    let with = |pairs: &[(&str, &str)]| {
        let options = DatabaseOptions { parameters: parameters(pairs), ..DatabaseOptions::default() };
        DatabaseSpec { options, ..database("d", false) }
    };
    let extension = with_extension("moddatetime");
    apply_contents(&one, &extension).await.unwrap();
    let mut pairs = vec![
        ("default_transaction_isolation", "serializable"),
        ("default_transaction_read_only", "on"),
        ("exit_on_error", "on"),
        ("search_path", "own"),
    ];
    apply(&session, &with(&pairs)).await.unwrap();
    assert_eq!(shown(&one, "default_transaction_isolation").await, "serializable");
    pairs.push(("statement_timeout", "1"));
    if lab.binaries.major().0 >= 17 {
        pairs.push(("transaction_timeout", "1"));
    }
    apply(&session, &with(&pairs)).await.unwrap();
    assert_eq!(one.session_in("shop").await.get::<i64>(OF_DATABASE).await, 0);
    let reported = apply_contents(&one, &extension).await;
    assert!(matches!(reported, Err(DatabasesError::NotInSearchPath { .. })), "{reported:?}");

    apply(&session, &with(&[])).await.unwrap();
    apply_contents(&one, &extension).await.unwrap();
    assert_eq!(shown(&one, "search_path").await, r#""$user", public, extensions"#);
    assert_eq!(shown(&one, "exit_on_error").await, "off");
});

each_major!(a_database_gets_its_encoding_and_locale_and_a_difference_is_reported, async |lab| {
    use CollationProvider::{Builtin, Icu, Libc};
    let one = alone(&lab).await;
    let session = one.session().await;
    let mut owner = role("r", false, "first");
    // EUC_JP has no euro sign, and the registry is also read in that database.
    owner.options.parameters = parameters(&[("search_path", "€")]);
    ensure_role(&session, &owner).await.unwrap();
    let wanted = |name: &str, encoding: &str, provider, locale: &str| {
        let (encoding, locale) =
            (Some(encoding.to_owned()), Some(Locale { provider, name: locale.to_owned() }));
        let options = DatabaseOptions { encoding, locale, ..DatabaseOptions::default() };
        DatabaseSpec { name: name.to_owned(), options, ..database(name, false) }
    };
    apply(&session, &wanted("shop", "UTF8", Libc, "xx_XX")).await.unwrap_err();
    apply(&session, &wanted("shop", "euc-jp", Libc, "C")).await.unwrap();
    let inside = one.session_in("shop").await;
    assert_eq!(inside.get::<String>("SELECT getdatabaseencoding()::text").await, "EUC_JP");
    ensure_contents(&inside, "shop", "shop", &reads("public")).await.unwrap();
    for (other, expected) in [
        (wanted("shop", "UTF8", Libc, "C"), "encoding EUC_JP"),
        (wanted("shop", "EUC_JP", Libc, "C.UTF-8"), "locale C,"),
        (wanted("shop", "EUC_JP", Icu, "C"), "localeProvider libc"),
    ] {
        let error = apply(&session, &other).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    apply(&session, &wanted("words", "UTF8", Icu, "sv_SE")).await.unwrap();
    assert!(one.session_in("words").await.get::<bool>("SELECT 'a' < 'B' AND 'z' < 'ä'").await);
    if lab.binaries.major().0 >= 17 {
        apply(&session, &wanted("bytes", "UTF8", Builtin, "C.UTF-8")).await.unwrap();
    }
});

each_major!(names_keep_their_capitals_dots_and_digits, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    let (owner, reader, name) = ("Some.One@example.com", "2fa", format!("Catalog.{}", "X".repeat(55)));
    for name in [owner, reader] {
        let mut role = RoleSpec { name: name.to_owned(), ..role(name, false, "first") };
        role.options.parameters = parameters(&[("work_mem", "1MB")]);
        ensure_role(&session, &role).await.unwrap();
    }
    let wanted = DatabaseSpec { name: name.clone(), owner: owner.to_owned(), ..database("d", false) };
    apply(&session, &wanted).await.unwrap();
    let contents = listing_with_reader(reader);
    ensure_contents(&one.session_in(&name).await, "d", &name, &contents).await.unwrap();
    for (role, statement) in [(owner, "CREATE TABLE items (key citext)"), (reader, "TABLE items")] {
        let client = connect(one.tcp_config(role).dbname(&name).password("first")).await.unwrap();
        client.batch_execute(statement).await.unwrap();
    }
    ensure_contents(&one.session_in(&name).await, "d", &name, &contents).await.unwrap();
});

fn listing_with_reader(reader: &str) -> DatabaseContents {
    let extensions = ["citext", "moddatetime"].into_iter().flat_map(|name| with_extension(name).extensions);
    DatabaseContents { extensions: extensions.collect(), ..reads(reader) }
}

each_major!(lost_grants_are_reported_and_the_remedy_brings_them_back, async |lab| {
    let one = alone(&lab).await;
    let shop = with_reader(&one).await;
    let wanted =
        DatabaseContents { grants: [grant("reader", Access::Write)].into(), ..DatabaseContents::default() };
    apply_contents(&one, &wanted).await.unwrap();
    // The grants never covered a table that another role creates later.
    shop.sql("CREATE TABLE public.of_the_superuser ()").await;
    apply_contents(&one, &wanted).await.unwrap();
    for (loss, expected) in [
        // What `pg_restore --clean --no-acl` does as superuser, with and without `--no-owner`.
        (
            "DROP TABLE public.before; CREATE TABLE public.before (); ALTER TABLE public.before OWNER TO shop",
            "the table before",
        ),
        (
            "DROP TABLE public.before, public.of_the_superuser; CREATE TABLE public.before ()",
            "the table before",
        ),
        (
            "ALTER TABLE public.before OWNER TO shop; REVOKE DELETE ON public.before FROM reader",
            "the table before",
        ),
        (
            "CREATE SEQUENCE public.numbers; ALTER SEQUENCE public.numbers OWNER TO shop",
            "the sequence numbers",
        ),
        ("DROP SCHEMA public CASCADE; CREATE SCHEMA public", "the schema public"),
        ("DROP OWNED BY reader; GRANT USAGE ON SCHEMA public TO reader", "creates later"),
    ] {
        shop.sql(loss).await;
        // The second report shows that the first has corrected nothing.
        for _ in 0..2 {
            let error = apply_contents(&one, &wanted).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{loss}: {error}");
        }
        apply_contents(&one, &DatabaseContents::default()).await.unwrap();
        apply_contents(&one, &wanted).await.unwrap();
    }
    shop.sql("ALTER ROLE reader LOGIN; REVOKE CONNECT ON DATABASE shop FROM PUBLIC").await;
    let error = apply_contents(&one, &wanted).await.unwrap_err().to_string();
    shop.sql(error.split_once("run ").unwrap().1).await;
    apply_contents(&one, &wanted).await.unwrap();
});
