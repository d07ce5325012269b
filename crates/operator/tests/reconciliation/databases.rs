//! Tests how the operator reconciles PostgresRoles and PostgresDatabases, against an in-memory API server.
//! The operator writes login Secrets, conditions, and a list of roles and databases. The leader applies that
//! list in PostgreSQL.

mod drops;
mod edits;
mod independence;
mod neighbours;
mod options;
mod placeholders;
mod standby_site;
mod tenants;
mod usable;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use crate::{
    common::{MINIMAL, cluster},
    fake_api::{RequestLog, failure, fake_api},
};
use api::{AgentRevision, databases::WantedObjects};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kube::runtime::controller::Action;
use kubernetes::events::EventRecorder;
use operator::databases::{DatabasesContext, reconcile_resources};
use postgres::catalog::scram::Verifier;
use serde_json::{Value, json};

/// The operator has no rights in this namespace.
const CLOSED: &str = "closed";

/// Holds the objects by `<plural>/<name>`, and the number of writes. The second field has the requests to refuse.
#[derive(Clone, Default)]
struct InMemoryApiServer(Arc<Mutex<(BTreeMap<String, Value>, u32)>>, Arc<Mutex<Vec<Refusal>>>);

struct Refusal {
    method: &'static str,
    /// A part of the path.
    path: &'static str,
    code: u16,
    /// How many requests were refused.
    count: u32,
}

impl InMemoryApiServer {
    fn answer(&self, method: &str, path: &str, sent: &Value) -> Option<Value> {
        let mut state = self.0.lock().unwrap();
        let mut parts = path.split('/').skip_while(|part| *part != "namespaces").skip(1);
        let namespace = parts.next().unwrap();
        let plural = parts.next()?.to_owned();
        let Some(name) = parts.next().or((method == "POST").then_some("last")) else {
            let all = state.0.range(format!("{plural}/")..format!("{plural}0")).map(|it| it.1.clone());
            let items: Vec<_> = all.filter(|object| object["metadata"]["namespace"] == namespace).collect();
            return Some(json!({"kind": "List", "apiVersion": "v1", "metadata": {}, "items": items}));
        };
        let key = format!("{plural}/{name}");
        if method == "GET" {
            return state.0.get(&key).cloned();
        }
        state.1 += 1;
        let written = state.1;
        if method == "DELETE" {
            return state.0.remove(&key);
        }
        let mut object = state.0.get(&key).cloned().unwrap_or_else(|| json!({"metadata": {"uid": key}}));
        // A write replaces whole top-level fields, which is accurate enough for these tests. Only `metadata`
        // and the `data` of ConfigMaps are merged by key.
        for (field, value) in sent.as_object().unwrap() {
            match (field.as_str(), value) {
                ("metadata", Value::Object(metadata)) => {
                    metadata.iter().for_each(|(key, value)| object["metadata"][key] = value.clone());
                }
                ("data", Value::Object(data)) if plural == "configmaps" => {
                    let there = object["data"].as_object_mut().unwrap();
                    there.extend(data.clone());
                    there.retain(|_, value| !value.is_null());
                }
                _ => object[field] = value.clone(),
            }
        }
        object["metadata"]["resourceVersion"] = written.to_string().into();
        state.0.insert(key, object.clone());
        Some(object)
    }

    fn context(&self) -> DatabasesContext {
        self.logging_context().0
    }

    fn logging_context(&self) -> (DatabasesContext, RequestLog) {
        let server = self.clone();
        let (calls, requests) = fake_api(move |request| {
            let path = request.uri().path();
            let applies = |it: &&mut Refusal| request.method() == it.method && path.contains(it.path);
            if let Some(refusal) = server.1.lock().unwrap().iter_mut().find(applies) {
                refusal.count += 1;
                return failure(refusal.code, "Refused", "exceeded quota");
            }
            match server.answer(request.method().as_str(), path, request.body()) {
                _ if path.contains(&format!("/namespaces/{CLOSED}/")) => failure(403, "Forbidden", ""),
                Some(answer) => (200, answer),
                None => failure(404, "NotFound", ""),
            }
        });
        let events = EventRecorder::new(calls.clone(), "matriarch-operator", "test");
        (DatabasesContext::new(calls, events), requests)
    }

