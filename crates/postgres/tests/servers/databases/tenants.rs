//! Tests namespaces that share a cluster. The cluster is in `shop`, and allows `team-a` and `team-b`.

use std::collections::BTreeMap;

use postgres::catalog::databases::{
    Tenant, UnexpectedRole, Verdict, record_namespaces, withdraw_from_database,
};
use serde_json::Value;

use super::*;

/// The samples are compiled in, because these tests run inside an image of PostgreSQL.
const RELEASED_LIST: &str =
    include_str!("../../../../../tests/released/v2/databases/two-teams/databases.json");
const RELEASED_REGISTRY: &str =
    include_str!("../../../../../tests/released/v2/databases/two-teams/registry.json");

pub(super) const IDENTITY: &str = "the cluster";

pub(super) fn tenant(namespace: &str, own_roles: &[&str]) -> Tenant {
    Tenant {
        namespace: namespace.to_owned(),
        cluster_namespace: "shop".to_owned(),
        cluster_identity: IDENTITY.to_owned(),
        allowed_namespaces: ["team-a", "team-b"].map(str::to_owned).into(),
        assigned: false,
        contested: false,
        own_roles: own_roles.iter().map(|role| (*role).to_owned()).collect(),
    }
}

pub(super) fn claim_of(uid: &str, tenant: Tenant) -> Claim {
    Claim { uid: uid.to_owned(), adopt: tenant.namespace == "shop", tenant: Some(tenant), generation: None }
}

/// A role without a password, as the operator requests it first.
pub(super) fn role_of(namespace: &str, uid: &str, name: &str) -> RoleSpec {
    let claim = claim_of(uid, tenant(namespace, &[]));
    RoleSpec { claim, name: name.to_owned(), password: None, ..role(uid, false, "") }
}

pub(super) fn with_password(role: RoleSpec, password: &str) -> RoleSpec {
    RoleSpec { password: Some(PasswordSpec { verifier: Verifier::new(password), generated: true }), ..role }
}

pub(super) fn assigned(mut claim: Claim) -> Claim {
    claim.tenant.as_mut().unwrap().assigned = true;
    claim
}

/// The database `cards`, owned by the role `cards`.
fn cards(namespace: &str, uid: &str) -> DatabaseSpec {
    let (name, owner) = ("cards".to_owned(), "cards".to_owned());
    let claim = claim_of(uid, tenant(namespace, &[]));
    DatabaseSpec { claim, name, owner, ..database(uid, false) }
}

pub(super) fn granting(tenant: Tenant, grants: &[(&str, Access, Option<&str>)]) -> DatabaseContents {
    let grants = grants.iter().map(|(role, access, namespace)| {
        (
            (*role).to_owned(),
            Grant { access: *access, namespace: namespace.map(str::to_owned), schemas: BTreeSet::new() },
        )
    });
    DatabaseContents { grants: grants.collect(), tenant: Some(tenant), ..DatabaseContents::default() }
}

/// Team A has the role `cards` and the database `cards` with the table `cards`. Team B has the role `reports`.
/// Returns a session in `postgres` and one in `cards`.
pub(super) async fn two_teams(member: &PgMember) -> (Session, Session) {
    let session = member.session().await;
    ensure_role(&session, &with_password(role_of("team-a", "r", "cards"), "first")).await.unwrap();
    ensure_role(&session, &role_of("team-b", "b", "reports")).await.unwrap();
    ensure_database(&session, &cards("team-a", "d")).await.unwrap();
    let inside = member.session_in("cards").await;
    inside.sql("SET ROLE cards; CREATE TABLE public.cards (id serial); RESET ROLE").await;
    (session, inside)
}

/// The relations in the schema `public` that the role may read. A `+` marks those that it may also change.
async fn rights(inside: &Session, role: &str) -> String {
    const QUERY: &str = "SELECT coalesce(string_agg(relname || CASE WHEN has_table_privilege($1::text::name, oid, 'UPDATE')
                                                                    THEN '+' ELSE '' END, ' ' ORDER BY relname), '')
                           FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r'
                            AND has_table_privilege($1::text::name, oid, 'SELECT')";
    inside.value("read rights", QUERY, &[&role]).await.unwrap()
}

