//! Tests edits that follow a migration, edits beside an error, and what waits for an edit after an upgrade.

use postgres::catalog::databases::{
    Attribute, Connect, Difference, list_roles_without_resource, record_generations,
};

use super::resources::{
    DatabaseResource, denied, edit_role, make_role, new_role, run_as, trusting, upgrade_role,
};
use super::*;

/// The database `shop` of the role `shop`. The role `reader` may write its table `s.t`.
async fn shop(one: &PgMember) -> (DatabaseResource, RoleSpec) {
    let session = one.session().await;
    make_role(&session, "team-a", "shop").await;
    let reader = make_role(&session, "team-a", "reader").await;
    let mut shop = DatabaseResource::new("team-a", "shop", "shop");
    shop.contents.schemas = vec!["s".to_owned()];
    shop.grant("reader", Access::Write, &["s"]).edit(one).await.unwrap();
    run_as(one, "shop", "shop", "CREATE TABLE s.t (id serial)").await.unwrap();
    (shop, reader)
}

each_major!(a_removed_reader_loses_a_renamed_schema_and_a_moved_table, async |lab| {
    let one = trusting(&lab).await;
    let (mut shop, _) = shop(&one).await;
    run_as(&one, "shop", "shop", "CREATE TABLE s.moved (id serial); CREATE VIEW s.v AS SELECT")
        .await
        .unwrap();
    let migration = "ALTER TABLE s.moved SET SCHEMA public; ALTER VIEW s.v SET SCHEMA public; ALTER SCHEMA s RENAME TO s2;
                     CREATE TABLE by_sql (); GRANT SELECT ON by_sql TO reader";
    run_as(&one, "shop", "shop", migration).await.unwrap();
    let outcome = shop.apply(&one).await.result;
    assert!(matches!(outcome, Err(DatabasesError::LostGrant { .. })), "{outcome:?}");
    run_as(&one, "reader", "shop", "TABLE s2.t; TABLE moved").await.expect("nothing changes without an edit");

    shop.contents.schemas = vec!["s2".to_owned()];
    shop.contents.grants.clear();
    shop.edit(&one).await.unwrap();
    run_as(&one, "shop", "shop", "CREATE TABLE s2.later (); GRANT USAGE ON SCHEMA s2 TO reader")
        .await
        .unwrap();
    for relation in ["s2.t", "s2.later", "moved", "moved_id_seq", "v"] {
        assert_eq!(
            run_as(&one, "reader", "shop", &format!("TABLE {relation}")).await,
            denied(),
            "{relation}"
        );
    }
    run_as(&one, "reader", "shop", "TABLE by_sql").await.unwrap();
});

