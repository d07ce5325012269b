//! Tests the attributes, locales and parameters of roles and databases.

use super::*;

#[tokio::test]
async fn a_field_reaches_the_leader() {
    let (role, database) = ("postgresroles/orders", "postgresdatabases/orders");
    for (key, field, value) in [
        (role, "createdb", json!(true)),
        (role, "replication", json!(true)),
        (role, "connectionLimit", json!(0)),
        (role, "parameters", json!({"work_mem": "1MB"})),
        (database, "encoding", json!("LATIN1")),
        (database, "locale", json!("C")),
        (database, "parameters", json!({"work_mem": "1MB"})),
        (database, "extensions", json!([{"name": "hstore", "version": "1.7"}])),
    ] {
        let server = shop();
        let requests = || {
            let list = serde_json::to_value(server.wanted()).unwrap();
            list[if key == role { "roles" } else { "databases" }].clone()
        };
        server.settle().await;
        assert_eq!(server.ready(key).0, "Applied");
        server.set(key, "spec", field, value.clone());
        server.settle().await;
        assert_eq!(server.ready(key).0, "Applied");
        assert_eq!(requests()[0][field], value);
    }
}

#[tokio::test]
async fn a_role_of_another_namespace_may_not_create_databases() {
    let (server, key) = (shop(), "postgresroles/maker");
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["team"]));
    let spec =
        json!({"cluster": {"name": "pg", "namespace": "shop"}, "name": "2nd.Maker@team", "createdb": true});
    server.put(key, json!({"metadata": {"namespace": "team"}, "spec": spec}));
    server.settle().await;
    let (reason, message) = server.ready(key);
    assert!(reason == "Refused" && message.starts_with("spec.createdb"), "{reason}: {message}");
    assert_eq!(server.wanted().roles.len(), 1);
    server.set(key, "spec", "createdb", false);
    server.settle().await;
    assert_eq!(server.ready(key).0, "Applied");
}

#[tokio::test]
async fn a_role_with_replication_needs_the_clusters_namespace_and_bypasses_the_proxy() {
    let (server, key) = (shop(), "postgresroles/feed");
    let proxied = crate::common::accepted("  proxy: {default: true}");
    let app = operator::build::secrets::app(&proxied, None, "password", "CA", None);
    server.put("secrets/pg-app", serde_json::to_value(app).unwrap());
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["team"]));
    let spec = json!({"cluster": {"name": "pg", "namespace": "shop"}, "replication": true});
    server.put(key, json!({"metadata": {"namespace": "team"}, "spec": spec}));
    server.settle().await;
    let (reason, message) = server.ready(key);
    assert!(reason == "Refused" && message.starts_with("spec.replication"), "{reason}: {message}");
    assert_eq!(server.secret("orders-login", "host"), "pg-pgproxy.shop.svc");
    server.set("postgresroles/orders", "spec", "replication", true);
    server.settle().await;
    assert_eq!(server.secret("orders-login", "host"), "pg-pgwrite.shop.svc");
}
