//! Tests the comparison of collation versions. Edits of the catalog stand in for data from another image.

use postgres::catalog::collations::CollationSurvey;
use postgres::catalog::collations::rebuild::rebuild_indexes;
use postgres::catalog::modules::find_unloadable;
use postgres::verification::amcheck::check_database;

use crate::common::{PgMember, TestQueries, each_major};

const SCHEMA: &str = r#"
    CREATE COLLATION german (provider = icu, locale = 'de');
    CREATE COLLATION unused (provider = icu, locale = 'sv', version = '1');
    CREATE TYPE pair AS (name text COLLATE german);
    CREATE TYPE span AS RANGE (subtype = text, collation = german);
    CREATE TABLE t (id int PRIMARY KEY, name text, document jsonb, pair pair, span span);
    INSERT INTO t VALUES (1, 'ä'), (2, 'z');
    CREATE INDEX bytes ON t (name COLLATE "C");
    CREATE INDEX plain ON t (name);
    CREATE INDEX document ON t (document);
    CREATE INDEX partial ON t (id) WHERE name > 'm';
    CREATE INDEX named ON t (name COLLATE german);
    CREATE INDEX composite ON t (pair);
    CREATE INDEX ranged ON t (span)"#;

each_major!(a_changed_collation_is_found_with_its_indexes, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE DATABASE shop").await;
    let shop = one.session_in("shop").await;
    shop.sql("SET search_path = public").await;
    shop.sql(SCHEMA).await;
    let survey = async || CollationSurvey::read(&one.layout).await.unwrap();
    let named = |survey: &CollationSurvey| {
        let indexes = survey.change_from_catalog().unwrap().indexes;
        indexes.iter().map(|it| it.strip_prefix("shop.public.").unwrap().to_owned()).collect::<Vec<_>>()
    };
    let found = survey().await;
    assert!(found.unread.is_none(), "{found:?}");
    assert_eq!(found.change_from_catalog(), None, "two NULLs are equal, and unused collations do not count");
    assert!(found.change_from(&[("icu de".to_owned(), Some("1".to_owned()))].into()).is_some());

    let locale: String = shop.get("SELECT datcollate FROM pg_database WHERE datname = 'shop'").await;
    let debian_11 = [(format!("the order of libc {locale}"), Some("1d400 < 41".to_owned()))].into();
    let change = found.change_from(&debian_11).expect("an order can change without a version");
    assert!(change.indexes.contains("shop.public.plain") && !change.indexes.contains("shop.public.bytes"));
    assert!(found.unrecorded_versions().is_empty(), "this library sorts by code point");

    one.sql("UPDATE pg_database SET datcollversion = '2.27' WHERE datname = 'shop'").await;
    let found = survey().await;
    assert_eq!(named(&found), ["document", "partial", "plain"]);
    assert!(found.change_from_catalog().unwrap().to_string().contains("from 2.27 to none"));
    assert_eq!(found.change_from(&found.unrecorded_versions()), None, "the previous image differed already");
    one.sql("UPDATE pg_database SET datcollversion = NULL").await;

    // Swedish sorts ä after z.
    let locale = if lab.binaries.major().0 < 17 { "colliculocale" } else { "colllocale" };
    shop.sql(&format!(
        "UPDATE pg_collation SET collversion = NULL, {locale} = 'sv' WHERE collname = 'german'"
    ))
    .await;
    let found = survey().await;
    assert_eq!(named(&found), ["composite", "named", "ranged"]);
    let check = async |skipped: &[u32]| check_database(&one.layout, b"shop", skipped).await;
    check(&found.suspect_indexes("shop")).await.unwrap();
    check(&found.suspect_indexes("postgres")).await.unwrap_err();

    assert_eq!(found.unportable_indexes(), None);
    shop.sql("CREATE EXTENSION pg_trgm; CREATE INDEX trigrams ON t USING gin (name gin_trgm_ops)").await;
    let expected = (lab.binaries.major().0 < 18).then_some("shop.public.trigrams");
    assert_eq!(survey().await.unportable_indexes().as_deref(), expected);

    one.sql("UPDATE pg_database SET datcollate = 'missing' WHERE datname = 'shop'").await;
    assert_eq!(survey().await.refusing_database().unwrap().0, "shop");
    assert!(find_unloadable(&one.layout).await.unwrap().is_empty());
});

each_major!(the_indexes_of_a_changed_collation_are_rebuilt, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE DATABASE shop").await;
    let shop = one.session_in("shop").await;
    shop.sql("SET search_path = public").await;
    shop.sql(SCHEMA).await;
    let rebuild = async || rebuild_indexes(&one.layout, |_| postgres::command::stall::Sample::unknown).await;
    let change = async || CollationSurvey::read(&one.layout).await.unwrap().change_from_catalog();
    let untouched = async || -> String {
        shop.get(
            "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class
             WHERE relnamespace = 'public'::regnamespace AND relkind = 'i' AND relfilenode = oid",
        )
        .await
    };
    rebuild().await.unwrap();
    assert_eq!(untouched().await, "bytes composite document named partial plain ranged t_pkey");

    // Swedish sorts ä after z.
    let locale = if lab.binaries.major().0 < 17 { "colliculocale" } else { "colllocale" };
    shop.sql(&format!(
        "UPDATE pg_collation SET collversion = NULL, {locale} = 'sv' WHERE collname = 'german';
         UPDATE pg_database SET datcollversion = '2.27' WHERE datname = 'shop'"
    ))
    .await;
    rebuild().await.unwrap();
    assert_eq!((change().await, untouched().await.as_str()), (None, "bytes t_pkey"));
    check_database(&one.layout, b"shop", &[]).await.unwrap();

    shop.sql(
        "CREATE TABLE parts (name text COLLATE german) PARTITION BY RANGE (name);
         UPDATE pg_collation SET collversion = '1' WHERE collname = 'german'",
    )
    .await;
    rebuild().await.unwrap();
    assert!(change().await.is_some(), "rows may be in the wrong partition");

    shop.sql(
        "DROP TABLE parts; INSERT INTO t VALUES (3, 'z');
         UPDATE pg_index SET indisunique = true WHERE indexrelid = 'named'::regclass",
    )
    .await;
    assert_eq!(rebuild().await.unwrap_err().to_string(), "the index public.named in the database shop");
    assert!(change().await.is_some(), "a failed rebuild records no version");
});

each_major!(an_order_without_a_version_is_probed, async |lab| {
    // PostgreSQL gives no version to a locale whose name begins with `C.`.
    lab.make_locale("de_DE").await;
    let (_, locales) = lab.locales().unwrap();
    std::fs::rename(locales.join("de_DE.utf8"), locales.join("C.utf8@odd")).unwrap();
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE DATABASE odd TEMPLATE template0 LC_COLLATE 'C.utf8@odd'").await;
    one.sql("CREATE DATABASE latin TEMPLATE template0 LOCALE 'C' ENCODING LATIN1").await;
    let found = CollationSurvey::read(&one.layout).await.unwrap();
    assert!(found.unread.is_none() && found.change_from_catalog().is_none(), "{found:?}");
    let change = found.change_from(&[].into()).expect("the previous image sorted by code point");
    assert!(change.to_string().contains("C.utf8@odd from code points to"), "{change}");
});