/// What the agent does after any error of Team A's database.
async fn withdraw(member: &PgMember, uid: &str, contents: &DatabaseContents) {
    let enter = || Session::open_database(&member.layout, "cards", TIMEOUT);
    withdraw_from_database(&member.session().await, enter, &cards("team-a", uid), contents).await.unwrap();
}

fn refused<T: std::fmt::Debug>(outcome: Result<T, DatabasesError>) -> UnexpectedRole {
    match outcome {
        Err(DatabasesError::UnexpectedRole(role)) => role,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_belongs_to<T: std::fmt::Debug>(outcome: &Result<T, DatabasesError>, namespace: Option<&str>) {
    let is_refused =
        matches!(outcome, Err(DatabasesError::Exists { home, .. }) if home.as_deref() == namespace);
    assert!(is_refused, "{outcome:?}");
}

each_major!(a_grant_reaches_a_role_of_another_namespace_only_if_it_names_that_namespace, async |lab| {
    let one = alone(&lab).await;
    let (session, inside) = two_teams(&one).await;
    session.sql("CREATE ROLE by_sql").await;
    ensure_role(&session, &role_of("team-a", "own", "own")).await.unwrap();
    let apply = async |own_roles: &[&str], grants: &[(&str, Access, Option<&str>)]| {
        ensure_contents(&inside, "d", "cards", &granting(tenant("team-a", own_roles), grants)).await
    };
    for (own_roles, named, verdict) in [
        (&["reports"][..], None, Verdict::Mistaken),
        (&[][..], None, Verdict::Refused),
        (&[][..], Some("shop"), Verdict::Refused),
    ] {
        let role =
            refused(apply(own_roles, &[("reports", Access::Read, named), ("own", Access::Read, None)]).await);
        assert!(role.verdict == verdict && role.to_string().contains("`namespace: team-b`"), "{role}");
        assert_eq!([rights(&inside, "reports").await, rights(&inside, "own").await], ["", "cards"]);
    }
    assert_eq!(refused(apply(&[], &[("by_sql", Access::Read, None)]).await).home.unwrap(), "shop");
    let named = [("reports", Access::Read, Some("team-b")), ("by_sql", Access::Write, Some("shop"))];
    assert_eq!(apply(&["reports"], &named).await.unwrap(), None);
    assert_eq!([rights(&inside, "reports").await, rights(&inside, "by_sql").await], ["cards", "cards+"]);

    // Without the namespace, the role keeps what it has and gets no more.
    let kept = apply(&[], &[("reports", Access::Read, None)]).await.unwrap().unwrap();
    assert_eq!(kept.verdict, Verdict::Kept);
    assert_eq!(refused(apply(&[], &[("reports", Access::Write, None)]).await).verdict, Verdict::Refused);
    assert_eq!(rights(&inside, "reports").await, "cards");
    // A mistaken grant is revoked even if the rest of the resource fails.
    let failing = [("reports", Access::Read, None), ("missing", Access::Read, None)];
    assert!(matches!(apply(&["reports"], &failing).await, Err(DatabasesError::MissingRole { .. })));
    withdraw(&one, "d", &granting(tenant("team-a", &["reports"]), &failing)).await;
    assert_eq!(rights(&inside, "reports").await, "");
});

each_major!(an_owner_or_group_of_another_namespace_is_not_taken_for_the_namespaces_own, async |lab| {
    const OWNER: &str =
        "SELECT coalesce(max(datdba::regrole::text), '') FROM pg_database WHERE datname = 'sales'";
    let one = alone(&lab).await;
    let (session, _) = two_teams(&one).await;
    let apply = async |own_roles: &[&str], named: Option<&str>| {
        let (name, owner) = ("sales".to_owned(), "reports".to_owned());
        let (claim, owner_namespace) = (claim_of("s", tenant("shop", own_roles)), named.map(str::to_owned));
        ensure_database(
            &session,
            &DatabaseSpec { claim, name, owner, owner_namespace, ..database("", false) },
        )
        .await
    };
    let role = refused(apply(&[], None).await);
    assert!(role.to_string().contains("`ownerNamespace: team-b`"), "{role}");
    assert_eq!(session.get::<String>(OWNER).await, "");
    assert_eq!(apply(&[], Some("team-b")).await.unwrap().kept_owner, None);
    assert_eq!(apply(&[], None).await.unwrap().kept_owner.unwrap().verdict, Verdict::Kept);
    assert_eq!(session.get::<String>(OWNER).await, "reports");
    assert_eq!(refused(apply(&["reports"], None).await).verdict, Verdict::Mistaken);
    assert_eq!(session.get::<String>(OWNER).await, "postgres");

    let claim = claim_of("m", tenant("shop", &["reports"]));
    let member =
        RoleSpec { claim, member_of: ["reports".to_owned()].into(), ..role_of("shop", "m", "member") };
    let outcome = ensure_role(&session, &member).await;
    assert!(matches!(outcome, Err(DatabasesError::MistakenGroup { .. })), "{outcome:?}");
});

each_major!(a_namespace_gets_its_objects_back_and_only_their_last_resource_drops_them, async |lab| {
    const THERE: &str = "SELECT (SELECT count(*) FROM pg_roles WHERE rolname = 'cards') + (SELECT count(*) FROM pg_database WHERE datname = 'cards')";
    let one = alone(&lab).await;
    let (session, inside) = two_teams(&one).await;
    let logs_in = async |password| one.login("cards", "cards", Some(password)).await.is_ok();
    for role in ["one", "two"] {
        ensure_role(&session, &role_of("team-a", role, role)).await.unwrap();
    }
    let both = granting(tenant("team-a", &[]), &[("one", Access::Read, None), ("two", Access::Read, None)]);
    ensure_contents(&inside, "d", "cards", &both).await.unwrap();
    for other in ["team-b", "shop"] {
        let role = with_password(role_of(other, "x", "cards"), "theirs");
        assert_belongs_to(&ensure_role(&session, &role).await, Some("team-a"));
        assert_belongs_to(&ensure_database(&session, &cards(other, "y")).await, Some("team-a"));
        drop_database(&session, "y", "cards").await.unwrap();
        assert!(drop_role(&session, "x", "cards").await.unwrap(), "it stays");
    }

    // The namespace was deleted with its Secret, so the new resource has another UID and another password.
    ensure_role(&session, &role_of("team-a", "r2", "cards")).await.unwrap();
    assert!(logs_in("first").await);
    assert!(
        !ensure_role(&session, &with_password(role_of("team-a", "r2", "cards"), "second")).await.unwrap()
    );
    assert!(logs_in("second").await);
    inside.sql("REVOKE ALL ON public.cards FROM one").await;
    let again = DatabaseSpec { owner_uid: Some("r2".to_owned()), ..cards("team-a", "d2") };
    assert!(ensure_database(&session, &again).await.unwrap().has_contents);
    let fewer = granting(tenant("team-a", &[]), &[("one", Access::Read, None)]);
    ensure_contents(&inside, "d2", "cards", &fewer).await.unwrap();
    assert_eq!([rights(&inside, "one").await, rights(&inside, "two").await], ["cards", ""]);

    drop(inside);
    drop_database(&session, "d", "cards").await.unwrap();
    drop_role(&session, "r", "cards").await.unwrap();
    assert_eq!(session.get::<i64>(THERE).await, 2, "the former resources drop nothing");
    drop_database(&session, "d2", "cards").await.unwrap();
    assert!(!drop_role(&session, "r2", "cards").await.unwrap());
    assert_eq!(session.get::<i64>(THERE).await, 0);
});

each_major!(a_name_stays_with_its_namespace_while_the_object_is_dropped_by_sql, async |lab| {
    let one = alone(&lab).await;
    let (session, _) = two_teams(&one).await;
    session.sql("DROP DATABASE cards WITH (FORCE)").await;
    session.sql("DROP ROLE cards").await;
    assert_belongs_to(&ensure_role(&session, &role_of("team-b", "x", "cards")).await, Some("team-a"));
    assert_belongs_to(&ensure_database(&session, &cards("team-b", "y")).await, Some("team-a"));
    ensure_role(&session, &role_of("team-a", "r2", "cards")).await.unwrap();
    ensure_database(&session, &cards("team-a", "d2")).await.unwrap();
});

each_major!(a_password_that_was_set_by_sql_outlives_a_takeover_in_two_steps, async |lab| {
    let one = alone(&lab).await;
    let (session, _) = two_teams(&one).await;
    session.sql("ALTER ROLE cards PASSWORD 'by SQL'; CREATE ROLE older LOGIN PASSWORD 'by SQL'").await;
    for role in [role_of("team-a", "r2", "cards"), role_of("shop", "o", "older")] {
        ensure_role(&session, &role).await.unwrap();
        assert!(ensure_role(&session, &with_password(role.clone(), "generated")).await.unwrap());
        one.login(&role.name, "cards", Some("by SQL")).await.unwrap();
        assert!(!ensure_role(&session, &with_password(role.clone(), "rotated")).await.unwrap());
        one.login(&role.name, "cards", Some("rotated")).await.unwrap();
    }
});

each_major!(a_cluster_in_another_namespace_takes_the_objects_of_the_originals_namespace, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    ensure_role(&session, &role_of("shop", "r", "cards")).await.unwrap();
    ensure_database(&session, &cards("shop", "d")).await.unwrap();
    let staging = Tenant { cluster_namespace: "staging".to_owned(), ..tenant("staging", &[]) };
    let role = RoleSpec { claim: claim_of("r2", staging.clone()), ..role_of("shop", "r", "cards") };
    ensure_role(&session, &role).await.unwrap();
    let database = DatabaseSpec { claim: claim_of("d2", staging), ..cards("shop", "d") };
    assert_eq!(ensure_database(&session, &database).await.unwrap().kept_owner, None);
});

each_major!(a_role_that_may_create_roles_is_privileged, async |lab| {
    let one = alone(&lab).await;
    let session = one.session().await;
    session.sql("CREATE ROLE maker CREATEROLE").await;
    let first = with_password(role_of("team-a", "r", "cards"), "first");
    ensure_role(&session, &first).await.unwrap();
    session.sql("GRANT maker TO cards").await;
    let member = RoleSpec { member_of: ["maker".to_owned()].into(), ..role_of("shop", "m", "member") };
    for role in [role_of("shop", "x", "maker"), member, role_of("team-a", "r2", "cards")] {
        let outcome = ensure_role(&session, &role).await;
        assert!(matches!(outcome, Err(DatabasesError::Privileged(_))), "{}: {outcome:?}", role.name);
    }
    // The namespace has kept the role's Secret, so it gains nothing.
    ensure_role(&session, &RoleSpec { claim: claim_of("r2", tenant("team-a", &[])), ..first }).await.unwrap();
});

each_major!(a_teams_grants_reach_only_its_own_tables, async |lab| {
    let one = alone(&lab).await;
    let (session, inside) = two_teams(&one).await;
    for role in ["own", "migrations"] {
        ensure_role(&session, &role_of("team-a", role, role)).await.unwrap();
    }
    for owner in ["postgres", "reports", "migrations"] {
        let table = format!("public.of_{owner}");
        inside.sql(&format!("CREATE TABLE {table} (id serial); ALTER TABLE {table} OWNER TO {owner}")).await;
    }
    let grants = [("own", Access::Write, None), ("cards", Access::Read, None)];
    ensure_contents(&inside, "d", "cards", &granting(tenant("team-a", &[]), &grants)).await.unwrap();
    inside.sql("SET ROLE cards; CREATE TABLE public.later (); RESET ROLE").await;
    assert_eq!(rights(&inside, "own").await, "cards+ later+ of_migrations+");
    assert_eq!(rights(&inside, "cards").await, "cards+ later+ of_migrations");
    inside.sql("SET ROLE own; INSERT INTO public.cards DEFAULT VALUES; RESET ROLE").await;
    ensure_contents(&inside, "d", "cards", &granting(tenant("team-a", &[]), &[])).await.unwrap();
    assert_eq!(rights(&inside, "own").await, "");
});

/// The roles of the released sample, and a session in its database `cards`.
struct Released {
    roles: Vec<RoleSpec>,
    database_uid: String,
    inside: Session,
}

/// Creates what the second release made from its sample list, and stores that release's registry. Only the
/// system identifier and the OIDs in it are replaced, with those of this server.
async fn released_state(member: &PgMember) -> Released {
    const OID: &str = "SELECT oid FROM pg_roles WHERE rolname = $1::text::name AND $2 = 'role'
                       UNION ALL SELECT oid FROM pg_database WHERE datname = $1::text::name AND $2 = 'database'";
    let [list, mut stored] = [RELEASED_LIST, RELEASED_REGISTRY].map(|text| text.parse::<Value>().unwrap());
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let (session, mut roles) = (member.session().await, Vec::new());
    for role in list["roles"].as_array().unwrap() {
        let (name, verifier) = (text(&role["name"]), role["password"]["verifier"].as_str());
        let login = verifier.map(|verifier| format!("LOGIN PASSWORD '{verifier}'"));
        session
            .sql(&format!("CREATE ROLE {name} {}", login.as_deref().unwrap_or("IN ROLE pg_monitor")))
            .await;
        roles.push(RoleSpec {
            claim: claim(&text(&role["mark"]["uid"]), role["mark"]["adopt"] == true),
            name,
            login: role["login"] == true,
            password: verifier
                .map(|it| PasswordSpec { verifier: Verifier::parse(it).unwrap(), generated: true }),
            member_of: role["memberOf"].as_array().into_iter().flatten().map(text).collect(),
            options: RoleOptions::default(),
        });
    }
    session.sql("CREATE DATABASE cards OWNER cards").await;
    let inside = member.session_in("cards").await;
    inside
        .sql(
            "SET ROLE cards; ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO reports;
             ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO audit;
             CREATE TABLE public.cards (); RESET ROLE",
        )
        .await;
    stored["system"] =
        session.get::<String>("SELECT system_identifier::text FROM pg_control_system()").await.into();
    for entry in stored["objects"].as_object_mut().unwrap().values_mut() {
        let oid: u32 =
            session.value("find", OID, &[&text(&entry["name"]), &text(&entry["kind"])]).await.unwrap();
        entry["oid"] = oid.into();
    }
    session
        .sql(&format!("CREATE ROLE matriarch_resources; COMMENT ON ROLE matriarch_resources IS '{stored}'"))
        .await;
    Released { roles, database_uid: text(&list["databases"][0]["mark"]["uid"]), inside }
}

fn namespace_of(released_role: &str) -> &'static str {
    match released_role {
        "readers" => "shop",
        "cards" => "team-a",
        _ => "team-b",
    }
}

