//! Tests namespaces that share a cluster. The cluster is in `shop`, and allows `team-a` and `team-b`.

use api::databases::{Applied, FORMAT};

use super::*;
use crate::released::samples::{assert_kept, read, samples, text};

pub(super) fn shared() -> InMemoryApiServer {
    let server = shop();
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["team-a", "team-b"]));
    server
}

impl InMemoryApiServer {
    /// Adds a resource that is younger than all others.
    pub(super) fn add(&self, namespace: &str, key: &str, mut spec: Value) {
        spec["cluster"] = json!({"name": "pg", "namespace": "shop"});
        let second = self.0.lock().unwrap().0.len().try_into().unwrap();
        let created = jiff::Timestamp::from_second(second).unwrap().to_string();
        self.put(
            key,
            json!({"metadata": {"namespace": namespace, "creationTimestamp": created}, "spec": spec}),
        );
    }

    fn rotate(&self, key: &str) {
        self.set(key, "metadata", "annotations", json!({"matriarch.dev/rotate-password": "now"}));
    }

    /// Answers requests with this method and this part of a path with an error.
    pub(super) fn refuse(&self, method: &'static str, path: &'static str, code: u16) {
        self.1.lock().unwrap().push(Refusal { method, path, code, count: 0 });
    }

    fn warning(&self, key: &str) -> Option<String> {
        let conditions = self.get(key).unwrap()["status"]["conditions"].as_array().unwrap().clone();
        let found = conditions.into_iter().find(|condition| condition["type"] == "RoleOfOtherNamespace")?;
        Some(found["message"].as_str().unwrap().to_owned())
    }
}

#[tokio::test]
async fn the_leader_decides_between_namespaces_and_the_operator_within_one() {
    let server = shared();
    for (namespace, name) in [("team-b", "b"), ("team-a", "a"), ("team-a", "twice")] {
        server.add(namespace, &format!("postgresroles/{name}"), json!({"name": "reports"}));
    }
    server.add("team-a", "postgresroles/cards", json!({}));
    let grants = json!([{"role": "reports", "access": "read"}, {"role": "audit", "access": "read", "namespace": "team-b"}]);
    server.add("team-a", "postgresdatabases/cards", json!({"owner": "cards", "grants": grants}));
    server.add("team-a", "postgresdatabases/gift", json!({"owner": "reports", "ownerNamespace": "team-b"}));
    server.reconcile().await;
    let asking = || {
        let roles = server.wanted().roles.into_iter().filter(|role| role.name == "reports");
        roles
            .map(|role| (role.mark.uid.replace("uid of postgresroles/", ""), role.mark.assigned))
            .collect::<Vec<_>>()
    };
    assert_eq!(asking(), [("b".to_owned(), false), ("a".to_owned(), false)]);
    assert!(server.ready("postgresroles/twice").1.contains("team-a/a requests"));
    assert!(server.ready("postgresdatabases/gift").1.starts_with("spec.ownerNamespace"));
    let wanted = server.wanted();
    assert_eq!(wanted.format, FORMAT);
    assert_eq!(wanted.namespaces.unwrap().of_resources["uid of postgresroles/twice"], "team-a");
    let cards = wanted.databases.iter().find(|database| database.name == "cards").unwrap();
    assert_eq!(Vec::from_iter(&cards.mark.own_roles), ["cards", "reports"]);
    assert_eq!(cards.grants[1].namespace.as_deref(), Some("team-b"));
    server.report(&json!({"unexpectedRole": "name its namespace"}));
    server.reconcile().await;
    assert_eq!(server.warning("postgresdatabases/cards").unwrap(), "name its namespace");

    let assignments = json!([{"namespace": "team-a", "roles": ["reports"]}]);
    server.set("postgresclusters/pg", "spec", "databaseAssignments", assignments);
    server.reconcile().await;
    assert_eq!(asking(), [("a".to_owned(), true)]);
    assert!(server.ready("postgresroles/b").1.contains("to the namespace team-a"));
}

