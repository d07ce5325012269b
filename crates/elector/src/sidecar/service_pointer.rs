//! Points a selectorless Service at this pod while the pod is the leader.
//!
//! The Service's EndpointSlice stores the epoch of the leader that wrote it. A leader replaces the slice by
//! compare-and-swap, and only if the stored epoch is at most its own. So a former leader never overwrites the
//! slice of a later leader (S5). A leader removes its endpoints before it releases the Lease.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Context as _;
use ha::{Boot, Epoch};
use k8s_openapi::{
    api::core::v1::Service,
    apimachinery::pkg::{apis::meta::v1::OwnerReference, util::intstr::IntOrString},
};
use kubernetes::{
    Calls,
    apply::FieldManager,
    endpoint_slices::{EndpointTarget, IpFamily, Published, SliceRoute, Slices},
};

use crate::{elector::ElectorHandle, lead::Lead};

/// How often the leader rereads the Service and its EndpointSlices, which another client may have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Points a Service at this pod.
#[derive(Debug, Clone)]
pub struct ServicePointer {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub service: String,
    /// This pod.
    pub target: EndpointTarget,
}

impl ServicePointer {
    /// Keeps the Service's endpoints up to date and never returns.
    pub async fn keep_current(self, calls: Calls, elector: ElectorHandle, retry: Duration) {
        let slices = Slices::new(calls.clone(), FieldManager::ELECTION);
        let boot = Boot(rand::random());
        loop {
            let mut lead = elector.lead().await;
            let route = self.publish_while_leading(&calls, &slices, &mut lead, boot, retry).await;
            let Some(route) = route else { continue };
            // Remove the endpoints while `lead` still delays the release of the Lease. Do not retry, because
            // the next leader overwrites them anyway.
            for family in self.families() {
                let retracted = slices.retract(&route, family, Epoch(lead.epoch()), boot).await;
                if let Err(error) = retracted {
                    tracing::warn!(service = %self.service, error = %error.message(), "the Service may still point here");
                }
            }
        }
    }

    /// Returns the last route that was read from the Service, or `None` if the term ended before any was.
    async fn publish_while_leading(
        &self,
        calls: &Calls,
        slices: &Slices,
        lead: &mut Lead,
        boot: Boot,
        retry: Duration,
    ) -> Option<SliceRoute> {
        let (mut last_route, mut is_reported) = (None, false);
        loop {
            let read = tokio::select! {
                read = self.read_route(calls) => read,
                () = lead.lost() => return last_route,
            };
            // If the Service cannot be read or used, keep repairing the slices with the last good route.
            let read = read.map(|route| last_route = Some(route));
            let published = match &last_route {
                Some(route) => Some(self.publish(slices, route, lead, boot).await),
                None => None,
            };
            let pause = if matches!(published, Some(Ok(()))) { CHECK_INTERVAL } else { retry };
            let error = read.and(published.transpose()).err();
            if let Some(error) = error.as_ref().filter(|_| !is_reported) {
                tracing::warn!(service = %self.service, error = telemetry::report(error.as_ref()), "cannot update the endpoints of the Service");
            }
            is_reported = error.is_some();
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = lead.lost() => return last_route,
            }
        }
    }

    /// Writes the slice of each IP family, even if another family fails. Returns the last error.
    async fn publish(
        &self,
        slices: &Slices,
        route: &SliceRoute,
        lead: &Lead,
        boot: Boot,
    ) -> anyhow::Result<()> {
        let mut result = Ok(());
        for family in self.families().into_iter().take_while(|_| lead.holds()) {
            let targets = std::slice::from_ref(&self.target);
            match slices.publish(route, family, Epoch(lead.epoch()), boot, targets).await {
                Ok(Published::Written) => {
                    tracing::info!(service = %self.service, epoch = lead.epoch(), "the Service points here");
                }
                Ok(Published::Unchanged) => {}
                Ok(Published::Superseded { by }) => {
                    tracing::warn!(service = %self.service, epoch = lead.epoch(), %by, "a later leader wrote the slice");
                }
                Err(error) => result = Err(anyhow::anyhow!(error.message())),
            }
        }
        result
    }

    fn families(&self) -> Vec<IpFamily> {
        let mut families: Vec<IpFamily> = self.target.addresses.iter().map(IpFamily::of).collect();
        families.sort_unstable();
        families.dedup();
        families
    }

    async fn read_route(&self, calls: &Calls) -> anyhow::Result<SliceRoute> {
        let service = calls
            .get::<Service>(&self.namespace, &self.service)
            .await
            .map_err(|error| anyhow::anyhow!(error.message()))?
            .with_context(|| format!("there is no Service {} in {}", self.service, self.namespace))?;
        route_of(&self.namespace, &self.service, &service)
    }
}

fn route_of(namespace: &str, name: &str, service: &Service) -> anyhow::Result<SliceRoute> {
    let spec = service.spec.clone().unwrap_or_default();
    anyhow::ensure!(
        spec.selector.is_none_or(|selector| selector.is_empty()),
        "the Service {name} has a selector, so Kubernetes chooses its endpoints; remove the selector"
    );
    let [port] = spec.ports.as_deref().unwrap_or_default() else {
        anyhow::bail!("the Service {name} must have exactly one port");
    };
    let number = match &port.target_port {
        Some(IntOrString::String(named)) => {
            anyhow::bail!("the Service {name} must name its target port {named:?} by number")
        }
        Some(IntOrString::Int(number)) => *number,
        None => port.port,
    };
    let uid = service.metadata.uid.clone().context("the Service has no UID")?;
    Ok(SliceRoute {
        namespace: namespace.to_owned(),
        service: name.to_owned(),
        port_name: port.name.clone().unwrap_or_default(),
        port: u16::try_from(number).context("the Service's target port")?,
        owner: OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Service".to_owned(),
            name: name.to_owned(),
            uid,
            ..OwnerReference::default()
        },
        labels: BTreeMap::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn of(spec: &serde_json::Value) -> anyhow::Result<SliceRoute> {
        let service = json!({"metadata": {"name": "web", "uid": "u"}, "spec": spec});
        route_of("shop", "web", &serde_json::from_value(service).unwrap())
    }

    #[test]
    fn an_unsuitable_service_is_refused_with_a_reason() {
        let good = of(&json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]})).unwrap();
        assert_eq!((good.port, good.port_name.as_str(), good.owner.kind.as_str()), (8080, "http", "Service"));
        let error_of = |spec| of(&spec).unwrap_err().to_string();
        assert!(error_of(json!({"selector": {"a": "b"}, "ports": [{"port": 80}]})).contains("selector"));
        assert!(error_of(json!({"ports": []})).contains("exactly one"));
        assert!(error_of(json!({"ports": [{"port": 80, "targetPort": "http"}]})).contains("by number"));
    }
}