each_major!(objects_and_passwords_of_the_second_release_outlive_an_upgrade, async |lab| {
    // The upgrade adds only the group by which `pg_hba.conf` knows the teams' roles.
    const OBJECTS: &str = "SELECT concat((SELECT string_agg(role::text, ' ' ORDER BY oid) FROM pg_authid role
                                           WHERE rolname <> 'matriarch_teams'),
                                         (SELECT string_agg(m::text, ' ' ORDER BY m::text) FROM pg_auth_members m
                                           WHERE roleid::regrole::text <> 'matriarch_teams'),
                                         (SELECT string_agg(concat(oid, datname, datdba), ' ' ORDER BY oid) FROM pg_database))";
    let one = alone(&lab).await;
    let Released { mut roles, database_uid: uid, inside } = released_state(&one).await;
    let session = one.session().await;
    session.sql("ALTER ROLE audit PASSWORD 'by SQL'").await;
    let stored = async || serde_json::from_str::<Value>(&registry(&session).await).unwrap();
    let (objects, released) = (session.get::<String>(OBJECTS).await, stored().await);
    let grants = [("reports", Access::Read, None), ("audit", Access::Write, None)];
    let contents = granting(tenant("team-a", &["reports"]), &grants);

    // While another member has the released agent, the registry stays in its format.
    for role in &roles {
        assert_eq!(ensure_role(&session, role).await.unwrap(), role.name == "audit");
    }
    ensure_database(&session, &DatabaseSpec { claim: claim(&uid, false), ..cards("team-a", "") })
        .await
        .unwrap();
    ensure_contents(&inside, &uid, "cards", &DatabaseContents { tenant: None, ..contents.clone() })
        .await
        .unwrap();
    assert_eq!(stored().await, released);

    let of_roles = roles.iter().map(|role| (role.claim.uid.clone(), namespace_of(&role.name).to_owned()));
    let living: BTreeMap<_, _> = of_roles.chain([(uid.clone(), "team-a".to_owned())]).collect();
    record_namespaces(&session, &living).await.unwrap();
    let mut expected = released;
    for (uid, namespace) in &living {
        expected["objects"][uid]["namespace"] = namespace.as_str().into();
    }
    assert_eq!(stored().await, expected);
    assert_belongs_to(&ensure_role(&session, &role_of("shop", "x", "reports")).await, Some("team-b"));
    for role in &mut roles {
        role.claim.tenant = Some(tenant(namespace_of(&role.name), &[]));
        assert_eq!(ensure_role(&session, role).await.unwrap(), role.name == "audit");
    }
    ensure_database(&session, &cards("team-a", &uid)).await.unwrap();
    assert_eq!(session.get::<String>(OBJECTS).await, objects);
    one.login("cards", "cards", Some("sample-password-of-cards")).await.unwrap();
    one.login("audit", "cards", Some("by SQL")).await.unwrap();

    // Team A has a refused PostgresRole `reports`, but none for `audit`.
    assert_eq!(rights(&inside, "reports").await, "cards");
    withdraw(&one, &uid, &contents).await;
    inside.sql("SET ROLE cards; CREATE TABLE public.later (); RESET ROLE").await;
    assert_eq!([rights(&inside, "reports").await, rights(&inside, "audit").await], ["", "cards+ later+"]);
    assert_eq!(refused(ensure_contents(&inside, &uid, "cards", &contents).await).role, "reports");
    let rest = granting(tenant("team-a", &[]), &grants[1..]);
    let kept = ensure_contents(&inside, &uid, "cards", &rest).await.unwrap().unwrap();
    assert!(kept.to_string().contains("`namespace: team-b`"), "{kept}");
    assert_eq!([rights(&inside, "reports").await, rights(&inside, "audit").await], ["", "cards+ later+"]);
});

