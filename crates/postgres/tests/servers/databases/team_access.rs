//! Tests which databases the roles of teams enter, with and without a user's line in `pg_hba.conf`.

use postgres::catalog::databases::{AccessSurvey, Connect, create_closed_database, ensure_teams};
use postgres::failover::gate;

use super::resources::{DatabaseResource, edit_role, make_role, new_role, trusting};
use super::tenants::assigned;
use super::*;

const DATABASES: [&str; 6] = ["postgres", "template1", "app", "a", "b", "open \"1\""];
const REJECTED: &str = "28000";

/// Renders the teams' lines, as the agent does.
pub(super) async fn follow_catalogs(member: &PgMember, session: &Session) -> AccessSurvey {
    let survey = AccessSurvey::read(session).await.unwrap();
    let mut settings = member.settings.clone();
    settings.hba.teams = Some(survey.team_access());
    gate::open(&member.layout, session, &settings, TIMEOUT).await.unwrap();
    survey
}

/// The databases for which `pg_hba.conf` does not reject the role. The default line needs TLS, so this uses `psql`.
async fn entered(member: &PgMember, role: &str) -> String {
    let mut entered = Vec::new();
    for database in DATABASES {
        let mut psql = tokio::process::Command::new(member.lab.binaries.program("psql"));
        psql.args(["-Xw", "-h127.0.0.1", "-cSELECT", "-U", role, "-d", database]);
        psql.env("PGPORT", member.layout.port().to_string()).env("PGSSLMODE", "require").env("LC_ALL", "C");
        let output = psql.output().await.unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        if !error.contains("pg_hba.conf rejects connection") {
            assert!(output.status.success() || error.contains("no password supplied"), "{error}");
            entered.push(database);
        }
    }
    entered.join(" ")
}

/// Each team has a role and a database, and SQL has made `app`. Returns the database of team A.
async fn two_teams(one: &PgMember, session: &Session) -> DatabaseResource {
    session.sql("CREATE ROLE app LOGIN").await;
    session.sql("CREATE DATABASE app OWNER app").await;
    for (namespace, name) in [("team-a", "a"), ("team-a", "colleague"), ("team-b", "b"), ("shop", "admin")] {
        make_role(session, namespace, name).await;
    }
    let mut open = DatabaseResource::new("shop", DATABASES[5], "admin");
    open.contents.connect = Some(Connect::Public);
    open.edit(one).await.unwrap();
    DatabaseResource::new("team-b", "b", "b").edit(one).await.unwrap();
    let mut database = DatabaseResource::new("team-a", "a", "a");
    database.edit(one).await.unwrap();
    database
}

async fn expect_only_own_databases(one: &PgMember) {
    let session = one.session().await;
    two_teams(one, &session).await;
    // Vault's role is a member of both teams' roles.
    session.sql("CREATE ROLE vault LOGIN IN ROLE a, b; CREATE ROLE root LOGIN SUPERUSER IN ROLE a").await;
    session.sql("CREATE ROLE early LOGIN IN ROLE b").await;
    follow_catalogs(one, &session).await;
    session.sql("CREATE ROLE later LOGIN").await;
    for (role, expected) in [
        ("a", "postgres a open \"1\""),
        ("colleague", "postgres a open \"1\""),
        ("b", "postgres b open \"1\""),
        ("early", "postgres b open \"1\""),
        ("vault", "postgres a b open \"1\""),
    ] {
        assert_eq!(entered(one, role).await, expected, "{role}");
    }
    for role in ["app", "admin", "later", "root"] {
        assert_eq!(entered(one, role).await, DATABASES.join(" "), "{role}");
    }
}

each_major!(teams_enter_only_their_databases_from_the_first_moment, async |lab| {
    let mut one = alone(&lab).await;
    one.settings.hba.user_lines.clear();
    expect_only_own_databases(&one).await;
    // No survey has seen these.
    let session = one.session().await;
    session.sql("CREATE ROLE dynamic LOGIN IN ROLE b").await;
    make_role(&session, "team-b", "newcomer").await;
    assert_eq!(entered(&one, "dynamic").await, "postgres b open \"1\"");
    assert_eq!(entered(&one, "newcomer").await, "postgres open \"1\"");
    session.sql("ALTER DATABASE a RENAME TO former").await;
    session.sql("ALTER DATABASE b RENAME TO a").await;
    follow_catalogs(&one, &session).await;
    assert_eq!(entered(&one, "b").await, "postgres a open \"1\"");
});

