//! PostgresRoles and PostgresDatabases become Secrets, the list for the leader, and conditions. The API
//! server is in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use crate::common::{MINIMAL, cluster};
use api::databases::WantedObjects;
use http::{Request, Response};
use kube::{Client, client::Body, runtime::controller::Action};
use kubernetes::Calls;
use operator::databases::{DatabasesContext, reconcile_resources};
use postgres::scram::Verifier;
use serde_json::{Value, json};

/// A namespace that the operator has no rights in.
const CLOSED: &str = "closed";

/// Objects by `<plural>/<name>`, and how many were written.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<(BTreeMap<String, Value>, u32)>>);

impl Server {
    fn answer(&self, method: &str, path: &str, sent: &Value) -> Option<Value> {
        let mut state = self.0.lock().unwrap();
        let mut parts = path.split('/').skip_while(|part| *part != "namespaces").skip(1);
        let namespace = parts.next().unwrap();
        let plural = parts.next()?.to_owned();
        let Some(name) = parts.next() else {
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
        // Each writer here replaces entire maps, except for the merge patch of the settings.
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
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move {
                let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
                let body = request.into_body().collect_bytes().await.unwrap();
                let sent = serde_json::from_slice(&body).unwrap_or_default();
                let missing = json!({"kind": "Status", "status": "Failure", "message": "", "reason": "NotFound", "code": 404});
                let denied = json!({"kind": "Status", "status": "Failure", "message": "", "reason": "Forbidden", "code": 403});
                let (code, answer) = match server.answer(&method, &path, &sent) {
                    _ if path.contains(&format!("/namespaces/{CLOSED}/")) => (403, denied),
                    Some(answer) => (200, answer),
                    None => (404, missing),
                };
                let body = Body::from(answer.to_string().into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
            }
        });
        let calls = Calls::new(Client::new(service, "shop"), Duration::from_secs(1));
        DatabasesContext::new(calls, "registry.test/matriarch:1".to_owned())
    }

    /// Stores an object as a user would.
    fn put(&self, key: &str, mut object: Value) {
        let (plural, name) = key.split_once('/').unwrap();
        object["metadata"]["name"] = name.into();
        if object["metadata"]["namespace"].is_null() {
            object["metadata"]["namespace"] = "shop".into();
        }
        object["metadata"]["uid"] = format!("uid of {key}").into();
        assert!(!plural.is_empty());
        self.0.lock().unwrap().0.insert(key.to_owned(), object);
    }

    fn get(&self, key: &str) -> Option<Value> {
        self.0.lock().unwrap().0.get(key).cloned()
    }

    fn writes(&self) -> u32 {
        self.0.lock().unwrap().1
    }