each_major!(the_oids_of_schemas_do_not_outlive_a_major_upgrade, async |lab| {
    let one = trusting(&lab).await;
    let (mut shop, _) = shop(&one).await;
    // After `pg_upgrade`, the recorded OID can be that of any other schema.
    run_as(&one, "shop", "shop", "ALTER SCHEMA s RENAME TO by_sql; CREATE SCHEMA s").await.unwrap();
    let major = lab.binaries.major().0;
    let stored = registry(&one.session().await).await;
    let older = stored.replace(&format!(r#""major":{major}"#), &format!(r#""major":{}"#, major - 1));
    one.sql(&format!("COMMENT ON ROLE matriarch_resources IS '{older}'")).await;
    shop.contents.grants.clear();
    shop.edit(&one).await.unwrap();
    run_as(&one, "reader", "shop", "TABLE by_sql.t").await.unwrap();
});

each_major!(an_error_holds_back_what_gives_rights_and_nothing_that_takes_them, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let (mut shop, mut reader) = shop(&one).await;
    make_role(&session, "team-a", "other").await;
    shop.contents.connect = Some(Connect::Granted);
    shop.grant("reader", Access::Read, &["s"]).grant("other", Access::Read, &["s"]);
    let outcome = shop.grant("missing", Access::Read, &[]).edit(&one).await;
    assert!(matches!(outcome, Err(DatabasesError::MissingRole { .. })), "{outcome:?}");
    run_as(&one, "reader", "shop", "TABLE s.t").await.unwrap();
    assert_eq!(run_as(&one, "reader", "shop", "DELETE FROM s.t").await, denied());
    assert_eq!(run_as(&one, "other", "shop", "").await, denied());

    reader.login = false;
    reader.member_of = ["shop".to_owned()].into();
    reader.options.parameters = [("app.tenant".to_owned(), "a".to_owned())].into();
    let outcome = edit_role(&session, &mut reader).await;
    assert!(matches!(outcome, Err(DatabasesError::RefusedParameter { .. })), "{outcome:?}");
    assert_eq!(run_as(&one, "reader", "shop", "").await, Err("28000".to_owned()));
    assert!(!session.get::<bool>("SELECT pg_has_role('reader', 'shop', 'MEMBER')").await);
});

each_major!(a_revocation_that_an_earlier_agent_held_back_is_reported_until_an_edit, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let mut reader = new_role("team-a", "reader");
    reader.claim.generation = None;
    ensure_role(&session, &reader).await.unwrap();
    make_role(&session, "team-a", "shop").await;
    let mut shop = DatabaseResource::new("team-a", "shop", "shop");
    shop.spec.claim.generation = None;
    shop.grant("reader", Access::Read, &[]).edit(&one).await.unwrap();
    run_as(&one, "shop", "shop", "CREATE TABLE t ()").await.unwrap();

    let kept = [Difference::NotWithdrawn { role: "reader".into() }];
    reader.login = false;
    reader.member_of = ["missing".to_owned()].into();
    assert_eq!(upgrade_role(&session, &mut reader).await, kept);
    shop.contents.grants.clear();
    shop.spec.claim.generation = Some(7);
    record_generations(&session, &[(shop.spec.claim.uid.clone(), 7)].into()).await.unwrap();
    assert_eq!(shop.grant("missing", Access::Read, &[]).apply(&one).await.differences, kept);
    run_as(&one, "reader", "shop", "TABLE t").await.unwrap();

    shop.edit(&one).await.unwrap_err();
    assert_eq!(run_as(&one, "reader", "shop", "TABLE t").await, denied());
    edit_role(&session, &mut reader).await.unwrap_err();
    assert_eq!(run_as(&one, "reader", "shop", "").await, Err("28000".to_owned()));
});

each_major!(false_applies_once_at_a_takeover_or_an_edit, async |lab| {
    const MAY: &str =
        "SELECT string_agg(rolname, ' ' ORDER BY rolname) FROM pg_roles WHERE rolcreatedb AND NOT rolsuper";
    let one = trusting(&lab).await;
    let session = one.session().await;
    session
        .sql("CREATE ROLE denied CREATEDB; CREATE ROLE omitted CREATEDB; CREATE ROLE older CREATEDB")
        .await;
    let denying = |name| {
        let mut role = new_role("shop", name);
        role.options.denied = [Attribute::Createdb].into();
        role
    };
    let mut denied = denying("denied");
    edit_role(&session, &mut denied).await.unwrap();
    make_role(&session, "shop", "omitted").await;
    let mut as_before = new_role("shop", "older");
    as_before.claim.generation = None;
    ensure_role(&session, &as_before).await.unwrap();
    let mut older = denying("older");
    let differences = upgrade_role(&session, &mut older).await;
    assert_eq!(
        differences,
        [Difference::DeniedAttribute { role: "older".into(), attribute: Attribute::Createdb }]
    );
    assert_eq!(session.get::<String>(MAY).await, "older omitted");

    session.sql("ALTER ROLE denied CREATEDB").await;
    for role in [&mut denied, &mut older] {
        edit_role(&session, role).await.unwrap();
    }
    assert_eq!(session.get::<String>(MAY).await, "denied omitted", "a later change by SQL stays");
});

each_major!(a_login_without_a_resource_is_listed, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let declared = make_role(&session, "shop", "declared").await;
    for name in ["leaver", "locked", "dropped"] {
        make_role(&session, "shop", name).await;
    }
    session.sql("ALTER ROLE locked NOLOGIN; DROP ROLE dropped; CREATE ROLE by_sql LOGIN").await;
    let listed = list_roles_without_resource(&session, &[declared.claim.uid.as_str()].into()).await;
    assert_eq!(listed.unwrap(), ["leaver"]);
});