each_major!(only_the_clusters_namespace_assigns_a_released_object_whose_resource_is_gone, async |lab| {
    let one = alone(&lab).await;
    let Released { database_uid, inside, .. } = released_state(&one).await;
    let session = one.session().await;
    // The refused PostgresRole `reports` may be the successor of the one that made the role.
    let own = granting(tenant("team-a", &["reports"]), &[("reports", Access::Read, None)]);
    let kept = ensure_contents(&inside, &database_uid, "cards", &own).await.unwrap().unwrap();
    assert!(kept.to_string().contains("databaseAssignments"), "{kept}");
    assert_eq!(rights(&inside, "reports").await, "cards");
    let new = granting(tenant("shop", &[]), &[("audit", Access::Read, None)]);
    assert_eq!(refused(ensure_contents(&inside, &database_uid, "cards", &new).await).home, None);
    let contested = claim_of("x", Tenant { contested: true, ..tenant("shop", &[]) });
    let duplicate = RoleSpec { claim: contested, ..role_of("shop", "x", "cards") };
    assert_belongs_to(&ensure_role(&session, &duplicate).await, None);

    let living = [("r2", "team-a"), ("d2", "team-a")].map(|(uid, place)| (uid.to_owned(), place.to_owned()));
    record_namespaces(&session, &living.into()).await.unwrap();
    let (role, database) = (with_password(role_of("team-a", "r2", "cards"), "second"), cards("team-a", "d2"));
    assert_belongs_to(&ensure_role(&session, &role).await, None);
    assert_belongs_to(&ensure_database(&session, &database).await, None);
    one.login("cards", "cards", Some("sample-password-of-cards")).await.unwrap();

    ensure_role(&session, &RoleSpec { claim: assigned(role.claim.clone()), ..role }).await.unwrap();
    ensure_database(&session, &DatabaseSpec { claim: assigned(database.claim.clone()), ..database })
        .await
        .unwrap();
    one.login("cards", "cards", Some("second")).await.unwrap();
    // From now on, the namespace needs no assignment.
    ensure_role(&session, &role_of("team-a", "r3", "cards")).await.unwrap();
    ensure_database(&session, &cards("team-a", "d3")).await.unwrap();
    ensure_role(&session, &role_of("shop", "own", "audit")).await.unwrap();
});

