//! Tells from the operator's Lease whether anybody updates the clusters' status (decision 83).

use std::time::Duration;

use http_body_util::BodyExt as _;
use jiff::SignedDuration;
use jiff::fmt::rfc2822::DateTimeParser;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::ObjectList;
use kube::client::{Body, Client};

const LEASES: &str = "/apis/coordination.k8s.io/v1/leases?fieldSelector=metadata.name%3Dmatriarch-operator";
/// The duration of the Lease. A released Lease gets as long, so that a handover between replicas is no absence.
const OVERDUE: SignedDuration = SignedDuration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(5);

/// `None` if an operator runs, or if that is unknown, as it is to a user with rights in only one namespace.
pub(super) async fn describe_absence(client: &Client) -> Option<String> {
    let silence = tokio::time::timeout(TIMEOUT, time_since_renewal(client)).await.ok()??;
    (silence > OVERDUE).then(|| format!("no operator has renewed its Lease for {} s", silence.as_secs()))
}

async fn time_since_renewal(client: &Client) -> Option<SignedDuration> {
    let answer = client.send(hyper::Request::get(LEASES).body(Body::empty()).ok()?).await.ok()?;
    // The clock of the user's machine may be wrong.
    let now = DateTimeParser::new().parse_timestamp(answer.headers().get("date")?.as_bytes()).ok()?;
    let body = answer.into_body().collect().await.ok()?.to_bytes();
    let leases: ObjectList<Lease> = serde_json::from_slice(&body).ok()?;
    let renewed = leases.into_iter().filter_map(|lease| Some(lease.spec?.renew_time?.0)).max()?;
    Some(now.duration_since(renewed))
}