#[tokio::test]
async fn a_refused_role_gets_no_new_password() {
    let (server, key) = (shared(), "postgresroles/cards");
    let refuse = async || {
        for _ in 0..3 {
            server.reconcile().await;
            server.report(&json!({"error": "belongs to somebody else"}));
        }
        server.reconcile().await;
        assert_eq!(server.ready(key).0, "RefusedByPostgreSQL");
    };
    server.add("team-a", key, json!({}));
    refuse().await;
    assert_eq!(server.get("secrets/cards-login"), None);
    assert_eq!(server.get(key).unwrap()["status"]["secret"], Value::Null);
    server.settle().await;
    let password = server.secret("cards-login", "password");

    refuse().await;
    server.rotate(key);
    refuse().await;
    server.put("secrets/mine", json!({"data": {"password": STANDARD.encode("chosen")}}));
    server.set(key, "spec", "passwordSecret", json!({"name": "mine"}));
    refuse().await;
    assert_eq!(server.secret("cards-login", "password"), password);
    server.set(key, "spec", "passwordSecret", Value::Null);
    server.settle().await;
    assert_ne!(server.secret("cards-login", "password"), password, "the rotation was only put off");
    assert_eq!(server.ready(key).0, "Applied");
}

#[tokio::test]
async fn an_api_error_for_one_namespace_stops_no_other() {
    for (method, path, code) in [
        ("PATCH", "/team-a/secrets/", 403),
        ("PATCH", "/team-a/secrets/", 504),
        ("GET", "/team-a/secrets/", 403),
        ("PATCH", "/team-a/postgresroles/", 403),
        ("GET", "/team-a/postgresroles", 403),
        ("GET", "/team-a/postgresroles", 500),
    ] {
        let server = shared();
        for name in ["a1", "a2", "a3"] {
            server.add("team-a", &format!("postgresroles/{name}"), json!({"deletionPolicy": "Delete"}));
        }
        server.add("team-b", "postgresroles/b", json!({}));
        server.refuse(method, path, code);
        server.settle().await;
        let password = server.secret("b-login", "password");
        server.rotate("postgresroles/b");
        server.settle().await;
        assert_ne!(server.secret("b-login", "password"), password, "{method} {path}");
        assert_eq!(server.ready("postgresroles/b").0, "Applied");
        if path.contains("secrets") {
            let (reason, message) = server.ready("postgresroles/a3");
            assert!(reason == "ObjectRefused" && message.ends_with("exceeded quota"), "{reason}: {message}");
            server.1.lock().unwrap()[0].count = 0;
            server.reconcile().await;
            assert_eq!(
                server.1.lock().unwrap()[0].count,
                if code == 504 { 1 } else { 3 },
                "one timeout at most"
            );
        } else if method == "GET" {
            let event = server.get("events/last").unwrap();
            assert!(event["note"].as_str().unwrap().contains("team-a"), "{event}");
            let namespaces = server.wanted().namespaces.unwrap();
            assert!(namespaces.incomplete && namespaces.incomplete_in.iter().eq(["team-a"]));
        }
        server.1.lock().unwrap().clear();
        server.settle().await;
        assert_eq!(server.ready("postgresroles/a3").0, "Applied");
    }
}

#[tokio::test]
async fn one_namespace_cannot_fill_the_list() {
    let long = |number: usize| format!("r{number:062}");
    let grants: Vec<_> = (0..64).map(|number| json!({"role": long(number), "access": "write"})).collect();
    let extensions: Vec<_> =
        (0..64).map(|number| json!({"name": long(number), "schema": long(number)})).collect();
    let large = json!({"owner": "owner", "grants": grants, "extensions": extensions});
    for (plural, spec, count) in
        [("postgresroles", json!({"login": false}), 300), ("postgresdatabases", large, 80)]
    {
        let server = shared();
        server.add("team-a", "postgresroles/owner", json!({"login": false}));
        for number in 0..count {
            server.add("team-a", &format!("{plural}/a{number}"), spec.clone());
        }
        server.add("team-b", "postgresroles/b", json!({"login": false}));
        server.add("team-b", "postgresdatabases/b", json!({"owner": "b"}));
        server.reconcile().await;
        let wanted = server.wanted();
        assert!(wanted.roles.len() + wanted.databases.len() <= Applied::MOST);
        assert!(server.secret("pg-databases", "databases.json").len() < 1 << 20);
        for key in ["postgresroles/b", "postgresdatabases/b", "postgresdatabases/orders"] {
            assert_eq!(server.ready(key).0, "Waiting", "{key}");
        }
        assert!(server.ready(&format!("{plural}/a{}", count - 1)).1.contains("has used its share"));
    }
}

