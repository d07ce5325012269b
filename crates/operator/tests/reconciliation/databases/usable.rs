//! Tests that a role's Secret works for an application, or that the role's status says why not.

use super::*;

const ROLE: &str = "postgresroles/orders";

impl InMemoryApiServer {
    /// The message of a condition of the role.
    fn role_message(&self, type_: &str) -> Option<String> {
        let conditions = self.get(ROLE).unwrap()["status"]["conditions"].as_array().unwrap().clone();
        let found = conditions.into_iter().find(|condition| condition["type"] == type_)?;
        Some(found["message"].as_str().unwrap().to_owned())
    }
}

#[tokio::test]
async fn a_line_break_in_a_password_is_reported_and_kept() {
    let server = shop();
    server.settle().await;
    assert_eq!(server.role_message("PasswordSuspicious"), None);
    server.set("secrets/orders-login", "data", "password", STANDARD.encode("edited\n"));
    server.settle().await;
    let message = server.role_message("PasswordSuspicious").unwrap();
    assert!(message.contains("orders-login ends with a line break"), "{message}");

    server.set(ROLE, "spec", "passwordSecret", json!({"name": "mine", "key": "own"}));
    for (password, is_reported) in [("hunter2\n", true), ("hunter2", false)] {
        server.put("secrets/mine", json!({"data": {"own": STANDARD.encode(password)}}));
        server.settle().await;
        assert_eq!(server.secret("orders-login", "password"), password);
        assert_eq!(server.ready(ROLE).0, "Applied");
        let message = server.role_message("PasswordSuspicious");
        assert_eq!(message.map(|it| it.contains("own of the Secret mine")), is_reported.then_some(true));
    }
}

#[tokio::test]
async fn a_hash_in_place_of_a_password_is_reported_and_kept() {
    let server = shop();
    let hash = Verifier::new("hunter2");
    server.put("secrets/mine", json!({"data": {"password": STANDARD.encode(hash.as_str())}}));
    server.set(ROLE, "spec", "passwordSecret", json!({"name": "mine"}));
    server.settle().await;
    assert_eq!(server.secret("orders-login", "password"), hash.as_str());
    assert_eq!(server.ready(ROLE).0, "Applied");
    let message = server.role_message("PasswordSuspicious").unwrap();
    assert!(message.contains("Secret mine is a hash") && !message.contains(hash.as_str()), "{message}");
}

#[tokio::test]
async fn a_misspelt_reference_leaves_the_working_key() {
    let server = shop();
    for (pattern, is_reported) in
        [("Host=$(host)", false), ("Host=$(hostname)", true), ("Host=$(host)", false)]
    {
        server.set(ROLE, "spec", "secretTemplate", json!({"keys": {"DB": pattern}}));
        server.settle().await;
        assert_eq!(server.secret("orders-login", "DB"), "Host=pg-pgwrite.shop.svc");
        assert_eq!(server.ready(ROLE).0, "Applied");
        let message = server.role_message("SecretKeysMissing");
        assert_eq!(message.map(|it| it.contains("DB stays as it was")), is_reported.then_some(true));
    }
}

#[tokio::test]
async fn a_template_replaces_keys_whose_names_applications_fix() {
    let server = shop();
    server.settle().await;
    let before = server.get("secrets/orders-login").unwrap()["data"].clone();
    let keys =
        json!({"type": "unmanaged", "DATABASE_URL": "asyncpg://$(user)@$(host)", "PGSSLMODE": "verify-full"});
    server.set(ROLE, "spec", "secretTemplate", json!({"keys": keys}));
    server.settle().await;
    assert_eq!(server.ready(ROLE).0, "Applied");
    assert_eq!(
        ["type", "DATABASE_URL", "PGSSLMODE"].map(|key| server.secret("orders-login", key)),
        ["unmanaged", "asyncpg://orders@pg-pgwrite.shop.svc", "verify-full"]
    );
    server.set(ROLE, "spec", "secretTemplate", Value::Null);
    server.settle().await;
    assert_eq!(server.get("secrets/orders-login").unwrap()["data"], before);
}

