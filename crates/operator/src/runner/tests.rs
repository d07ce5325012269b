//! Runs a controller against a fake API server, and reads its log and its metrics.

use std::{
    io::{self, BufRead as _},
    sync::Mutex,
};

use kube::{
    Api,
    client::Body,
    runtime::{reflector::ObjectRef, watcher},
};
use serde_json::{Value, json};

use super::*;
use crate::watches::ClusterMetadata;

#[derive(Debug, thiserror::Error)]
enum TestError {
    #[error("planned failure")]
    Planned(Retry),
    #[error(transparent)]
    Timeout(#[from] TimedOut),
}

/// Each cluster behaves as its name says. `attempts` has the name of the cluster of each reconciliation.
#[derive(Default)]
struct TestReconciler {
    attempts: Mutex<Vec<String>>,
}

impl TestReconciler {
    fn attempts(&self, name: &str) -> usize {
        self.attempts.lock().unwrap().iter().filter(|attempt| *attempt == name).count()
    }
}

impl Reconciler for TestReconciler {
    const NAME: &'static str = "test";
    type Cluster = ClusterMetadata;
    type Error = TestError;

    fn watch(self: &Arc<Self>, client: &Client, _: Option<&str>) -> Controller<ClusterMetadata> {
        let config = watcher::Config::default();
        Controller::new(Api::all(client.clone()), config.clone()).watches(
            Api::<ClusterMetadata>::all(client.clone()),
            config,
            |cluster| (cluster.name_any() == "slow").then(|| ObjectRef::new("missing").within("shop")),
        )
    }

    fn reconcile<'a>(&'a self, cluster: &'a ClusterMetadata) -> BoxFuture<'a, Result<Action, TestError>> {
        with_timeout(async {
            let name = cluster.name_any();
            self.attempts.lock().unwrap().push(name.clone());
            match (name.as_str(), self.attempts(&name)) {
                ("slow", _) => {
                    tokio::time::sleep(Duration::from_secs(3)).await;
                    tracing::info!("working");
                }
                ("hangs-once", 1) => std::future::pending().await,
                ("conflicts-once", 1) => return Err(TestError::Planned(Retry::Soon)),
                ("unreadable", _) => return Err(TestError::Planned(Retry::Rarely)),
                _ => {}
            }
            Ok(Action::await_change())
        })
    }

    fn reconcile_missing<'a>(&'a self, _: &'a ClusterKey) -> Option<BoxFuture<'a, Result<(), TestError>>> {
        Some(Box::pin(async {
            tracing::info!("working");
            Ok(())
        }))
    }

    fn retry_after(error: &TestError) -> Retry {
        if let TestError::Planned(retry) = error { *retry } else { Retry::WithBackoff }
    }
}

/// A client whose lists contain the clusters `names`, and whose watches never answer.
fn listing(names: [&'static str; 4]) -> Client {
    let service = tower::service_fn(move |request: http::Request<Body>| async move {
        if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
            std::future::pending::<()>().await;
        }
        let items = names.map(|name| json!({"metadata": {"namespace": "shop", "name": name, "uid": name}}));
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": items});
        Ok::<_, Infallible>(http::Response::new(Body::from(list.to_string().into_bytes())))
    });
    Client::new(service, "shop")
}

#[tokio::test(start_paused = true)]
async fn each_reconciliation_has_a_span_and_a_duration_and_is_retried_as_its_error_asks() {
    let (log_reader, log_writer) = io::pipe().unwrap();
    let subscriber = tracing_subscriber::fmt().json().with_env_filter("operator=info");
    let logging = tracing::subscriber::set_default(subscriber.with_writer(Mutex::new(log_writer)).finish());
    let (metrics, registry) = ReconcileMetrics::new();
    let reconciler = Arc::new(TestReconciler::default());
    let names = ["slow", "hangs-once", "conflicts-once", "unreadable"];
    let stopped = tokio::time::sleep(RECONCILE_TIMEOUT * 2);
    run_controller(Arc::clone(&reconciler), listing(names), None, metrics, stopped).await;
    assert_eq!(names.map(|name| reconciler.attempts(name)), [1, 2, 2, 1]);

    let text = registry.text().unwrap();
    for (series, result, value) in
        [("count", "ok", "4"), ("sum", "ok", "3.0"), ("count", "error", "3"), ("sum", "error", "120.0")]
    {
        let labels = format!(r#"controller="test",result="{result}""#);
        let line = format!("matriarch_operator_reconciliation_duration_seconds_{series}{{{labels}}} {value}");
        assert!(text.contains(&line), "{line} is not in {text}");
    }

    tracing::error!("end of the log");
    drop(logging);
    let mut logged = Vec::new();
    for line in io::BufReader::new(log_reader).lines() {
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let Some(cluster) = line["span"]["cluster"].as_str() else { break };
        let span =
            json!({"name": "reconcile", "controller": "test", "namespace": "shop", "cluster": cluster});
        assert_eq!(line["span"], span);
        logged.push(format!("{cluster} {}", line["level"].as_str().unwrap()));
    }
    logged.sort();
    assert_eq!(logged, ["hangs-once WARN", "missing INFO", "slow INFO", "unreadable WARN"]);
}

#[tokio::test(start_paused = true)]
async fn a_reconciliation_goes_on_while_a_slow_api_server_answers() {
    let answer = || async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        Ok(())
    };
    let work = async {
        for _ in 0..100 {
            kubernetes::bounded("get", Duration::from_secs(10), answer()).await.unwrap();
        }
        Ok::<_, TimedOut>(())
    };
    with_timeout(work).await.unwrap();
}
