//! Tests what the resources of a standby site say, and what its members get to compare passwords.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use postgres::catalog::scram::Verifier;
use serde_json::json;

use super::{InMemoryApiServer, shop};

fn report_site(server: &InMemoryApiServer, role: &str, replicated: &Verifier) {
    let site = json!({"role": role, "clusterUid": "west", "state": "Current", "message": "",
        "roleSalts": {"orders": replicated.salt_text()}});
    server.set("postgresclusters/pg", "status", "site", site);
}

#[tokio::test]
async fn resources_wait_for_a_takeover_and_not_for_a_leader() {
    let server = shop();
    report_site(&server, "Standby", &Verifier::new("of east"));
    server.reconcile().await;
    for resource in ["postgresroles/orders", "postgresdatabases/orders"] {
        let (_, message) = server.ready(resource);
        assert!(message.contains("standby site") && !message.contains("leader"), "{message}");
    }
}

#[tokio::test]
async fn members_can_compare_a_password_without_getting_it() {
    let server = shop();
    let replicated = Verifier::new("of east");
    report_site(&server, "Standby", &replicated);
    server.reconcile().await;
    let coming = server.wanted().coming_passwords.remove(0);
    assert_eq!((coming.resource.as_str(), coming.password), ("shop/orders", None));

    server.set("postgresroles/orders", "spec", "passwordSecret", json!({"name": "mine", "key": "password"}));
    for (password, is_equal) in [("of west", false), ("of east", true)] {
        server.put("secrets/mine", json!({"data": {"password": STANDARD.encode(password)}}));
        server.reconcile().await;
        let coming = server.wanted().coming_passwords.remove(0).password.unwrap();
        assert_eq!(coming.verifier == replicated.as_str(), is_equal);
        assert!(!server.secret("pg-databases", "databases.json").contains(password));
    }
    let writes = server.writes();
    server.reconcile().await;
    assert_eq!(server.writes(), writes, "nothing is written at rest");

    report_site(&server, "Active", &replicated);
    server.reconcile().await;
    assert_eq!(server.wanted().coming_passwords, []);
}
