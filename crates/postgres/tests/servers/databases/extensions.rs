//! Tests that the owner of a database can use its declared extensions, or learns why not.

use super::*;

const INSTALLED: &str =
    "SELECT coalesce(string_agg(concat_ws(' ', extname, extnamespace::regnamespace), ', ' ORDER BY extname), '')
       FROM pg_extension WHERE extname <> 'plpgsql'";

fn listing(extensions: &[(&str, Option<&str>, Option<&str>)]) -> DatabaseContents {
    let extensions = extensions.iter().map(|(name, schema, version)| Extension {
        name: (*name).to_owned(),
        schema: schema.map(str::to_owned),
        version: version.map(str::to_owned),
    });
    DatabaseContents { extensions: extensions.collect(), ..DatabaseContents::default() }
}

each_major!(an_unchanged_migration_finds_an_untrusted_extension, async |lab| {
    const VECTOR: &str = "CREATE EXTENSION IF NOT EXISTS vector; CREATE TABLE items (embedding vector(3));
        CREATE INDEX ON items USING hnsw (embedding vector_l2_ops); INSERT INTO items VALUES ('[1,2,3]');
        SELECT * FROM public.items ORDER BY embedding <-> '[3,1,2]'";
    const TRIGGER: &str = "CREATE EXTENSION IF NOT EXISTS moddatetime; CREATE TABLE items (at timestamp);
        CREATE TRIGGER touch BEFORE UPDATE ON public.items FOR EACH ROW EXECUTE FUNCTION moddatetime(at)";
    // Only the image of PostgreSQL 17 has pgvector.
    let (name, migration) =
        if lab.binaries.major().0 == 17 { ("vector", VECTOR) } else { ("moddatetime", TRIGGER) };
    let one = alone(&lab).await;
    let session = one.session().await;
    create_shop(&session).await;
    let wanted = with_extension(name);
    apply_contents(&one, &wanted).await.unwrap();
    application(&one).await.batch_execute(migration).await.unwrap();

    // What SQL sets or resets stays, and is reported.
    for (change, advice) in [
        ("ALTER ROLE shop SET search_path = own", Some("own, extensions")),
        ("ALTER ROLE shop IN DATABASE shop SET search_path = own, extensions", None),
        ("ALTER DATABASE shop SET search_path = 'a, extensions'", Some(r#""a, extensions", extensions"#)),
        ("ALTER DATABASE shop RESET search_path", Some(r#""$user", public, extensions"#)),
        ("ALTER DATABASE shop SET search_path = extensions, public", None),
    ] {
        session.sql(change).await;
        ensure_database(&session, &database("d", false)).await.unwrap();
        let error = apply_contents(&one, &wanted).await.err().map(|error| error.to_string());
        assert_eq!(error.as_deref().and_then(|error| error.rsplit(": ").next()), advice, "{change}");
    }
    session.sql("CREATE ROLE reader; ALTER ROLE reader SET search_path = reports").await;
    let granting = DatabaseContents { grants: reads("reader").grants, ..wanted.clone() };
    let error = apply_contents(&one, &granting).await.unwrap_err().to_string();
    assert!(error.contains("\"reader\"") && error.ends_with(": reports, extensions"), "{error}");

    one.session_in("shop").await.sql("REVOKE USAGE ON SCHEMA extensions FROM PUBLIC").await;
    let closed = apply_contents(&one, &wanted).await;
    assert!(matches!(closed, Err(DatabasesError::ClosedExtensionSchema { .. })), "{closed:?}");
});

each_major!(the_servers_search_path_is_not_hidden_and_a_preloaded_extension_works, async |lab| {
    let mut one = PgMember::new(&lab, 1);
    let parameters = [("shared_buffers", "16MB"), ("search_path", "app, public")];
    one.settings.user = user_parameters(&parameters, &["pg_stat_statements"]);
    one.initialize().await;
    one.set_names(Names::Alone).await;
    create_shop(&one.session().await).await;
    let wanted = with_extension("pg_stat_statements");
    let error = apply_contents(&one, &wanted).await.unwrap_err().to_string();
    assert!(error.ends_with(": app, public, extensions"), "{error}");
    one.sql("ALTER DATABASE shop SET search_path = app, public, extensions").await;
    apply_contents(&one, &wanted).await.unwrap();
    application(&one).await.batch_execute("SELECT count(*) FROM pg_stat_statements").await.unwrap();
});

each_major!(requirements_are_created_and_a_failing_extension_holds_back_nothing, async |lab| {
    let one = alone(&lab).await;
    let shop = with_reader(&one).await;
    let foreign = DatabaseContents { trusted_only: true, ..with_extension("earthdistance") };
    let refused = apply_contents(&one, &foreign).await;
    assert!(matches!(refused, Err(DatabasesError::UntrustedExtension(_))), "{refused:?}");
    assert_eq!(shop.get::<String>(INSTALLED).await, "");

    let wanted =
        [("pg_stat_statements", None, None), ("hstore", Some("none"), None), ("earthdistance", None, None)];
    let wanted = DatabaseContents { grants: reads("reader").grants, ..listing(&wanted) };
    let error = apply_contents(&one, &wanted).await.unwrap_err().to_string();
    assert!(error.contains("add pg_stat_statements to spec.postgres.sharedPreloadLibraries"), "{error}");
    assert_eq!(shop.get::<String>(INSTALLED).await, "cube extensions, earthdistance extensions");
    assert_eq!(shop.get::<String>(RIGHTS).await, "before t f");
    let distance = "SELECT earth_distance(ll_to_earth(0, 0), ll_to_earth(1, 1))";
    application(&one).await.batch_execute(distance).await.unwrap();

    let moved = listing(&[("earthdistance", Some("public"), None)]);
    let error = apply_contents(&one, &moved).await.unwrap_err().to_string();
    assert!(error.contains("write `schema: extensions`"), "{error}");
    assert_eq!(shop.get::<String>(INSTALLED).await, "cube extensions, earthdistance extensions");

    // A requirement that is listed later gets the schema of its own entry.
    shop.sql("DROP EXTENSION cube CASCADE").await;
    let named = listing(&[("earthdistance", None, None), ("cube", Some("public"), None)]);
    apply_contents(&one, &named).await.unwrap();
    assert_eq!(shop.get::<String>(INSTALLED).await, "cube public, earthdistance extensions");
});

each_major!(an_untrusted_script_searches_no_schema_of_the_owner, async |lab| {
    let one = alone(&lab).await;
    let shop = with_reader(&one).await;
    let both = listing(&[("cube", None, None), ("earthdistance", None, None)]);
    apply_contents(&one, &both).await.unwrap();
    assert_eq!(shop.get::<String>(INSTALLED).await, "cube extensions, earthdistance extensions");

    shop.sql("DROP EXTENSION cube CASCADE").await;
    apply_contents(&one, &with_extension("cube")).await.unwrap();
    let error = apply_contents(&one, &both).await.unwrap_err().to_string();
    assert!(error.contains("\"public\"") && error.contains("SET SCHEMA extensions"), "{error}");
    assert_eq!(shop.get::<String>(INSTALLED).await, "cube public");
    shop.sql("ALTER EXTENSION cube SET SCHEMA extensions").await;
    apply_contents(&one, &both).await.unwrap();
});

each_major!(an_untrusted_extension_is_updated_only_in_schemas_of_the_superuser, async |lab| {
    const VERSIONS: &str =
        "SELECT string_agg(extversion, ' ' ORDER BY extname) FROM pg_extension WHERE extname <> 'plpgsql'";
    let one = alone(&lab).await;
    let shop = with_reader(&one).await;
    let apply = async |trusted_only, hstore, buffers| {
        let wanted = listing(&[("hstore", None, hstore), ("pg_buffercache", None, buffers)]);
        apply_contents(&one, &DatabaseContents { trusted_only, ..wanted }).await
    };
    apply(false, Some("1.7"), Some("1.2")).await.unwrap();
    apply(false, None, None).await.unwrap();
    assert_eq!(shop.get::<String>(VERSIONS).await, "1.7 1.2");
    let refused = apply(true, Some("1.8"), Some("1.3")).await;
    assert!(matches!(refused, Err(DatabasesError::UntrustedExtension(_))), "{refused:?}");
    for change in [
        "GRANT CREATE ON SCHEMA extensions TO reader",
        "SET ROLE reader; CREATE TABLE extensions.own (); RESET ROLE; REVOKE CREATE ON SCHEMA extensions FROM reader",
    ] {
        shop.sql(change).await;
        let refused = apply(false, None, Some("1.3")).await;
        let names_reader =
            matches!(&refused, Err(DatabasesError::UnsafeExtensionUpdate { role, .. }) if role == "reader");
        assert!(names_reader, "{change}: {refused:?}");
    }
    assert_eq!(shop.get::<String>(VERSIONS).await, "1.8 1.2");
    shop.sql("DROP TABLE extensions.own").await;
    apply(false, None, Some("1.3")).await.unwrap();
    assert_eq!(shop.get::<String>(VERSIONS).await, "1.8 1.3");

    let refused = apply(false, Some("1.7"), None).await;
    assert!(matches!(refused, Err(DatabasesError::NoExtensionUpdate { .. })), "{refused:?}");
    let error = apply(false, Some("9"), None).await.unwrap_err().to_string();
    assert!(error.contains("1.7, 1.8"), "{error}");

    // The owner can write `public`, where the extension that `earthdistance` requires is.
    let distance =
        |version| listing(&[("cube", Some("public"), None), ("earthdistance", None, Some(version))]);
    apply_contents(&one, &distance("1.1")).await.unwrap();
    if lab.binaries.major().0 >= 17 {
        let refused = apply_contents(&one, &distance("1.2")).await;
        let names_public = matches!(&refused, Err(DatabasesError::UnsafeExtensionUpdate { schema, .. }) if schema == "public");
        assert!(names_public, "{refused:?}");
    }
});
