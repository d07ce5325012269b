//! Tests that a placeholder in a name changes no request, and that no answer reaches the log.

use std::process::Command;

use k8s_openapi::api::core::v1::Secret;

use super::*;

const ROLE: &str = "postgresroles/orders";
const PLACEHOLDERS: [&str; 8] = ["#{Name}", "???", "${NAME}", "<name>", "%name%", "pg/status", "..", ""];

#[tokio::test]
async fn no_request_is_sent_for_an_impossible_name() {
    let (calls, requests) = fake_api(|_| failure(404, "NotFound", ""));
    for placeholder in PLACEHOLDERS {
        assert!(calls.list::<Secret>(placeholder, "").await.is_err());
        for (namespace, name) in [("shop", placeholder), (placeholder, "pg")] {
            assert_eq!(calls.get::<Secret>(namespace, name).await.unwrap(), None);
            let secret = json!({"metadata": {"namespace": namespace, "name": name, "uid": "1"}});
            let secret: Secret = serde_json::from_value(secret).unwrap();
            let applied = calls.apply(kubernetes::FieldManager::OPERATOR, &secret).await;
            assert_eq!(applied.unwrap_err().class(), kubernetes::ErrorClass::Invalid);
            assert!(calls.delete(&secret, kubernetes::delete::Deletion::SAME).await.is_err());
        }
    }
    assert_eq!(requests.lock().unwrap().len(), 0);
}

#[tokio::test]
async fn the_status_names_the_field_with_a_placeholder() {
    for placeholder in PLACEHOLDERS {
        let server = shop();
        let assert_names = |field: &str| {
            let message = server.ready(ROLE).1;
            assert!(message.starts_with(field) && message.contains("not a valid name"), "{message}");
        };
        server.set(ROLE, "spec", "passwordSecret", json!({"name": placeholder}));
        server.reconcile().await;
        assert_names("spec.passwordSecret.name");
        for (namespace, name) in [("shop", placeholder), (placeholder, "pg")] {
            server.put(ROLE, json!({"spec": {"cluster": {"namespace": namespace, "name": name}}}));
            reconcile_resources(&server.context(), namespace, name, &["shop".to_owned()].into())
                .await
                .unwrap();
            assert_names("spec.cluster");
        }
    }
}

/// A process has one log, so this test runs itself as a child for each filter.
#[tokio::test]
async fn no_filter_brings_an_answer_into_the_log() {
    const IS_CHILD: &str = "MATRIARCH_TEST_LOGS_ANSWERS";
    if std::env::var_os(IS_CHILD).is_some() {
        telemetry::init().unwrap();
        for code in [200, 500] {
            let list =
                json!({"kind": "SecretList", "code": "", "items": [{"data": {"password": "hunter22"}}]});
            let (calls, _) = fake_api(move |_| (code, list.clone()));
            calls.get::<Secret>("shop", "mine").await.unwrap_err();
        }
        tracing::debug!(target: "operator::databases", "our own line");
        return;
    }
    for filter in ["operator=debug,info", "trace", "operator=debug,kube_client::client=trace"] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.arg("no_filter_brings_an_answer_into_the_log").env(IS_CHILD, "1").env("MATRIARCH_LOG", filter);
        let log = String::from_utf8(child.output().unwrap().stderr).unwrap();
        assert!(log.contains("our own line") && !log.contains("hunter22"), "{filter}: {log}");
    }
}