#[tokio::test]
async fn deleted_resources_of_a_namespace_that_is_not_allowed_are_forwarded_a_few_at_a_time() {
    let server = shared();
    let spec = json!({"deletionPolicy": "Delete"});
    server.add("stranger", "postgresroles/living", spec.clone());
    for number in 0..40 {
        let key = format!("postgresroles/s{number}");
        server.add("stranger", &key, spec.clone());
        server.set(&key, "metadata", "finalizers", json!(["matriarch.dev/drop"]));
        server.set(&key, "metadata", "deletionTimestamp", "2030-01-01T00:00:00Z");
    }
    let from = ["stranger".to_owned()].into();
    for _ in 0..8 {
        reconcile_resources(&server.context(), "shop", "pg", &from).await.unwrap();
        assert!(server.wanted().roles.iter().filter(|role| role.mark.drop).count() <= 16);
        server.report(&json!({}));
    }
    assert!((0..40).all(|number| server.finalizers(&format!("postgresroles/s{number}")) == json!([])));
    assert_eq!(server.finalizers("postgresroles/living"), Value::Null);
}

#[tokio::test]
async fn a_role_that_stays_keeps_its_secret() {
    let (server, key) = (shared(), "postgresroles/cards");
    server.add("team-a", key, json!({"deletionPolicy": "Delete"}));
    server.settle().await;
    server.set(key, "metadata", "deletionTimestamp", "2030-01-01T00:00:00Z");
    server.reconcile().await;
    server.report(&json!({"roleStays": true}));
    server.reconcile().await;
    assert_eq!(server.finalizers(key), json!([]));
    assert!(server.get("secrets/cards-login").is_some());
}

#[tokio::test]
async fn an_upgrade_keeps_the_requests_and_secrets_of_the_second_release() {
    let folder = samples("databases").into_iter().next().unwrap();
    let (list, reports) = (folder.join("databases.json"), folder.join("reports.json"));
    let released: WantedObjects = assert_kept(&list, &text(&list));
    let reports: Vec<Applied> = assert_kept(&reports, &text(&reports));
    let server = shared();
    server.set_agents(AgentRevision(1));
    server.0.lock().unwrap().0.retain(|key, _| !key.ends_with("/orders"));
    for object in read::<Vec<Value>>(&folder.join("objects.json")) {
        let (kind, name) = (object["kind"].as_str().unwrap(), object["metadata"]["name"].as_str().unwrap());
        server.0.lock().unwrap().0.insert(format!("{}s/{name}", kind.to_lowercase()), object);
    }
    let labels = json!({"matriarch.dev/databases": "pg"});
    let data = json!({"databases.json": STANDARD.encode(text(&list))});
    server.put("secrets/pg-databases", json!({"metadata": {"labels": labels}, "data": data}));
    server.set("postgresclusters/pg", "status", "databases", json!(reports));
    let secrets =
        || ["cards", "reports", "audit"].map(|role| server.get(&format!("secrets/{role}-login")).unwrap());
    let before = secrets();

    server.add("team-a", "postgresroles/new", json!({}));
    server.reconcile().await;
    assert_eq!(server.wanted(), released, "the cluster is held");
    assert!(server.ready("postgresroles/new").1.contains("AgentOutdated"));

    server.set_agents(AgentRevision::CURRENT);
    server.reconcile().await;
    let wanted = server.wanted();
    assert!(released.roles.iter().all(|role| wanted.roles.contains(role)));
    assert_eq!(wanted.namespaces.unwrap().of_resources[&released.databases[0].mark.uid], "team-a");
    assert_eq!(secrets(), before);
}
