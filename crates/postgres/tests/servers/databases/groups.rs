//! Tests the groups of teams, logins that share an owner, and `ADMIN OPTION`.

use postgres::Major;
use postgres::catalog::databases::{Connect, Difference, read_role_differences};

use super::resources::{DatabaseResource, denied, edit_role, make_role, new_role, run_as, trusting};
use super::tenants::assigned;
use super::*;

const GROUPS: &str =
    "SELECT coalesce(string_agg(DISTINCT roleid::regrole::text, ' '), '') FROM pg_auth_members
                       WHERE member = 'login'::regrole AND roleid::regrole::text <> 'matriarch_teams'";

async fn join(session: &Session, role: &mut RoleSpec, groups: &[&str]) -> Result<(), DatabasesError> {
    role.member_of = groups.iter().map(|group| (*group).to_owned()).collect();
    edit_role(session, role).await
}

each_major!(two_logins_share_the_tables_of_their_group, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    for role in ["owner", "reader"] {
        make_role(&session, "team-a", role).await;
    }
    let mut shop = DatabaseResource::new("team-a", "shop", "owner");
    shop.contents.connect = Some(Connect::Granted);
    shop.grant("reader", Access::Read, &[]).edit(&one).await.unwrap();
    let mut logins = ["blue", "green"].map(|name| new_role("team-a", name));
    for login in &mut logins {
        login.options.parameters = [("role".to_owned(), "owner".to_owned())].into();
        join(&session, login, &["owner"]).await.unwrap();
    }
    run_as(&one, "blue", "shop", "CREATE TABLE t ()").await.unwrap();
    run_as(&one, "green", "shop", "ALTER TABLE t ADD i int").await.unwrap();
    run_as(&one, "reader", "shop", "TABLE t").await.unwrap();

    let outcome = join(&session, &mut logins[0], &[]).await;
    assert!(matches!(outcome, Err(DatabasesError::RefusedParameter { .. })), "{outcome:?}");
    assert_eq!(run_as(&one, "blue", "shop", "TABLE t").await, denied());
});

each_major!(a_team_joins_only_the_groups_that_the_registry_has_for_it, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    for (namespace, name) in
        [("team-a", "own"), ("team-a", "replaced"), ("team-b", "theirs"), ("shop", "admins")]
    {
        make_role(&session, namespace, name).await;
    }
    session.sql("CREATE ROLE by_sql; DROP ROLE replaced; CREATE ROLE replaced").await;
    let mut login = new_role("team-a", "login");
    join(&session, &mut login, &["own"]).await.unwrap();
    for group in ["theirs", "admins", "by_sql", "replaced", "pg_read_all_data", "missing"] {
        let outcome = join(&session, &mut login, &["own", group]).await;
        assert!(matches!(outcome, Err(DatabasesError::ForeignGroup(_))), "{group}: {outcome:?}");
        assert_eq!(session.get::<String>(GROUPS).await, "own");
    }

    join(&session, &mut login, &["own"]).await.unwrap();
    let mut admins_login = new_role("shop", "of_the_cluster");
    join(&session, &mut admins_login, &["own"]).await.unwrap();
    let mut taken = new_role("team-b", "own");
    taken.claim = assigned(Claim { uid: "of team-b".to_owned(), ..taken.claim });
    edit_role(&session, &mut taken).await.unwrap();
    assert_eq!(session.get::<String>(GROUPS).await, "", "the group is another team's now");
    ensure_role(&session, &login).await.unwrap_err();
    run_as(&one, "of_the_cluster", "postgres", "SET ROLE own").await.unwrap();

    taken.claim = assigned(new_role("team-a", "own").claim);
    edit_role(&session, &mut taken).await.unwrap();
    ensure_role(&session, &login).await.unwrap();
    assert_eq!(session.get::<String>(GROUPS).await, "own", "the assignment is taken back");
});

each_major!(a_membership_follows_a_group_that_is_made_anew_or_renamed, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let group = make_role(&session, "shop", "staff").await;
    let mut login = new_role("shop", "login");
    join(&session, &mut login, &["staff"]).await.unwrap();
    drop_role(&session, &group.claim.uid, "staff").await.unwrap();
    make_role(&session, "shop", "staff").await;
    ensure_role(&session, &login).await.unwrap();
    assert_eq!(session.get::<String>(GROUPS).await, "staff");

    session.sql("REVOKE staff FROM login").await;
    ensure_role(&session, &login).await.unwrap();
    let differences = read_role_differences(&session, &login).await.unwrap();
    assert_eq!(differences, [Difference::NoMember { group: "staff".into() }]);
    session.sql("GRANT staff TO login; ALTER ROLE staff RENAME TO crew").await;
    join(&session, &mut login, &[]).await.unwrap();
    assert_eq!(session.get::<String>(GROUPS).await, "");
});

each_major!(an_admin_adds_members_and_an_edit_ends_the_memberships_of_every_grantor, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    make_role(&session, "shop", "staff").await;
    let mut vault = new_role("shop", "vault");
    vault.options.admin_of = ["staff".to_owned()].into();
    join(&session, &mut vault, &["staff"]).await.unwrap();
    let mut login = new_role("shop", "login");
    join(&session, &mut login, &["staff"]).await.unwrap();
    run_as(&one, "vault", "postgres", "GRANT staff TO login").await.unwrap();
    join(&session, &mut login, &[]).await.unwrap();
    assert_eq!(session.get::<String>(GROUPS).await, "");

    run_as(&one, "vault", "postgres", "GRANT staff TO login").await.unwrap();
    vault.options.admin_of.clear();
    edit_role(&session, &mut vault).await.unwrap();
    assert_eq!(run_as(&one, "vault", "postgres", "GRANT staff TO login").await, denied());
    run_as(&one, "vault", "postgres", "SET ROLE staff").await.unwrap();
    join(&session, &mut vault, &["misspelled"]).await.unwrap_err();
    assert_eq!(run_as(&one, "vault", "postgres", "SET ROLE staff").await, denied());
    run_as(&one, "login", "postgres", "SET ROLE staff").await.expect("what the admin has granted stays");
});

each_major!(a_role_that_has_made_roles_is_reported_as_their_admin, async |lab| {
    if lab.binaries.major() < Major(16) {
        return;
    }
    let one = trusting(&lab).await;
    let session = one.session().await;
    make_role(&session, "shop", "staff").await;
    let mut vault = new_role("shop", "vault");
    vault.options.createrole = true;
    vault.options.admin_of = ["staff".to_owned()].into();
    join(&session, &mut vault, &["staff"]).await.unwrap();
    run_as(&one, "vault", "postgres", "CREATE ROLE lease LOGIN IN ROLE staff").await.unwrap();
    assert_eq!(read_role_differences(&session, &vault).await.unwrap(), []);

    vault.options.createrole = false;
    edit_role(&session, &mut vault).await.unwrap();
    let differences = read_role_differences(&session, &vault).await.unwrap();
    let advice = differences[0].to_string();
    session.sql(advice.split_once("run ").unwrap().1.split_once(',').unwrap().0).await;
    assert_eq!(read_role_differences(&session, &vault).await.unwrap(), []);
    assert_eq!(run_as(&one, "vault", "postgres", "GRANT lease TO vault").await, denied());
});