each_major!(a_team_updates_an_extension_of_its_earlier_owner_and_of_no_other_role, async |lab| {
    const VERSIONS: &str =
        "SELECT string_agg(extversion, ' ' ORDER BY extname) FROM pg_extension WHERE extname <> 'plpgsql'";
    let one = alone(&lab).await;
    let (session, inside) = two_teams(&one).await;
    let apply = async |name: &str, version: &str| {
        let extension = Extension { name: name.to_owned(), schema: None, version: Some(version.to_owned()) };
        let team = granting(tenant("team-a", &[]), &[]);
        let contents = DatabaseContents { extensions: vec![extension], trusted_only: true, ..team };
        ensure_contents(&inside, "d", "cards", &contents).await
    };
    apply("hstore", "1.7").await.unwrap();
    ensure_role(&session, &role_of("team-a", "next", "next")).await.unwrap();
    session.sql("ALTER DATABASE cards OWNER TO next").await;
    ensure_database(&session, &DatabaseSpec { owner: "next".to_owned(), ..cards("team-a", "d") })
        .await
        .unwrap();
    apply("hstore", "1.8").await.unwrap();
    assert!(!inside.get::<bool>("SELECT has_database_privilege('cards', 'cards', 'CREATE')").await);

    inside.sql("GRANT CREATE ON DATABASE cards TO reports").await;
    inside.sql("SET ROLE reports; CREATE EXTENSION citext SCHEMA public VERSION '1.5'; RESET ROLE").await;
    assert!(matches!(apply("citext", "1.6").await, Err(DatabasesError::Sql(_))));
    assert_eq!(inside.get::<String>(VERSIONS).await, "1.5 1.8");
});

