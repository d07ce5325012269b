//! Tests which roles are closed when resources are deleted and after a restore, and what opens them again.

use postgres::catalog::databases::{AccessSurvey, ListedRoles, close_deleted_roles, close_restored_roles};
use postgres::failover::gate;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::resources::{edit_role, make_role, new_role, trusting};
use super::tenants::{IDENTITY, with_password};
use super::*;

const OPEN: &str = "SELECT coalesce(string_agg(rolname, ' ' ORDER BY rolname), '') FROM pg_roles
                     WHERE rolcanlogin AND oid >= 16384 AND NOT rolreplication";

fn list<'a>(cluster_identity: &'a str, resources: &[&'a RoleSpec]) -> ListedRoles<'a> {
    ListedRoles {
        cluster_identity,
        uids: resources.iter().map(|role| role.claim.uid.as_str()).collect(),
        not_allowed: BTreeSet::new(),
        incomplete_in: BTreeSet::new(),
        requests: resources.iter().map(|role| (role.name.as_str(), role.claim.clone())).collect(),
    }
}

async fn review(session: &Session, cluster_identity: &str, resources: &[&RoleSpec]) -> String {
    review_list(session, list(cluster_identity, resources)).await
}

/// Reviews the roles twice, as the agent does. Returns those that can log in.
async fn review_list(session: &Session, listed: ListedRoles<'_>) -> String {
    let before: String = session.get(OPEN).await;
    let missing = close_deleted_roles(session, &listed, &BTreeSet::new()).await.unwrap();
    assert_eq!(session.get::<String>(OPEN).await, before);
    assert!(close_deleted_roles(session, &listed, &missing).await.unwrap().is_empty());
    session.get(OPEN).await
}

/// Another resource for the role `name`.
fn successor(namespace: &str, name: &str) -> RoleSpec {
    let mut role = new_role(namespace, name);
    role.claim.uid = format!("{name} again in {namespace}");
    role
}

/// What an agent does that does not know the field.
pub(super) async fn forget_standings(session: &Session) {
    let older = registry(session).await.replace(&format!(r#","standing":{{"applied":"{IDENTITY}"}}"#), "");
    assert!(!older.contains("standing"));
    session.sql(&format!("COMMENT ON ROLE matriarch_resources IS '{older}'")).await;
}

each_major!(a_deleted_role_is_closed_until_a_resource_opens_it_or_sql_releases_it, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let stays = make_role(&session, "shop", "stays").await;
    for name in ["leaver", "released"] {
        make_role(&session, "team-a", name).await;
    }
    session.sql("CREATE ROLE by_sql LOGIN; CREATE SCHEMA kept AUTHORIZATION leaver").await;
    let _client = connect(one.tcp_config("leaver").dbname("postgres")).await.unwrap();
    let _other = connect(one.tcp_config("stays").dbname("postgres")).await.unwrap();
    let rival = successor("team-b", "leaver");
    assert_eq!(review(&session, IDENTITY, &[&stays, &rival]).await, "by_sql stays");
    let survey = AccessSurvey::read(&session).await.unwrap();
    assert_eq!(survey.end_barred_sessions(&session).await.unwrap(), 1);

    session.sql("ALTER ROLE released LOGIN").await;
    let mut again = successor("team-a", "leaver");
    edit_role(&session, &mut again).await.unwrap();
    assert_eq!(review(&session, IDENTITY, &[&stays, &again]).await, "by_sql leaver released stays");
    let owner = "SELECT nspowner::regrole::text FROM pg_namespace WHERE nspname = 'kept'";
    assert_eq!(session.get::<String>(owner).await, "leaver");
    assert_eq!(review(&session, IDENTITY, &[]).await, "by_sql released");
});

each_major!(a_rename_a_takeover_and_an_upgrade_close_no_role, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    make_role(&session, "shop", "earlier").await;
    let refused = make_role(&session, "shop", "refused").await;
    forget_standings(&session).await;
    make_role(&session, "team-a", "renamed").await;
    make_role(&session, "shop", "old_name").await;
    session.sql("ALTER ROLE old_name RENAME TO new_name").await;
    let by_sql = make_role(&session, "shop", "new_name").await;
    let not_applied_yet = successor("team-a", "renamed");
    let all = "earlier new_name refused renamed";
    assert_eq!(review(&session, IDENTITY, &[&refused, &by_sql, &not_applied_yet]).await, all);
    assert_eq!(review(&session, "the other site", &[]).await, all);
    assert_eq!(review(&session, IDENTITY, &[]).await, "earlier");
});

each_major!(a_restore_closes_managed_roles_and_no_former_password_logs_in, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    let logs_in = async |role, password| one.login(role, "postgres", Some(password)).await.is_ok();
    let mut roles =
        ["of_old_backup", "copied", "deleted", "own_password", "same", "locked", "app", "released"]
            .map(|name| with_password(new_role("shop", name), "production"));
    for role in &mut roles {
        edit_role(&session, role).await.unwrap();
    }
    let listed: Vec<_> = roles.iter().filter(|it| !["deleted", "released"].contains(&&*it.name)).collect();
    review(&session, IDENTITY, &listed).await;
    let older = registry(&session).await;
    let mut older: serde_json::Value = serde_json::from_str(&older).unwrap();
    older["objects"]["role of_old_backup"].as_object_mut().unwrap().remove("standing").unwrap();
    session.sql(&format!("COMMENT ON ROLE matriarch_resources IS '{older}'")).await;
    session.sql("ALTER ROLE released LOGIN; ALTER ROLE locked NOLOGIN; CREATE ROLE by_sql LOGIN").await;
    session.sql("ALTER ROLE own_password PASSWORD 'by SQL'; ALTER ROLE same PASSWORD 'by SQL'").await;

    close_restored_roles(&session, "app").await.unwrap();
    assert_eq!(review(&session, "the copy", &[]).await, "app by_sql released");
    // A login that had passed the password's check could end after the role has opened.
    assert_eq!(one.login("copied", "postgres", Some("production")).await, Err("28P01".to_owned()));
    for (name, former) in [("copied", "production"), ("deleted", "production"), ("own_password", "by SQL")] {
        // The operator sends a new password only after the role has been applied once.
        let mut role = successor("shop", name);
        edit_role(&session, &mut role).await.unwrap();
        assert!(!logs_in(name, former).await, "{name}");
        edit_role(&session, &mut with_password(role, "staging")).await.unwrap();
        assert!(logs_in(name, "staging").await, "{name}");
    }
    // A restore in place keeps the resources, and what SQL has changed.
    for role in roles.iter_mut().filter(|it| ["of_old_backup", "same", "locked"].contains(&&*it.name)) {
        edit_role(&session, role).await.unwrap();
    }
    assert!(logs_in("of_old_backup", "production").await && logs_in("same", "by SQL").await);
    assert!(!logs_in("locked", "production").await);

    // A mistake in the resource keeps no role closed, and revives no password.
    close_restored_roles(&session, "app").await.unwrap();
    for name in ["of_old_backup", "locked"] {
        let mut role = with_password(new_role("shop", name), "rotated");
        role.member_of.insert("typo".to_owned());
        edit_role(&session, &mut role).await.unwrap_err();
        assert_eq!(logs_in(name, "rotated").await, name != "locked", "{name}");
    }
});