    fn put(&self, key: &str, mut object: Value) {
        let (_, name) = key.split_once('/').unwrap();
        object["metadata"]["name"] = name.into();
        if object["metadata"]["namespace"].is_null() {
            object["metadata"]["namespace"] = "shop".into();
        }
        object["metadata"]["uid"] = format!("uid of {key}").into();
        self.0.lock().unwrap().0.insert(key.to_owned(), object);
    }

    fn set(&self, key: &str, section: &str, field: &str, value: impl Into<Value>) {
        let mut object = self.get(key).unwrap();
        object[section][field] = value.into();
        self.put(key, object);
    }

    fn finalizers(&self, key: &str) -> Value {
        self.get(key).unwrap()["metadata"]["finalizers"].clone()
    }

    /// Reconciles the cluster `pg`. A fresh context will do, because no result depends on its state.
    async fn reconcile(&self) -> Option<Action> {
        reconcile_resources(&self.context(), "shop", "pg", &BTreeSet::new()).await.unwrap()
    }

    /// Reconciles with a leader that accepts everything, for as many rounds as a new password needs.
    async fn settle(&self) {
        for _ in 0..3 {
            self.reconcile().await;
            self.report(&json!({}));
        }
        self.reconcile().await;
    }

    fn set_agents(&self, oldest: AgentRevision) {
        let pinned = json!({"version": 17, "agentImage": "agent", "oldestAgent": oldest});
        self.set("postgresclusters/pg", "status", "pinned", pinned);
    }

    fn get(&self, key: &str) -> Option<Value> {
        self.0.lock().unwrap().0.get(key).cloned()
    }

    fn writes(&self) -> u32 {
        self.0.lock().unwrap().1
    }

    fn secret(&self, name: &str, key: &str) -> String {
        let secret = self.get(&format!("secrets/{name}")).unwrap();
        let value = STANDARD.decode(secret["data"][key].as_str().unwrap());
        String::from_utf8(value.unwrap()).unwrap()
    }

    fn wanted(&self) -> WantedObjects {
        serde_json::from_str(&self.secret("pg-databases", "databases.json")).unwrap()
    }

    /// Reason and message of the condition `Ready`.
    fn ready(&self, key: &str) -> (String, String) {
        let object = self.get(key).unwrap();
        let all = object["status"]["conditions"].as_array().unwrap();
        let ready = all.iter().find(|condition| condition["type"] == "Ready").unwrap();
        (ready["reason"].as_str().unwrap().to_owned(), ready["message"].as_str().unwrap().to_owned())
    }

    /// Simulates the leader: writes a report into the cluster's status for every role and database that the
    /// operator has listed. The fields of `more`, such as an error, are added to each report.
    fn report(&self, more: &Value) {
        let wanted = self.wanted();
        let marks = wanted.roles.iter().map(|role| &role.mark);
        let marks = marks.chain(wanted.databases.iter().map(|database| &database.mark));
        let report = marks.map(|mark| {
            let mut applied = more.clone();
            (applied["uid"], applied["digest"]) = (mark.uid.clone().into(), mark.digest.clone().into());
            applied
        });
        self.set("postgresclusters/pg", "status", "databases", report.collect::<Value>());
    }
}

fn shop() -> InMemoryApiServer {
    let server = InMemoryApiServer::default();
    server.put("postgresclusters/pg", serde_json::to_value(cluster(MINIMAL)).unwrap());
    server.set_agents(AgentRevision::CURRENT);
    server.put("configmaps/pg-settings", json!({"data": {"settings.json": "{}"}}));
    let app = json!({"host": STANDARD.encode("pg-pgwrite.shop.svc"), "ca.crt": STANDARD.encode("authority")});
    server.put("secrets/pg-app", json!({"data": app}));
    server.put("postgresroles/orders", json!({"spec": {"cluster": {"name": "pg"}}}));
    let database = json!({"cluster": {"name": "pg"}, "owner": "orders"});
    server.put("postgresdatabases/orders", json!({"spec": database}));
    server
}

