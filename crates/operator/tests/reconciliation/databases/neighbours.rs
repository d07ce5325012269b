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
