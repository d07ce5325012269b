//! Tests that a fault of one Secret holds back only what depends on it.

use super::*;

const ROLE: &str = "postgresroles/orders";

#[tokio::test]
async fn a_vanished_password_secret_holds_back_only_the_password() {
    let server = shop();
    server.put("secrets/mine", json!({"data": {"password": STANDARD.encode("chosen")}}));
    server.set(ROLE, "spec", "passwordSecret", json!({"name": "mine"}));
    server.set(ROLE, "spec", "createdb", true);
    server.settle().await;
    let verifier = server.secret("orders-login", "verifier");

    server.0.lock().unwrap().0.remove("secrets/mine");
    server.set(ROLE, "spec", "createdb", false);
    server.set(ROLE, "metadata", "annotations", json!({"matriarch.dev/rotate-password": "now"}));
    server.set("secrets/pg-app", "data", "ca.crt", STANDARD.encode("next authority"));
    server.settle().await;
    assert_eq!(server.secret("orders-login", "ca.crt"), "next authority");
    assert_eq!(server.secret("orders-login", "password"), "chosen");
    let role = server.wanted().roles.remove(0);
    assert!(!role.createdb && role.password.unwrap().verifier == verifier);
    assert_eq!(server.ready(ROLE).0, "PasswordMissing");

    server.put("secrets/mine", json!({"data": {"password": STANDARD.encode("another")}}));
    server.settle().await;
    assert_eq!(server.secret("orders-login", "password"), "another");
    assert_eq!(server.ready(ROLE).0, "Applied");
}

#[tokio::test]
async fn a_right_is_withdrawn_while_the_login_secret_is_unusable() {
    for (key, section, field, value) in [
        ("secrets/orders-login", "data", "password", json!(STANDARD.encode(b"\xff"))),
        ("secrets/orders-login", "metadata", "labels", json!({})),
        (ROLE, "spec", "secretTemplate", json!({"labels": {"matriarch.dev/cluster": "x"}})),
    ] {
        let server = shop();
        server.set(ROLE, "spec", "createdb", true);
        server.settle().await;
        server.set(key, section, field, value);
        server.set(ROLE, "spec", "createdb", false);
        server.settle().await;
        assert!(server.wanted().roles.iter().any(|it| !it.createdb && it.password.is_none()), "{field}");
        assert_ne!(server.ready(ROLE).0, "Applied");
    }
}

#[tokio::test]
async fn an_oversized_verifier_is_replaced() {
    let server = shop();
    server.settle().await;
    let password = server.secret("orders-login", "password");
    let verifier = server.secret("orders-login", "verifier");
    let padded = verifier.replace("$4096:", &format!("${}4096:", "0".repeat(10_000)));
    server.set("secrets/orders-login", "data", "verifier", STANDARD.encode(padded));
    server.reconcile().await;
    let forwarded = server.wanted().roles.remove(0).password.unwrap().verifier;
    assert_eq!(forwarded.len(), verifier.len());
    assert_eq!(Verifier::parse(&forwarded).unwrap().accepts(&password), Some(true));
}

#[tokio::test]
async fn a_list_that_cannot_be_written_is_reported_by_the_changed_resources() {
    let server = shop();
    server.settle().await;
    server.refuse("PATCH", "/secrets/pg-databases", 422);
    server.set(ROLE, "spec", "login", false);
    server.reconcile().await;
    let (reason, message) = server.ready(ROLE);
    assert!(reason == "ObjectRefused" && message.contains("exceeded quota"), "{reason}: {message}");
    assert_eq!(server.ready("postgresdatabases/orders").0, "Applied");
}