#[tokio::test]
async fn a_role_gets_a_secret_and_the_leader_only_a_verifier() {
    let server = shop();
    server.reconcile().await.unwrap();
    server.report(&json!({}));
    server.reconcile().await;
    let password = server.secret("orders-login", "password");
    let uri = format!("postgresql://orders:{password}@pg-pgwrite.shop.svc:5432/orders?sslmode=require");
    assert_eq!(server.secret("orders-login", "uri"), uri);
    let wanted = server.wanted();
    let verifier = &wanted.roles[0].password.as_ref().unwrap().verifier;
    assert_eq!(Verifier::parse(verifier).unwrap().accepts(&password), Some(true));
    assert!(!server.secret("pg-databases", "databases.json").contains(&password));
    let data = server.get("configmaps/pg-settings").unwrap()["data"].clone();
    assert!(data["databases.json"].is_string() && data["settings.json"] == "{}", "{data}");
    assert_eq!(server.ready("postgresroles/orders").0, "Waiting");

    server.report(&json!({}));
    server.reconcile().await;
    let (reason, message) = server.ready("postgresroles/orders");
    assert_eq!((reason.as_str(), message.contains("orders-login")), ("Applied", true), "{message}");
    assert_eq!(server.ready("postgresdatabases/orders").0, "Applied");
    // Remove the leader's report, as a change of leader would. The conditions must keep the reason `Applied`.
    let mut cluster = server.get("postgresclusters/pg").unwrap();
    cluster["status"]["databases"] = json!([]);
    server.put("postgresclusters/pg", cluster);
    let writes = server.writes();
    server.reconcile().await;
    assert_eq!(server.writes(), writes, "nothing is written at rest");
    assert_eq!(server.wanted(), wanted);

    server.set("postgresroles/orders", "metadata", "generation", 2);
    server.reconcile().await;
    assert_eq!(server.get("postgresroles/orders").unwrap()["status"]["observedGeneration"], 2);

    server.report(&json!({"error": "no room", "otherPassword": false}));
    server.reconcile().await;
    assert_eq!(
        server.ready("postgresdatabases/orders"),
        ("RefusedByPostgreSQL".to_owned(), "no room".to_owned())
    );
}

#[tokio::test]
async fn a_password_of_the_users_own_is_passed_on_and_followed() {
    let server = shop();
    let role =
        json!({"spec": {"cluster": {"name": "pg"}, "passwordSecret": {"name": "mine", "key": "password"}}});
    server.put("postgresroles/orders", role);
    server.reconcile().await;
    let (reason, message) = server.ready("postgresroles/orders");
    assert!(reason == "PasswordMissing" && message.contains("no Secret mine"), "{reason}: {message}");
    for password in ["first", "second"] {
        server.put("secrets/mine", json!({"data": {"password": STANDARD.encode(password)}}));
        server.settle().await;
        assert_eq!(server.secret("orders-login", "password"), password);
        let asked = server.wanted().roles[0].password.clone().unwrap();
        let accepts = Verifier::parse(&asked.verifier).unwrap().accepts(password);
        assert!(accepts == Some(true) && !asked.generated);
    }
}

#[tokio::test]
async fn invalid_resources_are_refused_with_advice() {
    let server = shop();
    let of = |name: &str| json!({"metadata": {"creationTimestamp": "2030-01-01T00:00:00Z"}, "spec": {"cluster": {"name": "pg"}, "name": name}});
    server.put("postgresroles/a", of("m_0a"));
    server.put("postgresroles/b", of("app"));
    server.put("postgresroles/c", of("orders"));
    server.put("postgresroles/d", of("fine"));
    server.put("secrets/d-login", json!({"data": {"password": STANDARD.encode("of another owner")}}));
    let mut lost = of("lost");
    lost["spec"]["cluster"]["name"] = "gp".into();
    server.put("postgresroles/e", lost);
    server.reconcile().await;
    let next = reconcile_resources(&server.context(), "shop", "gp", &BTreeSet::new()).await.unwrap();
    assert!(next.is_some(), "the cluster may be created later");
    for (role, reason, expected) in [
        ("a", "Refused", "reserved"),
        ("b", "Refused", "pg-app"),
        ("c", "Refused", "orders requests"),
        ("d", "NameTaken", "d-login"),
        ("e", "ClusterNotFound", "no PostgresCluster gp"),
    ] {
        let (is, message) = server.ready(&format!("postgresroles/{role}"));
        assert!(is == reason && message.contains(expected), "{role}: {is}: {message}");
    }
    assert_eq!(server.wanted().roles.len(), 1, "only the valid role is forwarded");
    assert_eq!(server.secret("d-login", "password"), "of another owner");
}