each_major!(a_users_line_lets_no_team_into_other_databases, async |lab| {
    let one = trusting(&lab).await;
    expect_only_own_databases(&one).await;

    let session = one.session().await;
    let mut new = DatabaseResource::new("team-a", "new", "a");
    for attempt in ["the first attempt", "the attempt after a crash"] {
        assert!(create_closed_database(&session, &new.spec).await.unwrap(), "{attempt}");
        assert_eq!(one.login("b", "new", None).await, Err("55000".to_owned()), "{attempt}");
    }
    follow_catalogs(&one, &session).await;
    // The resource is replaced before its database has opened.
    new.spec.claim.uid = "successor".to_owned();
    new.edit(&one).await.unwrap();
    assert_eq!(one.login("b", "new", None).await, Err(REJECTED.to_owned()));
    one.login("a", "new", None).await.unwrap();
    assert!(!create_closed_database(&session, &new.spec).await.unwrap());
});

each_major!(a_team_enters_where_it_owns_or_is_granted_something_and_leaves_with_the_right, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let mut database = two_teams(&one, &session).await;
    let inside = one.session_in("a").await;
    inside.sql("CREATE TABLE public.cards (); CREATE ROLE readers").await;
    for (give, take) in [
        ("GRANT SELECT ON public.cards TO b", "REVOKE SELECT ON public.cards FROM b"),
        ("GRANT CONNECT ON DATABASE a TO b", "REVOKE CONNECT ON DATABASE a FROM b"),
        ("SELECT lo_create(1); GRANT SELECT ON LARGE OBJECT 1 TO b", "SELECT lo_unlink(1)"),
        ("CREATE SCHEMA theirs AUTHORIZATION b", "DROP SCHEMA theirs"),
        ("GRANT SELECT ON public.cards TO readers; GRANT readers TO b", "REVOKE readers FROM b"),
        ("GRANT pg_read_all_data TO b", "REVOKE pg_read_all_data FROM b"),
    ] {
        inside.sql(give).await;
        let survey = follow_catalogs(&one, &session).await;
        let _guest = connect(one.tcp_config("b").dbname("a")).await.expect(give);
        let at_home = connect(one.tcp_config("b").dbname("b")).await.unwrap();
        assert_eq!(survey.end_barred_sessions(&session).await.unwrap(), 0, "{give}");
        inside.sql(take).await;
        let survey = follow_catalogs(&one, &session).await;
        assert_eq!(one.login("b", "a", None).await, Err(REJECTED.to_owned()), "{take}");
        assert_eq!(survey.end_barred_sessions(&session).await.unwrap(), 1, "{take}");
        at_home.batch_execute("SELECT").await.unwrap();
    }
    for (connect, enters) in [(Some(Connect::Public), true), (None, false)] {
        database.contents.connect = connect;
        database.edit(&one).await.unwrap();
        follow_catalogs(&one, &session).await;
        assert_eq!(one.login("b", "a", None).await.is_ok(), enters, "{connect:?}");
    }

    // The cluster's namespace takes the role over.
    let mut role = new_role("shop", "b");
    role.claim.uid = "assigned".to_owned();
    role.claim = assigned(role.claim);
    edit_role(&session, &mut role).await.unwrap();
    follow_catalogs(&one, &session).await;
    assert_eq!(entered(&one, "b").await, DATABASES.join(" "));
});

each_major!(an_upgrade_restricts_the_teams_and_keeps_public_databases_open, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    two_teams(&one, &session).await;
    session.sql("DROP OWNED BY matriarch_teams; DROP ROLE matriarch_teams").await;
    follow_catalogs(&one, &session).await;
    assert_eq!(entered(&one, "b").await, DATABASES.join(" "), "earlier releases had no such group");

    let open = format!("database {}", DATABASES[5]);
    // The namespace `team-b` was removed before the upgrade.
    super::closing::forget_standings(&session).await;
    ensure_teams(&session, "shop", &["team-a"].into(), &[open.as_str()].into()).await.unwrap();
    follow_catalogs(&one, &session).await;
    assert_eq!(entered(&one, "b").await, "postgres b open \"1\"");
    assert_eq!(entered(&one, "admin").await, DATABASES.join(" "));
});