    /// An entry of a Secret.
    fn secret(&self, name: &str, key: &str) -> String {
        use base64::Engine as _;
        let secret = self.get(&format!("secrets/{name}")).unwrap();
        let value = base64::engine::general_purpose::STANDARD.decode(secret["data"][key].as_str().unwrap());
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

    /// Simulates a leader that reports `more` for every wanted role and database.
    fn report(&self, more: &Value) {
        let wanted = self.wanted();
        let marks = wanted.roles.iter().map(|role| &role.mark);
        let marks = marks.chain(wanted.databases.iter().map(|database| &database.mark));
        let mut cluster = self.get("postgresclusters/pg").unwrap();
        let report = marks.map(|mark| {
            let mut applied = more.clone();
            (applied["uid"], applied["digest"]) = (mark.uid.clone().into(), mark.digest.clone().into());
            applied
        });
        cluster["status"]["databases"] = report.collect();
        self.put("postgresclusters/pg", cluster);
    }
}

async fn look(
    context: &DatabasesContext,
    cluster: &str,
) -> Result<Option<Action>, operator::databases::Error> {
    reconcile_resources(context, "shop", cluster, &BTreeSet::new()).await
}

fn base64(text: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// A cluster with its application's Secret, a role and a database.
fn shop() -> Server {
    let server = Server::default();
    server.put("postgresclusters/pg", serde_json::to_value(cluster(MINIMAL)).unwrap());
    server.put("configmaps/pg-settings", json!({"data": {"settings.json": "{}"}}));
    let app = json!({"host": base64("pg-pgwrite.shop.svc"), "ca.crt": base64("authority")});
    server.put("secrets/pg-app", json!({"data": app}));
    server.put("postgresroles/orders", json!({"spec": {"cluster": {"name": "pg"}}}));
    let database = json!({"cluster": {"name": "pg"}, "owner": "orders"});
    server.put("postgresdatabases/orders", json!({"spec": database}));
    server
}

#[tokio::test]
async fn a_role_gets_a_secret_and_the_leader_only_a_verifier() {
    let server = shop();
    let context = server.context();
    look(&context, "pg").await.unwrap().unwrap();
    let password = server.secret("orders-login", "password");
    let uri = format!("postgresql://orders:{password}@pg-pgwrite.shop.svc:5432/orders?sslmode=require");
    assert_eq!(server.secret("orders-login", "uri"), uri);
    let wanted = server.wanted();
    let verifier = &wanted.roles[0].password.as_ref().unwrap().verifier;
    assert_eq!(Verifier::parse(verifier).unwrap().accepts(&password), Some(true));
    assert!(!server.secret("pg-databases", "databases.json").contains(&password));
    let told = server.get("configmaps/pg-settings").unwrap()["data"].clone();
    assert!(told["databases.json"].is_string() && told["settings.json"] == "{}", "{told}");
    assert_eq!(server.ready("postgresroles/orders").0, "Waiting");

    // The leader reports success. A new leader that has not reported yet does not change the conditions.
    server.report(&json!({}));
    look(&context, "pg").await.unwrap();
    let (reason, message) = server.ready("postgresroles/orders");
    assert_eq!((reason.as_str(), message.contains("orders-login")), ("Applied", true), "{message}");
    assert_eq!(server.ready("postgresdatabases/orders").0, "Applied");
    let mut cluster = server.get("postgresclusters/pg").unwrap();
    cluster["status"] = json!({});
    server.put("postgresclusters/pg", cluster);
    let writes = server.writes();
    look(&context, "pg").await.unwrap();
    assert_eq!(server.writes(), writes, "nothing is written at rest");
    assert_eq!(server.wanted(), wanted);

    server.report(&json!({"error": "no room", "otherPassword": false}));
    look(&context, "pg").await.unwrap();
    assert_eq!(
        server.ready("postgresdatabases/orders"),
        ("RefusedByPostgreSQL".to_owned(), "no room".to_owned())
    );
}

#[tokio::test]
async fn a_password_of_the_users_own_is_passed_on_and_followed() {
    let server = shop();
    let context = server.context();
    let role =
        json!({"spec": {"cluster": {"name": "pg"}, "passwordSecret": {"name": "mine", "key": "password"}}});
    server.put("postgresroles/orders", role);
    look(&context, "pg").await.unwrap();
    let (reason, message) = server.ready("postgresroles/orders");
    assert!(reason == "PasswordMissing" && message.contains("no Secret mine"), "{reason}: {message}");
    for password in ["first", "second"] {
        server.put("secrets/mine", json!({"data": {"password": base64(password)}}));
        look(&context, "pg").await.unwrap();
        assert_eq!(server.secret("orders-login", "password"), password);
        let asked = server.wanted().roles[0].password.clone().unwrap();
        let accepts = Verifier::parse(&asked.verifier).unwrap().accepts(password);
        assert!(accepts == Some(true) && !asked.generated);
    }
}

#[tokio::test]
async fn what_cannot_be_is_refused_with_what_to_do() {
    let server = shop();
    let of = |name: &str| json!({"metadata": {"creationTimestamp": "2030-01-01T00:00:00Z"}, "spec": {"cluster": {"name": "pg"}, "name": name}});
    server.put("postgresroles/a", of("m_0a"));
    server.put("postgresroles/b", of("app"));
    server.put("postgresroles/c", of("orders"));
    server.put("postgresroles/d", of("fine"));
    server.put("secrets/d-login", json!({"data": {"password": base64("of another owner")}}));
    let mut lost = of("lost");
    lost["spec"]["cluster"]["name"] = "gp".into();
    server.put("postgresroles/e", lost);
    let context = server.context();
    look(&context, "pg").await.unwrap();
    assert!(look(&context, "gp").await.unwrap().is_some(), "it may be made later");
    for (role, reason, told) in [
        ("a", "Refused", "reserved"),
        ("b", "Refused", "pg-app"),
        ("c", "Refused", "orders requests"),
        ("d", "NameTaken", "d-login"),
        ("e", "ClusterNotFound", "no PostgresCluster gp"),
    ] {
        let (is, message) = server.ready(&format!("postgresroles/{role}"));
        assert!(is == reason && message.contains(told), "{role}: {is}: {message}");
    }
    assert_eq!(server.wanted().roles.len(), 1, "only what may be is passed on");
    assert_eq!(server.secret("d-login", "password"), "of another owner");
}

#[tokio::test]
async fn a_resource_goes_once_the_leader_has_dropped_what_it_made() {
    let server = shop();
    let context = server.context();
    let key = "postgresroles/orders";
    let mut role = server.get(key).unwrap();
    role["spec"]["deletionPolicy"] = "Delete".into();
    server.put(key, role);
    look(&context, "pg").await.unwrap();
    let mut role = server.get(key).unwrap();
    assert_eq!(role["metadata"]["finalizers"], json!(["matriarch.dev/drop"]));
    assert_eq!(server.get("postgresdatabases/orders").unwrap()["metadata"]["finalizers"], Value::Null);
    server.report(&json!({}));

    role["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
    server.put(key, role.clone());
    look(&context, "pg").await.unwrap();
    assert!(server.wanted().roles[0].mark.drop && !server.wanted().databases[0].mark.drop);
    server.report(&json!({"error": "some objects depend on it"}));
    look(&context, "pg").await.unwrap();
    assert_eq!(server.get(key).unwrap()["metadata"]["finalizers"], json!(["matriarch.dev/drop"]));
    assert_eq!(server.ready(key).1, "some objects depend on it");
    server.report(&json!({}));
    look(&context, "pg").await.unwrap();
    assert_eq!(server.get(key).unwrap()["metadata"]["finalizers"], json!([]));
    assert_eq!(server.get("secrets/orders-login"), None);

    // If the policy changes to `Retain`, the finalizer is removed and no drop is requested.
    role["spec"]["deletionPolicy"] = "Retain".into();
    server.put(key, role);
    look(&context, "pg").await.unwrap();
    assert_eq!(server.get(key).unwrap()["metadata"]["finalizers"], json!([]));
    assert!(server.wanted().roles.is_empty());
}

#[tokio::test]
async fn another_namespace_needs_leave_and_gets_only_what_is_its_own() {
    let server = shop();
    let context = server.context();
    let of = |namespace: &str, mut spec: Value| {
        spec["cluster"] = json!({"name": "pg", "namespace": "shop"});
        json!({"metadata": {"namespace": namespace}, "spec": spec})
    };
    server.put("postgresroles/web", of("web", json!({})));
    server.put("postgresroles/up", of("web", json!({"memberOf": ["orders"]})));
    server.put("postgresdatabases/web", of("web", json!({"owner": "web"})));
    server.put("postgresdatabases/theirs", of("web", json!({"owner": "orders"})));
    let from = ["web".to_owned()].into();
    reconcile_resources(&context, "shop", "pg", &from).await.unwrap();
    assert_eq!(server.ready("postgresroles/web").0, "NamespaceNotAllowed");
    assert_eq!(server.ready("postgresdatabases/web").0, "NamespaceNotAllowed");
    assert_eq!(server.wanted().roles.len(), 1);

    let mut cluster = server.get("postgresclusters/pg").unwrap();
    cluster["spec"]["databaseNamespaces"] = json!(["web"]);
    server.put("postgresclusters/pg", cluster);
    look(&context, "pg").await.unwrap();
    let wanted = server.wanted();
    let role = wanted.roles.iter().find(|role| role.name == "web").unwrap();
    let database = wanted.databases.iter().find(|database| database.name == "web").unwrap();
    assert!(!role.mark.adopt && !database.mark.adopt);
    assert_eq!(database.owner_uid.as_deref(), Some("uid of postgresroles/web"));
    for (key, told) in [("postgresroles/up", "spec.memberOf"), ("postgresdatabases/theirs", "spec.owner")] {
        let (reason, message) = server.ready(key);
        assert!(reason == "Refused" && message.starts_with(told), "{key}: {reason}: {message}");
    }
    assert_eq!((wanted.roles.len(), wanted.databases.len()), (2, 2));
}

#[tokio::test]
async fn another_value_of_the_annotation_makes_another_password_once() {
    let server = shop();
    let context = server.context();
    let mut passwords = BTreeSet::new();
    for (value, count) in [(None, 1), (Some("a"), 2), (Some("a"), 2), (Some("b"), 3)] {
        let mut role = server.get("postgresroles/orders").unwrap();
        if let Some(value) = value {
            role["metadata"]["annotations"] = json!({"matriarch.dev/rotate-password": value});
        }
        server.put("postgresroles/orders", role);
        look(&context, "pg").await.unwrap();
        passwords.insert(server.secret("orders-login", "password"));
        assert_eq!(passwords.len(), count, "{value:?}");
    }
    let verifier = server.wanted().roles[0].password.clone().unwrap().verifier;
    let password = server.secret("orders-login", "password");
    assert_eq!(Verifier::parse(&verifier).unwrap().accepts(&password), Some(true));
}

#[tokio::test]
async fn nothing_is_left_for_a_cluster_that_no_resource_names() {
    let server = shop();
    let context = server.context();
    look(&context, "pg").await.unwrap();
    for key in ["postgresroles/orders", "postgresdatabases/orders"] {
        server.0.lock().unwrap().0.remove(key);
    }
    assert!(look(&context, "pg").await.unwrap().is_none());
    assert_eq!(server.get("secrets/pg-databases"), None);
    assert_eq!(server.get("configmaps/pg-settings").unwrap()["data"]["databases.json"], Value::Null);
    assert!(server.get("secrets/orders-login").is_some(), "the role is in PostgreSQL still");
}

#[tokio::test]
async fn a_paused_cluster_neither_forgets_what_to_drop_nor_holds_what_is_to_stay() {
    let server = shop();
    let context = server.context();
    let mut cluster = server.get("postgresclusters/pg").unwrap();
    cluster["spec"]["paused"] = true.into();
    server.put("postgresclusters/pg", cluster);
    let key = "postgresroles/orders";
    let mut role = server.get(key).unwrap();
    role["spec"]["deletionPolicy"] = "Delete".into();
    server.put(key, role);
    look(&context, "pg").await.unwrap();
    let mut role = server.get(key).unwrap();
    assert_eq!(role["metadata"]["finalizers"], json!(["matriarch.dev/drop"]));

    role["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
    server.put(key, role.clone());
    look(&context, "pg").await.unwrap();
    assert_eq!(server.get(key).unwrap()["metadata"]["finalizers"], json!(["matriarch.dev/drop"]));
    role["spec"]["deletionPolicy"] = "Retain".into();
    server.put(key, role);
    look(&context, "pg").await.unwrap();
    assert_eq!(server.get(key).unwrap()["metadata"]["finalizers"], json!([]));
    assert_eq!(server.get("secrets/pg-databases"), None, "nothing is passed on");
}

#[tokio::test]
async fn a_role_that_was_not_passed_on_for_a_while_comes_back_with_the_same_verifier() {
    let server = shop();
    let context = server.context();
    look(&context, "pg").await.unwrap();
    let before = server.wanted().roles;
    let key = "postgresroles/orders";
    let mut role = server.get(key).unwrap();
    role["spec"]["memberOf"] = json!(["postgres"]);
    server.put(key, role.clone());
    look(&context, "pg").await.unwrap();
    assert_eq!((server.ready(key).0.as_str(), server.wanted().roles.len()), ("Refused", 0));
    role["spec"]["memberOf"] = json!([]);
    server.put(key, role);
    look(&context, "pg").await.unwrap();
    assert_eq!(server.wanted().roles, before);

    // The cluster was deleted and made again.
    server.0.lock().unwrap().0.remove("secrets/pg-databases");
    look(&context, "pg").await.unwrap();
    assert_eq!(server.wanted().roles, before);
}

#[tokio::test]
async fn a_namespace_without_rights_is_told_and_nothing_is_taken_back() {
    let server = shop();
    let context = server.context();
    look(&context, "pg").await.unwrap();
    let before = server.wanted();
    server.put("postgresroles/new", json!({"spec": {"cluster": {"name": "pg"}}}));
    let mut cluster = server.get("postgresclusters/pg").unwrap();
    cluster["spec"]["databaseNamespaces"] = json!([CLOSED]);
    server.put("postgresclusters/pg", cluster.clone());
    assert!(look(&context, "pg").await.unwrap().is_some(), "rights may be given later");
    for key in ["postgresroles/orders", "postgresroles/new", "postgresdatabases/orders"] {
        let (reason, message) = server.ready(key);
        assert!(reason == "NamespaceNotReadable" && message.contains(CLOSED), "{key}: {reason}: {message}");
    }
    assert_eq!(server.wanted(), before);
    cluster["spec"]["databaseNamespaces"] = json!([]);
    server.put("postgresclusters/pg", cluster);
    look(&context, "pg").await.unwrap();
    assert_eq!(server.wanted().roles.len(), 2);
}