#[tokio::test]
async fn the_finalizer_stays_until_the_leader_has_dropped_the_role() {
    let server = shop();
    let key = "postgresroles/orders";
    server.set(key, "spec", "deletionPolicy", "Delete");
    server.settle().await;
    let mut role = server.get(key).unwrap();
    assert_eq!(role["metadata"]["finalizers"], json!(["matriarch.dev/drop"]));
    assert_eq!(server.finalizers("postgresdatabases/orders"), Value::Null);
    server.report(&json!({}));

    role["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
    server.put(key, role.clone());
    server.reconcile().await;
    assert!(server.wanted().roles[0].mark.drop && !server.wanted().databases[0].mark.drop);
    server.report(&json!({"error": "some objects depend on it"}));
    server.reconcile().await;
    assert_eq!(server.finalizers(key), json!(["matriarch.dev/drop"]));
    assert!(server.ready(key).1.contains("some objects depend on it"));
    server.report(&json!({}));
    server.reconcile().await;
    assert_eq!(server.finalizers(key), json!([]));
    assert_eq!(server.get("secrets/orders-login"), None);

    role["spec"]["deletionPolicy"] = "Retain".into();
    server.put(key, role);
    server.reconcile().await;
    assert_eq!(server.finalizers(key), json!([]));
    assert!(server.wanted().roles.is_empty());
}

#[tokio::test]
async fn another_namespace_must_be_allowed_and_can_use_only_its_own_roles() {
    let server = shop();
    let of = |namespace: &str, mut spec: Value| {
        spec["cluster"] = json!({"name": "pg", "namespace": "shop"});
        json!({"metadata": {"namespace": namespace}, "spec": spec})
    };
    server.put("postgresroles/web", of("web", json!({})));
    server.put("postgresroles/up", of("web", json!({"memberOf": ["pg_read_all_data"]})));
    server.put("postgresdatabases/web", of("web", json!({"owner": "web"})));
    server.put("postgresdatabases/theirs", of("web", json!({"owner": "orders"})));
    let from = ["web".to_owned()].into();
    reconcile_resources(&server.context(), "shop", "pg", &from).await.unwrap();
    assert_eq!(server.ready("postgresroles/web").0, "NamespaceNotAllowed");
    assert_eq!(server.ready("postgresdatabases/web").0, "NamespaceNotAllowed");
    assert_eq!(server.wanted().roles.len(), 1);

    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["web"]));
    server.reconcile().await;
    let wanted = server.wanted();
    let role = wanted.roles.iter().find(|role| role.name == "web").unwrap();
    let database = wanted.databases.iter().find(|database| database.name == "web").unwrap();
    assert!(!role.mark.adopt && !database.mark.adopt);
    assert_eq!(database.owner_uid.as_deref(), Some("uid of postgresroles/web"));
    for (key, field) in [("postgresroles/up", "spec.memberOf"), ("postgresdatabases/theirs", "spec.owner")] {
        let (reason, message) = server.ready(key);
        assert!(reason == "Refused" && message.starts_with(field), "{key}: {reason}: {message}");
        let is_stalled = server.get(key).unwrap()["status"].to_string().contains("Stalled");
        assert_eq!(is_stalled, field != "spec.owner", "only the owner may still arrive");
    }
    assert_eq!((wanted.roles.len(), wanted.databases.len()), (2, 2));
}

#[tokio::test]
async fn another_value_of_the_annotation_makes_another_password_once() {
    let server = shop();
    let mut passwords = BTreeSet::new();
    for (value, count) in [(None, 1), (Some("a"), 2), (Some("a"), 2), (Some("b"), 3)] {
        let mut role = server.get("postgresroles/orders").unwrap();
        if let Some(value) = value {
            role["metadata"]["annotations"] = json!({"matriarch.dev/rotate-password": value});
        }
        server.put("postgresroles/orders", role);
        server.settle().await;
        passwords.insert(server.secret("orders-login", "password"));
        assert_eq!(passwords.len(), count, "{value:?}");
    }
    let verifier = server.wanted().roles[0].password.clone().unwrap().verifier;
    let password = server.secret("orders-login", "password");
    assert_eq!(Verifier::parse(&verifier).unwrap().accepts(&password), Some(true));
}