each_major!(a_leavers_password_does_not_return_with_a_new_resource, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    for name in ["leaver", "adopted"] {
        edit_role(&session, &mut with_password(new_role("shop", name), "first")).await.unwrap();
    }
    session.sql("ALTER ROLE adopted PASSWORD 'by SQL'").await;
    assert_eq!(review(&session, IDENTITY, &[]).await, "");
    for name in ["leaver", "adopted"] {
        edit_role(&session, &mut successor("shop", name)).await.unwrap();
    }
    assert_eq!(one.login("leaver", "postgres", Some("first")).await, Err("28P01".to_owned()));
    one.login("adopted", "postgres", Some("by SQL")).await.unwrap();
});

/// Begins a login, and stops at the server's challenge. The server has read the role's password by then.
async fn begin_login(member: &PgMember, role: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", member.layout.port())).await.unwrap();
    let mut startup = bytes::BytesMut::new();
    let parameters = [("user", role), ("database", "postgres")];
    postgres_protocol::message::frontend::startup_message(parameters, &mut startup).unwrap();
    stream.write_all(&startup).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'R');
    stream
}

each_major!(a_login_with_a_former_password_does_not_outlast_the_opening, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    edit_role(&session, &mut with_password(new_role("shop", "leaver"), "first")).await.unwrap();
    assert_eq!(review(&session, IDENTITY, &[]).await, "");
    let mut pending = begin_login(&one, "leaver").await;
    edit_role(&session, &mut with_password(successor("shop", "leaver"), "second")).await.unwrap();
    let ended = tokio::time::timeout(TIMEOUT, pending.read_to_end(&mut Vec::new())).await.is_ok();
    assert!(ended, "the login can still succeed with the former password");
    one.login("leaver", "postgres", Some("second")).await.unwrap();
});