#[tokio::test]
async fn a_chosen_password_fits_into_json() {
    let server = shop();
    let password = r#"a"b\c"#;
    server.put("secrets/mine", json!({"data": {"password": STANDARD.encode(password)}}));
    server.set(ROLE, "spec", "passwordSecret", json!({"name": "mine"}));
    server.set(ROLE, "spec", "secretTemplate", json!({"keys": {"conf": r#"{"p": "$(password:json)"}"#}}));
    server.settle().await;
    let conf: Value = serde_json::from_str(&server.secret("orders-login", "conf")).unwrap();
    assert_eq!(conf, json!({"p": password}));
}

#[tokio::test]
async fn a_password_in_utf16_is_not_replaced() {
    let server = shop();
    server.settle().await;
    let written = STANDARD.encode(b"\xff\xfea\0");
    server.set("secrets/orders-login", "data", "password", written.clone());
    server.settle().await;
    assert_eq!(server.get("secrets/orders-login").unwrap()["data"]["password"], written);
    assert!(server.ready(ROLE).1.contains("not UTF-8"));
}

#[tokio::test]
async fn a_database_that_nothing_declares_is_named() {
    let server = shop();
    for (database, is_named) in [("orders", false), ("oders", true), ("app", false)] {
        server.set(ROLE, "spec", "database", database);
        server.settle().await;
        let message = server.role_message("DatabaseDeclared");
        assert_eq!(message.map(|it| it.contains(database)), is_named.then_some(true));
    }
}

#[tokio::test]
async fn a_role_gets_the_read_host_of_its_cluster() {
    let server = shop();
    server.set("secrets/pg-app", "data", "read-host", STANDARD.encode("pg-pgread.shop.svc"));
    server.settle().await;
    assert_eq!(server.secret("orders-login", "read-host"), "pg-pgread.shop.svc");
    let uri = server.secret("orders-login", "uri").replace("pgwrite", "pgread");
    assert_eq!(server.secret("orders-login", "read-uri"), uri);
}

#[tokio::test]
async fn the_template_cannot_set_the_operators_keys() {
    let server = shop();
    server.settle().await;
    let before = server.get("secrets/orders-login");
    for (section, key) in [
        ("labels", "matriarch.dev/cluster"),
        ("labels", "matriarch.dev/postgresrole"),
        ("labels", "app.kubernetes.io/managed-by"),
        ("annotations", "matriarch.dev/rotate-password"),
    ] {
        server.set(ROLE, "spec", "secretTemplate", json!({section: {key: "other"}}));
        server.settle().await;
        let (reason, message) = server.ready(ROLE);
        assert!(reason == "Refused" && message.contains(key), "{reason}: {message}");
        assert_eq!(server.get("secrets/orders-login"), before);
    }
}

#[tokio::test]
async fn a_deletion_says_what_it_waits_for_and_how_to_end_it() {
    let server = shop();
    server.set(ROLE, "spec", "deletionPolicy", "Delete");
    server.settle().await;
    let assert_says = async |words: &str| {
        server.reconcile().await;
        let message = server.ready(ROLE).1;
        assert!(message.contains(words) && message.contains("deletionPolicy to Retain"), "{message}");
    };
    server.set("postgresclusters/pg", "spec", "paused", true);
    server.set(ROLE, "metadata", "deletionTimestamp", "2030-01-01T00:00:00Z");
    server.put("postgresroles/new", json!({"spec": {"cluster": {"name": "pg"}}}));
    assert_says("is paused").await;
    assert_eq!(server.ready("postgresroles/new").0, "Paused");
    assert_eq!(server.ready("postgresdatabases/orders").0, "Applied", "it has not changed");
    server.set("postgresclusters/pg", "spec", "paused", false);
    assert_says("has not dropped").await;
    server.report(&json!({"error": "some objects depend on it"}));
    assert_says("some objects depend on it").await;
    server.0.lock().unwrap().0.remove("secrets/pg-app");
    assert_says("not set up yet").await;
}

#[tokio::test]
async fn a_role_is_not_ready_while_its_cluster_is_deleted() {
    let server = shop();
    server.settle().await;
    server.set("postgresclusters/pg", "metadata", "deletionTimestamp", "2030-01-01T00:00:00Z");
    server.reconcile().await;
    assert_eq!(server.ready(ROLE).0, "Deleting");
}
