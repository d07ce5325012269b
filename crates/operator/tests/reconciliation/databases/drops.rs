//! Tests that a role or database is dropped only while that is wanted, and nothing else claims it.

use super::tenants::shared;
use super::*;

const CLUSTER: &str = "postgresclusters/pg";
const OLD: [&str; 2] = ["postgresroles/old", "postgresdatabases/old"];
const NEW: [&str; 2] = ["postgresroles/new", "postgresdatabases/new"];
const NOW: &str = "2030-01-01T00:00:00Z";

impl InMemoryApiServer {
    fn declare(&self, namespace: &str, [role, database]: [&str; 2]) {
        self.add(namespace, role, json!({"name": "cards", "deletionPolicy": "Delete"}));
        self.add(namespace, database, json!({"name": "cards", "owner": "cards", "deletionPolicy": "Delete"}));
    }

    async fn delete_old(&self) {
        for key in OLD {
            self.set(key, "metadata", "deletionTimestamp", NOW);
        }
        reconcile_resources(&self.context(), "shop", "pg", &["team-a".to_owned()].into()).await.unwrap();
    }

    fn retain_old(&self) {
        for key in OLD {
            self.set(key, "spec", "deletionPolicy", "Retain");
        }
    }

    fn drops(&self) -> usize {
        let wanted = self.wanted();
        wanted.roles.iter().filter(|it| it.mark.drop).count()
            + wanted.databases.iter().filter(|it| it.mark.drop).count()
    }

    #[track_caller]
    fn assert_released(&self) {
        assert_eq!(self.drops(), 0);
        assert_eq!(OLD.map(|key| self.finalizers(key)), [json!([]), json!([])]);
    }
}

async fn declared() -> InMemoryApiServer {
    let server = shared();
    server.declare("team-a", OLD);
    server.settle().await;
    server
}

async fn with_waiting_drops() -> InMemoryApiServer {
    let server = declared().await;
    server.delete_old().await;
    server.report(&json!({"error": "in use"}));
    assert_eq!(server.drops(), 2);
    server
}

#[tokio::test]
async fn a_renamed_resource_keeps_its_object_in_either_order() {
    for server in [declared().await, with_waiting_drops().await] {
        server.declare("team-a", NEW);
        server.reconcile().await;
        server.delete_old().await;
        server.assert_released();
        assert_eq!(server.get("events/last").unwrap()["reason"], "NotDropped");
        server.settle().await;
        assert_eq!(NEW.map(|key| server.ready(key).0), ["Applied", "Applied"]);
    }
}

#[tokio::test]
async fn a_name_that_is_assigned_elsewhere_is_not_dropped() {
    let server = declared().await;
    let assignment = json!([{"namespace": "team-b", "roles": ["cards"], "databases": ["cards"]}]);
    server.set(CLUSTER, "spec", "databaseAssignments", assignment);
    server.delete_old().await;
    server.assert_released();
}

#[tokio::test]
async fn another_namespace_prevents_a_drop_only_if_it_can_take_over() {
    for (namespace, allowed, drops) in
        [("team-b", json!(["team-a", "team-b"]), 2), ("shop", json!(["team-a"]), 2), ("shop", json!([]), 0)]
    {
        let server = declared().await;
        server.set(CLUSTER, "spec", "databaseNamespaces", allowed);
        server.declare(namespace, NEW);
        server.delete_old().await;
        assert_eq!(server.drops(), drops, "{namespace}");
    }
}

#[tokio::test]
async fn a_pause_withdraws_drops_until_it_ends() {
    let server = with_waiting_drops().await;
    for (paused, drops) in [(true, 0), (false, 2)] {
        server.set(CLUSTER, "spec", "paused", paused);
        server.reconcile().await;
        assert_eq!(server.drops(), drops);
        assert_eq!(server.finalizers(OLD[1]), json!(["matriarch.dev/drop"]));
        assert!(server.wanted().roles.iter().any(|role| role.name == "orders"));
    }
}

#[tokio::test]
async fn retain_withdraws_a_drop_whatever_else_waits() {
    for (key, section, field, value) in [
        (CLUSTER, "spec", "paused", json!(true)),
        (CLUSTER, "metadata", "deletionTimestamp", json!(NOW)),
        (CLUSTER, "status", "pinned", Value::Null),
    ] {
        let server = with_waiting_drops().await;
        server.set(key, section, field, value);
        server.retain_old();
        server.reconcile().await;
        server.assert_released();
    }
}

#[tokio::test]
async fn a_resource_stays_until_its_drop_is_withdrawn() {
    let server = with_waiting_drops().await;
    server.refuse("PATCH", "/secrets/pg-databases", 403);
    server.retain_old();
    server.reconcile().await;
    assert_eq!(server.finalizers(OLD[1]), json!(["matriarch.dev/drop"]));
    assert!(server.ready(OLD[1]).1.contains("may still be dropped"));
    server.1.lock().unwrap().clear();
    server.reconcile().await;
    server.assert_released();
}

#[tokio::test]
async fn a_duplicate_within_one_namespace_is_promised_the_object() {
    let server = shared();
    server.declare("team-a", OLD);
    server.declare("team-a", NEW);
    server.reconcile().await;
    let message = server.ready(NEW[1]).1;
    assert!(message.contains("the other keeps"), "{message}");
}