each_major!(a_restore_with_a_damaged_registry_closes_every_role_of_a_user, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    make_role(&session, "shop", "managed").await;
    session.sql("CREATE ROLE by_sql LOGIN; CREATE ROLE app LOGIN").await;
    session.sql("COMMENT ON ROLE matriarch_resources IS 'ask the platform team'").await;
    let own = "SELECT count(*) FROM pg_roles WHERE rolcanlogin AND rolname NOT IN ('managed', 'by_sql')";
    let before: i64 = session.get(own).await;
    close_restored_roles(&session, "app").await.unwrap();
    assert_eq!(session.get::<String>(OPEN).await, "app");
    assert_eq!(session.get::<i64>(own).await, before);
});

each_major!(a_removed_team_is_closed_while_another_namespace_is_unreadable, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let mut removed = make_role(&session, "team-b", "removed").await;
    forget_standings(&session).await;
    make_role(&session, "team-a", "unread").await;
    make_role(&session, "shop", "leaver").await;
    let mut listed = list(IDENTITY, &[]);
    listed.not_allowed.insert("role removed");
    listed.incomplete_in.insert("team-a");
    assert_eq!(review_list(&session, listed).await, "unread");
    edit_role(&session, &mut removed).await.unwrap();
    assert_eq!(session.get::<String>(OPEN).await, "removed unread");
});

each_major!(a_server_that_has_not_replayed_a_closing_refuses_the_role, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let stays = make_role(&session, "shop", "stays").await;
    make_role(&session, "shop", "leaver").await;
    let _client = connect(one.tcp_config("leaver").dbname("postgres")).await.unwrap();
    let mut survey = AccessSurvey::read(&session).await.unwrap();
    survey.refuse_deleted_roles(&session, &list("the other site", &[])).await.unwrap();
    assert_eq!(survey.end_barred_sessions(&session).await.unwrap(), 0);
    survey.refuse_deleted_roles(&session, &list(IDENTITY, &[&stays])).await.unwrap();
    assert_eq!(survey.end_barred_sessions(&session).await.unwrap(), 1);
    let mut settings = one.settings.clone();
    settings.hba.teams = Some(survey.team_access());
    gate::open(&one.layout, &session, &settings, TIMEOUT).await.unwrap();
    assert_eq!(one.login("leaver", "postgres", None).await, Err("28000".to_owned()));
    one.login("stays", "postgres", None).await.unwrap();
});

each_major!(a_server_that_has_not_replayed_a_new_password_refuses_the_role, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let mut roles = ["rotated", "locked", "same"].map(|name| with_password(new_role("shop", name), "first"));
    for role in &mut roles {
        edit_role(&session, role).await.unwrap();
    }
    let [rotated, locked, same] = roles;
    // Another namespace cannot lock a role out by asking for its name.
    let stranger = with_password(successor("team-a", "same"), "second");
    let mut wanted = [with_password(rotated, "second"), RoleSpec { login: false, ..locked }, same, stranger];
    let follow = async |wanted: &[RoleSpec]| {
        let mut survey = AccessSurvey::read(&session).await.unwrap();
        survey.refuse_outdated_roles(&session, wanted).await.unwrap();
        let mut settings = one.settings.clone();
        settings.hba.teams = Some(survey.team_access());
        gate::open(&one.layout, &session, &settings, TIMEOUT).await.unwrap();
    };
    follow(&wanted).await;
    for name in ["rotated", "locked"] {
        assert_eq!(one.login(name, "postgres", None).await, Err("28000".to_owned()), "{name}");
    }
    one.login("same", "postgres", None).await.unwrap();

    edit_role(&session, &mut wanted[0]).await.unwrap();
    follow(&wanted).await;
    one.login("rotated", "postgres", None).await.unwrap();
});
