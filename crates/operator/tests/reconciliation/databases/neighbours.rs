//! Tests that the API requests for one more role do not depend on the number of other roles.

use super::*;

async fn requests_for_one_more_role(neighbours: usize) -> usize {
    let (server, role) = (shop(), json!({"spec": {"cluster": {"name": "pg"}}}));
    for number in 0..neighbours {
        server.put(&format!("postgresroles/r{number}"), role.clone());
    }
    server.settle().await;
    server.put("postgresroles/new", role);
    let (context, requests) = server.logging_context();
    for _ in 0..3 {
        reconcile_resources(&context, "shop", "pg", &BTreeSet::new()).await.unwrap();
        server.report(&json!({}));
    }
    assert_eq!(server.ready("postgresroles/new").0, "Applied");
    requests.lock().unwrap().len()
}

#[tokio::test]
async fn one_more_role_takes_as_many_requests_beside_many_as_beside_one() {
    assert_eq!(requests_for_one_more_role(20).await, requests_for_one_more_role(0).await);
}

/// An operator that has passed on the role `new`, and waits for the leader's report.
async fn awaiting_new_role() -> (InMemoryApiServer, DatabasesContext, RequestLog) {
    let server = shop();
    server.settle().await;
    server.put("postgresroles/new", json!({"spec": {"cluster": {"name": "pg"}}}));
    let (context, requests) = server.logging_context();
    reconcile_with(&context).await;
    (server, context, requests)
}

async fn reconcile_with(context: &DatabasesContext) {
    reconcile_resources(context, "shop", "pg", &BTreeSet::new()).await.unwrap();
}

fn lists_of(requests: &RequestLog, plural: &str) -> usize {
    requests.lock().unwrap().iter().filter(|request| request.uri().path().ends_with(plural)).count()
}

#[tokio::test(start_paused = true)]
async fn the_neighbours_are_listed_once_until_a_new_role_is_ready() {
    let (server, context, requests) = awaiting_new_role().await;
    for _ in 0..2 {
        // The operator's own writes trigger this one.
        reconcile_with(&context).await;
        server.report(&json!({}));
        reconcile_with(&context).await;
    }
    assert_eq!(server.ready("postgresroles/new").0, "Applied");
    for plural in ["postgresroles", "postgresdatabases", "secrets"] {
        assert_eq!(lists_of(&requests, plural), 1, "{plural}");
    }
    reconcile_with(&context).await;
    assert_eq!(lists_of(&requests, "postgresroles"), 2, "nothing is kept at rest");
}

#[tokio::test(start_paused = true)]
async fn an_edit_or_a_deletion_leads_to_new_lists() {
    let changes = [
        ("postgresroles/new", "generation", json!(2)),
        ("postgresroles/new", "annotations", json!({"a": "b"})),
        ("postgresroles/new", "deletionTimestamp", json!("2026-01-01T00:00:00Z")),
        ("postgresclusters/pg", "generation", json!(99)),
    ];
    for (key, field, value) in changes {
        let (server, context, requests) = awaiting_new_role().await;
        server.set(key, "metadata", field, value);
        reconcile_with(&context).await;
        assert_eq!(lists_of(&requests, "postgresroles"), 2, "{field} of {key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_that_no_watch_reports_is_found_at_the_next_interval() {
    let (server, context, _) = awaiting_new_role().await;
    server.set("postgresroles/orders", "spec", "login", false);
    tokio::time::advance(std::time::Duration::from_secs(5)).await;
    reconcile_with(&context).await;
    assert!(server.wanted().roles.iter().any(|role| role.name == "orders" && !role.login));
}

#[tokio::test(start_paused = true)]
async fn a_rotated_password_stays_although_no_watch_reports_its_secret() {
    let server = shop();
    server.settle().await;
    let before = server.secret("orders-login", "password");
    let rotation = json!({api::names::labels::ROTATE_PASSWORD: "1"});
    server.set("postgresroles/orders", "metadata", "annotations", rotation);
    let context = server.context();
    reconcile_with(&context).await;
    let (rotated, wanted) = (server.secret("orders-login", "password"), server.wanted());
    assert_ne!(rotated, before);
    reconcile_with(&context).await;
    assert_eq!((server.secret("orders-login", "password"), server.wanted()), (rotated, wanted));
}