each_major!(a_role_with_replication_stays_manageable_and_in_the_clusters_namespace, async |lab| {
    const REPLICATES: &str = "SELECT rolreplication FROM pg_roles WHERE rolname = 'feed'";
    let one = alone(&lab).await;
    let session = one.session().await;
    let feed = |uid, replication| RoleSpec {
        options: RoleOptions { replication, ..RoleOptions::default() },
        ..with_password(role_of("shop", uid, "feed"), uid)
    };
    let expect_privileged = async |role: &RoleSpec| {
        let refused = ensure_role(&session, role).await;
        assert!(matches!(refused, Err(DatabasesError::Privileged(_))), "{refused:?}");
    };
    ensure_role(&session, &feed("first", true)).await.unwrap();
    let second = feed("second", true);
    ensure_role(&session, &second).await.unwrap();
    assert!(session.get::<bool>(REPLICATES).await);

    let claim = assigned(claim_of("a", tenant("team-a", &[])));
    expect_privileged(&RoleSpec { claim, password: second.password, ..feed("a", false) }).await;
    let member = RoleSpec { member_of: ["feed".to_owned()].into(), ..role_of("shop", "m", "member") };
    expect_privileged(&member).await;

    ensure_role(&session, &feed("third", false)).await.unwrap();
    assert!(!session.get::<bool>(REPLICATES).await);
    ensure_role(&session, &member).await.unwrap();
    let refused = ensure_role(&session, &feed("third", true)).await;
    assert!(
        matches!(refused, Err(DatabasesError::WideRightWithMember { field: "replication", .. })),
        "{refused:?}"
    );

    session.sql("ALTER ROLE feed REPLICATION").await;
    expect_privileged(&feed("fourth", false)).await;
});