#[tokio::test]
async fn an_empty_list_follows_the_deletion_of_the_last_resource() {
    let server = shop();
    server.settle().await;
    for key in ["postgresroles/orders", "postgresdatabases/orders"] {
        server.0.lock().unwrap().0.remove(key);
    }
    assert!(server.reconcile().await.is_none());
    let namespaces = server.wanted().namespaces.unwrap();
    assert!(server.wanted().roles.is_empty() && namespaces.of_resources.is_empty() && !namespaces.incomplete);
    assert!(server.get("configmaps/pg-settings").unwrap()["data"]["databases.json"].is_string());
    assert!(server.get("secrets/orders-login").is_some(), "the role is in PostgreSQL still");
}

#[tokio::test]
async fn the_list_keeps_the_roles_of_an_unreadable_namespace_only_while_it_is_allowed() {
    let server = shop();
    let (key, uid) = ("postgresroles/former", "uid of postgresroles/former");
    let spec = json!({"cluster": {"name": "pg", "namespace": "shop"}});
    server.put(key, json!({"metadata": {"namespace": "team"}, "spec": spec}));
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["team"]));
    server.reconcile().await;
    let is_named = || server.wanted().namespaces.unwrap().of_resources.contains_key(uid);
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!([]));
    server.reconcile().await;
    assert!(is_named(), "no watch has reported the namespace");
    server.0.lock().unwrap().0.remove(key);
    server.refuse("GET", "/namespaces/team/", 403);
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!(["team"]));
    server.reconcile().await;
    assert!(is_named(), "the namespace cannot be read");
    server.set("postgresclusters/pg", "spec", "databaseNamespaces", json!([]));
    server.reconcile().await;
    assert!(!is_named());
}

#[tokio::test]
async fn finalizers_follow_the_deletion_policy_while_the_cluster_is_paused() {
    let server = shop();
    server.set("postgresclusters/pg", "spec", "paused", true);
    let key = "postgresroles/orders";
    server.set(key, "spec", "deletionPolicy", "Delete");
    server.reconcile().await;
    let mut role = server.get(key).unwrap();
    assert_eq!(role["metadata"]["finalizers"], json!(["matriarch.dev/drop"]));

    role["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
    server.put(key, role.clone());
    server.reconcile().await;
    assert_eq!(server.finalizers(key), json!(["matriarch.dev/drop"]));
    role["spec"]["deletionPolicy"] = "Retain".into();
    server.put(key, role);
    server.reconcile().await;
    assert_eq!(server.finalizers(key), json!([]));
    assert_eq!(server.get("secrets/pg-databases"), None, "nothing is passed on");
}

#[tokio::test]
async fn a_role_that_was_not_passed_on_for_a_while_comes_back_with_the_same_verifier() {
    let server = shop();
    server.settle().await;
    let before = server.wanted().roles;
    let key = "postgresroles/orders";
    let mut role = server.get(key).unwrap();
    role["spec"]["memberOf"] = json!(["postgres"]);
    server.put(key, role.clone());
    server.reconcile().await;
    assert_eq!((server.ready(key).0.as_str(), server.wanted().roles.len()), ("Refused", 0));
    role["spec"]["memberOf"] = json!([]);
    server.put(key, role);
    server.reconcile().await;
    assert_eq!(server.wanted().roles, before);

    // Delete the Secret that lists roles and databases, as happens when the cluster is deleted and recreated.
    server.0.lock().unwrap().0.remove("secrets/pg-databases");
    server.reconcile().await;
    assert_eq!(server.wanted().roles, before);
}

#[tokio::test]
async fn a_role_waits_while_its_cluster_is_held() {
    let (server, key) = (shop(), "postgresroles/new");
    server.settle().await;
    let before = server.wanted();
    server.set_agents(AgentRevision(4));
    server.put(key, json!({"spec": {"cluster": {"name": "pg"}}}));
    server.reconcile().await;
    assert_eq!(server.ready(key).0, "AgentTooOld");
    assert_eq!((server.wanted(), server.get("secrets/new-login")), (before, None));

    server.set_agents(AgentRevision::PREVIOUS);
    server.settle().await;
    assert_eq!(server.ready(key).0, "Applied");
}
