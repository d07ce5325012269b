//! The API server checks a new pod template before any pod gets it (K22).

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use crate::common::{MINIMAL, cluster, defaults, nothing, observed_at, validated, with_spec};
use http::{Request, Response};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Client, client::Body};
use kubernetes::{CallError, Calls};
use serde_json::json;

use operator::{
    apply::dry_run::find_refusal,
    build::{DesiredCluster, build, network_policy::OperatorPods, pod, stateful_set},
    dereference::{objects::ObservedObjects, template_memory::TemplateMemory},
    validate::validate,
};

type Asked = Arc<Mutex<Vec<String>>>;

fn api_server(code: u16, message: &'static str) -> (Calls, Asked) {
    api_server_for(&["statefulsets", "pods"], code, message)
}

/// Simulates an API server that refuses requests for these kinds with this message, and accepts all others.
fn api_server_for(kinds: &'static [&str], code: u16, message: &'static str) -> (Calls, Asked) {
    let asked = Asked::default();
    let log = asked.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let log = log.clone();
        async move {
            log.lock().unwrap().push(request.uri().to_string());
            let is_concerned = kinds.iter().any(|kind| request.uri().path().contains(kind));
            let code = if is_concerned { code } else { 200 };
            let body = if code == 200 {
                request.into_body().collect_bytes().await.unwrap().to_vec()
            } else {
                let reason = if code == 409 { "AlreadyExists" } else { "Invalid" };
                serde_json::json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message, "reason": reason, "code": code})
                    .to_string()
                    .into_bytes()
            };
            Ok::<_, Infallible>(Response::builder().status(code).body(Body::from(body)).unwrap())
        }
    });
    (Calls::new(Client::new(service, "shop"), Duration::from_secs(1)), asked)
}

/// A cluster at rest with the template of the minimal manifest, remembered as good.
fn at_rest() -> ObservedObjects {
    let running = validated(&cluster(MINIMAL)).unwrap();
    let template = pod::template(&running);
    let memory = TemplateMemory { last_good: Some(template.clone()), given_up: None };
    ObservedObjects {
        stateful_set: Some(stateful_set::build(&running, 3, template)),
        templates: Some(ConfigMap { data: Some(memory.to_data()), ..ConfigMap::default() }),
        pods: vec![serde_json::from_value(json!({"metadata": {"name": "pg-2", "uid": "u"}})).unwrap()],
        ..nothing()
    }
}

/// What the operator wants to write for this spec.
fn desired(spec: &str) -> DesiredCluster {
    let observed = observed_at(Timestamp::UNIX_EPOCH, &with_spec(spec), &at_rest());
    let validation = validate(&observed, &defaults());
    build(&observed, &validation, &OperatorPods::default()).unwrap()
}

async fn refusal(calls: &Calls, desired: &DesiredCluster) -> Result<Option<String>, CallError> {
    Box::pin(find_refusal(calls, &at_rest(), desired.members(false))).await
}

#[tokio::test]
async fn k22_a_refusal_is_told_and_the_good_template_stays() {
    let desired = desired("  resources: {requests: {memory: 2Gi}, limits: {memory: 1Gi}}");
    let (calls, asked) = api_server(422, "requests: must be less than or equal to memory limit");
    let why = refusal(&calls, &desired).await.unwrap().unwrap();
    assert_eq!(why, "requests: must be less than or equal to memory limit");
    let asked = asked.lock().unwrap().clone();
    assert!(asked.len() == 1 && asked[0].contains("dryRun=All"), "nothing is written: {asked:?}");

    let kept = desired.members(true);
    let running = validated(&cluster(MINIMAL)).unwrap();
    assert_eq!(kept.stateful_set.spec.template, pod::template(&running));
    assert!(kept.plan.delete.is_none() && kept.plan.instructions.handover_away.is_empty());
}

#[tokio::test]
async fn k22_what_is_in_force_is_not_asked_about_and_undoing_heals() {
    let (calls, asked) = api_server(422, "no");
    assert_eq!(refusal(&calls, &desired("")).await.unwrap(), None);
    assert!(asked.lock().unwrap().is_empty());
}

#[tokio::test]
async fn k22_no_answer_is_no_permission() {
    let desired = desired("  resources: {requests: {memory: 2Gi}}");
    let forbidden = "statefulsets.apps \"pg\" is forbidden: User \"operator\" cannot patch resource";
    for (code, message) in [(503, "later"), (401, "Unauthorized"), (403, forbidden)] {
        let (calls, _) = api_server(code, message);
        assert!(refusal(&calls, &desired).await.is_err(), "{code}");
    }
    let webhook = "admission webhook \"images.policy\" denied the request: not from our registry";
    let (calls, _) = api_server(403, webhook);
    assert_eq!(refusal(&calls, &desired).await.unwrap().as_deref(), Some(webhook));
    let (calls, _) = api_server(200, "");
    assert_eq!(refusal(&calls, &desired).await.unwrap(), None);
}

#[tokio::test]
async fn k12_a_pod_is_asked_for_too_since_admission_checks_no_stateful_set() {
    let desired = desired("  resources: {requests: {memory: 2Gi}}");
    let quota =
        "pods \"pg-2\" is forbidden: exceeded quota: all, requested: pods=1, used: pods=3, limited: pods=2";
    let security =
        "pods \"pg-2\" is forbidden: violates PodSecurity \"restricted:latest\": runAsNonRoot != true";
    let webhook = "Internal error occurred: failed calling webhook \"a.b\": no endpoints available";
    for (code, why) in [(403, quota), (403, security), (500, webhook)] {
        let (calls, asked) = api_server_for(&["pods"], code, why);
        assert_eq!(refusal(&calls, &desired).await.unwrap().as_deref(), Some(why));
        let asked = asked.lock().unwrap().clone();
        assert!(asked.len() == 2 && asked.iter().all(|asked| asked.contains("dryRun=All")), "{asked:?}");
    }
    let replaced =
        "pods \"pg-2\" is forbidden: exceeded quota: all, requested: pods=1, used: pods=3, limited: pods=3";
    let no_right = "pods is forbidden: User \"operator\" cannot create resource \"pods\" in API group \"\"";
    for (code, why) in [(409, "pods \"pg-2\" already exists"), (403, replaced), (403, no_right)] {
        let (calls, _) = api_server_for(&["pods"], code, why);
        assert_eq!(refusal(&calls, &desired).await.unwrap(), None, "{why}");
    }
    let (calls, _) = api_server_for(&["pods"], 503, "later");
    assert!(refusal(&calls, &desired).await.is_err(), "no answer is no permission");
}

#[tokio::test]
async fn a_template_is_checked_while_the_cluster_is_stopped() {
    let desired = desired("  resources: {requests: {memory: 2Gi}}");
    let mut stopped = ObservedObjects { pods: Vec::new(), ..at_rest() };
    stopped.stateful_set.as_mut().unwrap().spec.replicas = Some(0);
    let why = "pods \"pg-0\" is forbidden: maximum memory usage per Container is 1Gi";
    let (calls, _) = api_server_for(&["pods"], 403, why);
    let refusal = Box::pin(find_refusal(&calls, &stopped, desired.members(false))).await.unwrap();
    assert!(refusal.is_some_and(|refusal| refusal.contains("per Container")));
}
