//! Tests the creation of the members' roles and of the application's role, password and database.

use std::collections::BTreeSet;

use postgres::catalog::roles::{self, Application, RolesError};

use crate::common::{PgMember, TestQueries, connect, each_major};

each_major!(everything_is_made_once_and_the_password_works, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    let application = Application { owner: r#"Ow"ner; --"#.to_owned(), database: "my db'\\".to_owned() };
    let password = "pä'ss\\word";
    assert!(roles::ensure_application(&session, &application, password).await.unwrap());
    assert!(!roles::ensure_application(&session, &application, password).await.unwrap());
    let login = async |password: &str| {
        let mut config = one.tcp_config(&application.owner);
        let client = connect(config.dbname(&application.database).password(password)).await?;
        // This server has no standby, so a synchronous commit would wait forever.
        client.batch_execute("SET synchronous_commit = local; CREATE TABLE IF NOT EXISTS t (x int)").await
    };
    login(password).await.unwrap();
    assert!(login("wrong").await.is_err());
    assert!(!roles::ensure_application(&session, &application, "other").await.unwrap());
    login(password).await.unwrap();

    for name in ["postgres", "pg_x", "matriarch_replication", "matriarch_app_secret", "m_00000000000000ab"] {
        let theirs = Application { owner: name.to_owned(), database: "app".to_owned() };
        let result = roles::ensure_application(&session, &theirs, "x").await;
        assert!(matches!(result, Err(RolesError::Reserved(_))), "{name}: {result:?}");
    }

    // The application may also own `postgres`, the default database of most tools.
    let in_postgres = Application { owner: "app".to_owned(), database: "postgres".to_owned() };
    // Make the cluster look new, so that `ensure_application` acts again. It does nothing once it has set
    // the password, and it records that step in the role `matriarch_app_secret`.
    session.sql("DROP ROLE matriarch_app_secret").await;
    assert!(roles::ensure_application(&session, &in_postgres, "x").await.unwrap());
    assert!(!roles::ensure_application(&session, &in_postgres, "x").await.unwrap());
    let rights = "SET ROLE app; CREATE TABLE public.t (x int); CREATE SCHEMA own; DROP SCHEMA own; \
                          ALTER DATABASE postgres SET work_mem = '5MB'; RESET ROLE";
    session.sql(rights).await;
    let template = Application { owner: "app".to_owned(), database: "template1".to_owned() };
    let result = roles::ensure_application(&session, &template, "x").await;
    assert!(matches!(result, Err(RolesError::Reserved(_))), "{result:?}");

    let members = BTreeSet::from([ha::Incarnation(1), ha::Incarnation(2)]);
    roles::ensure_member_group(&session).await.unwrap();
    assert_eq!(roles::ensure_member_roles(&session, &members).await.unwrap(), members);
    assert!(roles::ensure_member_roles(&session, &members).await.unwrap().is_empty());
    assert_eq!(roles::member_roles(&session).await.unwrap(), members);
    roles::drop_member_role(&session, ha::Incarnation(1)).await.unwrap();
    assert_eq!(roles::member_roles(&session).await.unwrap().len(), 1);
    let super_rights = "SELECT count(*) FROM pg_roles WHERE rolname ~ '^m_' AND (rolsuper OR rolcreaterole)";
    assert_eq!(session.get::<i64>(super_rights).await, 0);
    let log = one.log();
    assert!(!log.contains("pä'ss") && !log.contains("SCRAM"), "{log}");
});
