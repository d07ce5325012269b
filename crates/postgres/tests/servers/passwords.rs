//! Passwords from Secrets are applied without undoing what a user has changed by SQL.

use std::time::Duration;

use crate::common::{BOUND, Member, each_major};
use ha::Timeline;
use postgres::passwords::{Account, Difference, StoredPassword, apply};
use postgres::roles::{Application, ensure_application};
use postgres::scram::Verifier;
use postgres::server::StopMode;
use postgres::{Session, promote};

const APP: Account<'static> = Account::Application("app");

/// Provisions the application with the Secret's password, as a leader does at its start.
async fn provision(session: &Session, password: &str) -> bool {
    let application = Application { owner: "app".to_owned(), database: "shop".to_owned() };
    let made = ensure_application(session, &application, password).await.unwrap();
    apply(session, APP, password).await.unwrap() || made
}

async fn difference(session: &Session, password: &str) -> Option<Difference> {
    StoredPassword::read(session, APP).await.unwrap().difference(password).await
}

async fn logs_in(member: &Member, password: &str) -> bool {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(member.layout.port()).connect_timeout(Duration::from_secs(10));
    config.user("app").dbname("shop").password(password).connect(tokio_postgres::NoTls).await.is_ok()
}

each_major!(a_password_that_was_changed_by_sql_outlives_a_failover, async |lab| {
    let mut one = Member::primary(&lab, 1).await;
    assert!(provision(&one.session().await, "first").await);
    let mut two = Member::standby_of(&mut one, 2).await;
    assert!(logs_in(&one, "first").await);
    one.session().await.batch("as a user", "ALTER ROLE app PASSWORD 'by SQL'").await.unwrap();
    one.stop(StopMode::Fast).await;
    two.seal().await;
    let session = two.session().await;
    promote::promote(&session, Timeline(2), BOUND).await.unwrap();

    assert!(!provision(&session, "first").await, "nobody changed the Secret");
    assert!(logs_in(&two, "by SQL").await && !logs_in(&two, "first").await);
    assert_eq!(difference(&session, "first").await, Some(Difference::Changed));

    // The current leader applies a changed Secret exactly once.
    assert!(provision(&session, "second").await);
    assert!(!provision(&session, "second").await);
    assert!(logs_in(&two, "second").await && !logs_in(&two, "by SQL").await);
    assert_eq!(difference(&session, "second").await, None);
    let log = two.log() + &one.log();
    assert!(!log.contains("second") && !log.contains("SCRAM"), "{log}");
});

each_major!(a_secret_that_takes_over_what_was_changed_by_sql_ends_the_difference, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    provision(&session, "first").await;
    session.batch("as a user", "ALTER ROLE app PASSWORD 'by SQL'").await.unwrap();
    assert!(provision(&session, "by SQL").await);
    assert_eq!(difference(&session, "by SQL").await, None);
    assert!(provision(&session, "first").await, "back to what it was is a change, too");
    assert!(logs_in(&one, "first").await);
});

each_major!(a_role_from_before_it_was_kept_what_was_applied_keeps_its_password, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    let released = "CREATE ROLE app LOGIN PASSWORD 'by SQL'";
    session.batch("as a former version", released).await.unwrap();
    session.batch("as a former version", "CREATE DATABASE shop OWNER app").await.unwrap();
    provision(&session, "first").await;
    assert!(logs_in(&one, "by SQL").await);
    assert_eq!(difference(&session, "first").await, Some(Difference::Changed));
    provision(&session, "second").await;
    assert!(logs_in(&one, "second").await);
});

each_major!(what_a_user_changes_of_the_applications_role_stays, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    provision(&session, "first").await;
    let changes = "ALTER ROLE app CREATEDB CONNECTION LIMIT 7 VALID UNTIL '2001-01-01'; \
                   ALTER ROLE app SET work_mem = '5MB'; CREATE ROLE other; GRANT other TO app; \
                   ALTER DATABASE shop OWNER TO other; REVOKE CONNECT ON DATABASE shop FROM PUBLIC";
    session.batch("as a user", changes).await.unwrap();
    let state = async || {
        const STATE: &str =
            "SELECT concat_ws(' ', rolcreatedb, rolconnlimit, rolvaliduntil, setconfig, datdba::regrole,
                                              datacl, pg_has_role('app', 'other', 'MEMBER'))
                               FROM pg_authid r JOIN pg_db_role_setting s ON s.setrole = r.oid, pg_database
                              WHERE rolname = 'app' AND datname = 'shop'";
        session.value::<String>("look", STATE, &[]).await.unwrap()
    };
    let before = state().await;
    provision(&session, "first").await;
    assert_eq!(difference(&session, "first").await, Some(Difference::Expired));
    provision(&session, "second").await;
    assert_eq!(state().await, before);

    session.batch("as a user", "ALTER ROLE app VALID UNTIL 'infinity' PASSWORD NULL").await.unwrap();
    assert!(!provision(&session, "second").await);
    assert_eq!(difference(&session, "second").await, Some(Difference::NoPassword));
    session
        .batch("as a user", "SET password_encryption = md5; ALTER ROLE app PASSWORD 'second'")
        .await
        .unwrap();
    assert!(!provision(&session, "second").await);
    assert_eq!(difference(&session, "second").await, Some(Difference::Md5));

    session.batch("as a user", "DROP DATABASE shop").await.unwrap();
    session.batch("as a user", "ALTER ROLE app RENAME TO renamed").await.unwrap();
    assert!(!provision(&session, "second").await);
    assert!(provision(&session, "third").await, "it is kept that there was a change");
    assert_eq!(difference(&session, "third").await, Some(Difference::NoRole));
    let made = "SELECT (SELECT count(*) FROM pg_database WHERE datname = 'shop')
                     + (SELECT count(*) FROM pg_roles WHERE rolname = 'app')";
    assert_eq!(
        session.value::<i64>("count", made, &[]).await.unwrap(),
        0,
        "what was dropped is not made again"
    );
});

each_major!(what_a_dump_of_another_database_brings_along_is_ignored, async |lab| {
    let one = Member::primary(&lab, 1).await;
    let session = one.session().await;
    provision(&session, "first").await;
    // Simulate restoring a `pg_dumpall` of another cluster, which includes its roles' verifiers.
    let restore = format!(
        "ALTER ROLE matriarch_app_secret PASSWORD '{}'; ALTER ROLE app PASSWORD '{}'",
        Verifier::new("theirs").as_str(),
        Verifier::new("theirs").as_str()
    );
    session.batch("restore", &restore).await.unwrap();
    provision(&session, "first").await;
    assert!(logs_in(&one, "theirs").await, "the dump's password was restored by SQL, and stays");
    let rights = "SELECT rolcanlogin OR rolsuper OR rolcreaterole OR rolreplication OR has_table_privilege('app', 'pg_authid', 'SELECT')
                    FROM pg_roles WHERE rolname = 'matriarch_app_secret'";
    assert!(!session.value::<bool>("look", rights, &[]).await.unwrap());
});
