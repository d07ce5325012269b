//! Tests that passwords from Secrets are applied without undoing what a user has changed by SQL.

use ha::Timeline;
use postgres::Session;
use postgres::catalog::passwords::{Account, Difference, StoredPassword, apply};
use postgres::catalog::roles::{Application, ensure_application};
use postgres::catalog::scram::Verifier;

use crate::common::{PgMember, ShutdownMode, TestQueries, each_major, promote};

const APP: Account<'static> = Account::Application("app");

/// Creates the application's role and database and applies the Secret's password, as a new leader does.
/// Returns whether anything changed.
async fn provision(session: &Session, password: &str) -> bool {
    let application = Application { owner: "app".to_owned(), database: "shop".to_owned() };
    let made = ensure_application(session, &application, password).await.unwrap();
    apply(session, APP, password).await.unwrap() || made
}

async fn difference(session: &Session, password: &str) -> Option<Difference> {
    StoredPassword::read(session, APP).await.unwrap().difference(password).await
}

async fn logs_in(member: &PgMember, password: &str) -> bool {
    member.login("app", "shop", Some(password)).await.is_ok()
}

each_major!(a_password_that_was_changed_by_sql_outlives_a_failover, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    assert!(provision(&one.session().await, "first").await);
    let mut two = PgMember::standby_of(&mut one, 2).await;
    assert!(logs_in(&one, "first").await);
    one.sql("ALTER ROLE app PASSWORD 'by SQL'").await;
    one.stop(ShutdownMode::Fast).await;
    two.seal().await;
    let session = two.session().await;
    promote(&session, Timeline(2)).await.unwrap();

    assert!(!provision(&session, "first").await, "nobody changed the Secret");
    assert!(logs_in(&two, "by SQL").await && !logs_in(&two, "first").await);
    assert_eq!(difference(&session, "first").await, Some(Difference::Changed));

    assert!(provision(&session, "second").await);
    assert!(!provision(&session, "second").await);
    assert!(logs_in(&two, "second").await && !logs_in(&two, "by SQL").await);
    assert_eq!(difference(&session, "second").await, None);
    let log = two.log() + &one.log();
    assert!(!log.contains("second") && !log.contains("SCRAM"), "{log}");
});

each_major!(a_secret_can_adopt_a_password_that_was_set_by_sql, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    provision(&session, "first").await;
    session.sql("ALTER ROLE app PASSWORD 'by SQL'").await;
    assert!(provision(&session, "by SQL").await);
    assert_eq!(difference(&session, "by SQL").await, None);
    assert!(provision(&session, "first").await, "back to what it was is a change, too");
    assert!(logs_in(&one, "first").await);
});

each_major!(a_role_without_a_marker_keeps_its_password, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    // The agent stores the last password that it applied from the Secret in an extra role, the marker role.
    // Simulate a cluster from an older release, which created no marker role.
    let released = "CREATE ROLE app LOGIN PASSWORD 'by SQL'";
    session.sql(released).await;
    session.sql("CREATE DATABASE shop OWNER app").await;
    provision(&session, "first").await;
    assert!(logs_in(&one, "by SQL").await);
    assert_eq!(difference(&session, "first").await, Some(Difference::Changed));
    provision(&session, "second").await;
    assert!(logs_in(&one, "second").await);
});

each_major!(what_a_user_changes_of_the_applications_role_stays, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    provision(&session, "first").await;
    let changes = "ALTER ROLE app CREATEDB CONNECTION LIMIT 7 VALID UNTIL '2001-01-01'; \
                   ALTER ROLE app SET work_mem = '5MB'; CREATE ROLE other; GRANT other TO app; \
                   ALTER DATABASE shop OWNER TO other; REVOKE CONNECT ON DATABASE shop FROM PUBLIC";
    session.sql(changes).await;
    let state = async || {
        const STATE: &str =
            "SELECT concat_ws(' ', rolcreatedb, rolconnlimit, rolvaliduntil, setconfig, datdba::regrole,
                                              datacl, pg_has_role('app', 'other', 'MEMBER'))
                               FROM pg_authid r JOIN pg_db_role_setting s ON s.setrole = r.oid, pg_database
                              WHERE rolname = 'app' AND datname = 'shop'";
        session.get::<String>(STATE).await
    };
    let before = state().await;
    provision(&session, "first").await;
    assert_eq!(difference(&session, "first").await, Some(Difference::Expired));
    provision(&session, "second").await;
    assert_eq!(state().await, before);

    session.sql("ALTER ROLE app VALID UNTIL 'infinity' PASSWORD NULL").await;
    assert!(!provision(&session, "second").await);
    assert_eq!(difference(&session, "second").await, Some(Difference::NoPassword));
    session.sql("SET password_encryption = md5; ALTER ROLE app PASSWORD 'second'").await;
    assert!(!provision(&session, "second").await);
    assert_eq!(difference(&session, "second").await, Some(Difference::Md5));

    session.sql("DROP DATABASE shop").await;
    session.sql("ALTER ROLE app RENAME TO renamed").await;
    assert!(!provision(&session, "second").await);
    assert!(provision(&session, "third").await, "the marker records the new password");
    assert_eq!(difference(&session, "third").await, Some(Difference::NoRole));
    let made = "SELECT (SELECT count(*) FROM pg_database WHERE datname = 'shop')
                     + (SELECT count(*) FROM pg_roles WHERE rolname = 'app')";
    assert_eq!(session.get::<i64>(made).await, 0, "dropped objects are not created again");
});

each_major!(a_marker_from_a_dump_of_another_cluster_is_ignored, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    provision(&session, "first").await;
    // Simulate restoring another cluster's `pg_dumpall`. The dump overwrites the passwords of both `app` and
    // its marker role `matriarch_app_secret`.
    let restore = format!(
        "ALTER ROLE matriarch_app_secret PASSWORD '{}'; ALTER ROLE app PASSWORD '{}'",
        Verifier::new("theirs").as_str(),
        Verifier::new("theirs").as_str()
    );
    session.sql(&restore).await;
    provision(&session, "first").await;
    assert!(logs_in(&one, "theirs").await, "the dump's password was restored by SQL, and stays");
    let rights = "SELECT rolcanlogin OR rolsuper OR rolcreaterole OR rolreplication OR has_table_privilege('app', 'pg_authid', 'SELECT')
                    FROM pg_roles WHERE rolname = 'matriarch_app_secret'";
    assert!(!session.get::<bool>(rights).await);
});
