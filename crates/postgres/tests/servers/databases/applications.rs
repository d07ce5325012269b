//! Tests schemas, private databases, allowances and the wide attributes of roles.

use postgres::catalog::databases::{Connect, list_in_extensions};

use super::tenants::{assigned, granting, role_of, tenant, two_teams};
use super::*;

each_major!(a_grant_opens_only_its_schemas_and_a_private_database, async |lab| {
    const RIGHTS: &str = "SELECT concat(has_database_privilege('reports', 'cards', 'CONNECT'),
        has_table_privilege('reports', 'osm.roads', 'SELECT'), has_table_privilege('reports', 'public.cards', 'SELECT'),
        has_table_privilege('reports', 'osm.audit', 'SELECT'), has_database_privilege('by_sql', 'cards', 'CONNECT'))";
    let one = alone(&lab).await;
    let (session, inside) = two_teams(&one).await;
    let apply = async |schemas: &[&str], connect| {
        let mut contents = granting(tenant("team-a", &[]), &[("reports", Access::Read, Some("team-b"))]);
        contents.schemas = schemas.iter().map(|it| (*it).to_owned()).collect();
        contents.grants.get_mut("reports").unwrap().schemas.extend(contents.schemas.clone());
        contents.grants.retain(|_, _| !schemas.is_empty());
        ensure_contents(&inside, "d", "cards", &DatabaseContents { connect, ..contents }).await?;
        Ok::<_, DatabasesError>(())
    };
    session.sql("CREATE ROLE by_sql; GRANT CONNECT ON DATABASE cards TO by_sql").await;
    apply(&["osm"], Some(Connect::Granted)).await.unwrap();
    inside
        .sql(
            "CREATE SCHEMA vault; CREATE TABLE osm.audit (); SET LOCAL ROLE cards; CREATE TABLE osm.roads ()",
        )
        .await;
    assert_eq!(inside.get::<String>(RIGHTS).await, "ttfft");
    let refused = apply(&["osm", "public", "vault"], None).await;
    assert!(matches!(refused, Err(DatabasesError::SchemaOfOtherOwner { .. })), "{refused:?}");
    assert!(!inside.get::<bool>("SELECT has_schema_privilege('reports', 'vault', 'USAGE')").await);
    assert_eq!(inside.get::<String>(RIGHTS).await, "tttft");
    inside.sql("GRANT SELECT ON osm.audit TO reports").await;
    // This owner has no right on the schema.
    ensure_role(&session, &role_of("team-a", "l", "loader")).await.unwrap();
    inside.sql("ALTER TABLE osm.roads OWNER TO loader").await;
    apply(&[], None).await.unwrap();
    assert_eq!(inside.get::<String>(RIGHTS).await, "ffftt", "a team revokes only on its own tables");
    apply(&["osm"], None).await.unwrap_err();
    apply(&[], Some(Connect::Public)).await.unwrap();
    assert_eq!(inside.get::<String>(RIGHTS).await, "tfftt");

    ensure_role(&session, &role("s", false, "first")).await.unwrap();
    let options = DatabaseOptions { is_private: true, ..DatabaseOptions::default() };
    ensure_database(&session, &DatabaseSpec { options, ..database("p", false) }).await.unwrap();
    assert!(logs_in(&one, "first").await);
    assert!(!session.get::<bool>("SELECT has_database_privilege('cards', 'shop', 'CONNECT')").await);
});

each_major!(an_allowance_runs_no_script_where_the_team_can_write, async |lab| {
    let one = alone(&lab).await;
    let (_, inside) = two_teams(&one).await;
    let apply = async |allowed: &str, schema: Option<&str>| {
        let mut contents = DatabaseContents { trusted_only: true, ..with_extension("earthdistance") };
        contents.extensions[0].schema = schema.map(str::to_owned);
        contents.extensions.splice(..0, with_extension("cube").extensions);
        (contents.tenant, contents.allowed_extensions) =
            (Some(tenant("team-a", &[])), [allowed.to_owned()].into());
        ensure_contents(&inside, "d", "cards", &contents).await
    };
    assert!(matches!(apply("other", None).await, Err(DatabasesError::UntrustedExtension(_))));
    assert!(matches!(apply("earthdistance", Some("public")).await, Err(DatabasesError::BeyondAllowance(_))));
    assert!(matches!(apply("earthdistance", None).await, Err(DatabasesError::ForeignRequirement(_))));
    inside.sql("DROP EXTENSION cube; CREATE EXTENSION cube SCHEMA public").await;
    assert!(matches!(apply("earthdistance", None).await, Err(DatabasesError::UnsafeExtensionSchema { .. })));
    inside.sql("DROP EXTENSION cube").await;
    apply("earthdistance", None).await.unwrap();
    apply("withdrawn", None).await.unwrap();
    assert_eq!(list_in_extensions(&inside).await.unwrap().unwrap(), "cube, earthdistance");

    inside.sql("DROP EXTENSION cube CASCADE").await;
    let own = DatabaseContents { extension_schema: Some("public".into()), ..with_extension("earthdistance") };
    let early = DatabaseContents { withheld_extensions: ["cube".into()].into(), ..own.clone() };
    assert!(matches!(
        ensure_contents(&inside, "d", "cards", &early).await,
        Err(DatabasesError::AwaitsExtensionImages(_))
    ));
    ensure_contents(&inside, "d", "cards", &own).await.unwrap();
    inside.sql("SELECT NULL::public.cube, NULL::public.earth").await;
});

each_major!(wide_attributes_reach_no_other_role, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    let mut admin = RoleSpec { member_of: ["pg_monitor".into()].into(), ..role_of("shop", "a", "admin") };
    for noinherit in [false, true, false] {
        admin.options = RoleOptions { bypassrls: true, noinherit, ..RoleOptions::default() };
        ensure_role(&session, &admin).await.unwrap();
        assert_ne!(
            session.get::<bool>("SELECT pg_has_role('admin', 'pg_monitor', 'USAGE')").await,
            noinherit
        );
    }
    let member = RoleSpec { member_of: ["admin".into()].into(), ..role_of("shop", "m", "member") };
    let team = role_of("team-a", "t", "admin");
    for other in [member, RoleSpec { claim: assigned(team.claim.clone()), ..team }] {
        assert!(matches!(ensure_role(&session, &other).await, Err(DatabasesError::Privileged(_))));
    }
    admin.options.createrole = true;
    let outcome = ensure_role(&session, &admin).await;
    if session.get("SELECT current_setting('server_version_num')::int < 160000").await {
        return assert!(matches!(outcome, Err(DatabasesError::UnlimitedCreaterole)));
    }
    outcome.unwrap();
    session.batch("take a name", "SET LOCAL ROLE admin; CREATE ROLE matriarch_monitor").await.unwrap_err();
    session.sql("SET LOCAL ROLE admin; CREATE ROLE m_0000000000000009").await;
    let refusal = ensure_role(&session, &admin).await.unwrap_err().to_string();
    assert!(refusal.contains("m_0000000000000009"), "{refusal}");
});
