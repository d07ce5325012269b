//! Tests what the leader learns of edits: generations, explicit `false`, groups, and refused resources.

use api::databases::DeniedAttribute;

use super::*;

const ROLE: &str = "postgresroles/orders";
const DATABASE: &str = "postgresdatabases/orders";

#[tokio::test]
async fn the_leader_can_tell_false_from_an_omitted_field_and_an_edit_from_an_upgrade() {
    let server = shop();
    server.set(ROLE, "metadata", "generation", 3);
    server.settle().await;
    assert_eq!(server.wanted().roles[0].denied, []);
    server.set(ROLE, "spec", "createdb", false);
    server.set(ROLE, "spec", "inherit", true);
    server.settle().await;
    let wanted = server.wanted();
    assert_eq!(wanted.roles[0].denied, [DeniedAttribute::Createdb, DeniedAttribute::Noinherit]);
    assert_eq!(wanted.generations[&wanted.roles[0].mark.uid], 3);

    server.report(&json!({"differences": "the role has CREATEDB"}));
    server.reconcile().await;
    assert_eq!(server.ready(ROLE).0, "Applied");
    assert!(server.get(ROLE).unwrap()["status"].to_string().contains("RightsDiffer"));
}

#[tokio::test]
async fn a_refused_resource_reaches_the_leader_only_to_take_rights_away() {
    let server = shop();
    server.settle().await;
    server.set(ROLE, "spec", "login", false);
    server.set(ROLE, "spec", "adminOf", json!(["postgres"]));
    server.set(DATABASE, "spec", "schemas", json!([{"name": "pg_temp"}]));
    server.reconcile().await;
    assert!(server.ready(ROLE).1.starts_with("spec.adminOf"), "{:?}", server.ready(ROLE));
    let wanted = server.wanted();
    assert_eq!((wanted.roles.len(), wanted.databases.len()), (0, 0));
    assert!(!wanted.refused_roles[0].login && wanted.refused_roles[0].password.is_none());
    assert_eq!(wanted.refused_databases[0].name, "orders");
    let report =
        json!([{"uid": wanted.refused_roles[0].mark.uid, "digest": "", "differences": "it still logs in"}]);
    server.set("postgresclusters/pg", "status", "databases", report);
    server.reconcile().await;
    assert!(server.ready(ROLE).1.ends_with("it still logs in"), "{:?}", server.ready(ROLE));
}

#[tokio::test]
async fn a_team_names_groups_and_administers_none() {
    let (server, key) = (shop(), "postgresroles/login");
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["team"]));
    let spec = json!({"cluster": {"name": "pg", "namespace": "shop"}, "memberOf": ["own"], "inherit": false});
    server.put(key, json!({"metadata": {"namespace": "team"}, "spec": spec}));
    server.settle().await;
    assert_eq!(server.ready(key).0, "Applied");

    for role in [key, ROLE] {
        server.set(role, "spec", "adminOf", json!(["staff"]));
    }
    server.settle().await;
    assert!(server.ready(key).1.starts_with("spec.adminOf"), "{:?}", server.ready(key));
    let [admin] = &server.wanted().roles[..] else { panic!("the team's role is passed on") };
    assert!(admin.member_of == ["staff"] && admin.admin_of == ["staff"]);
}
