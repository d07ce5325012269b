//! The proxies that this agent has heard within `failover.detection`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use api::{AgentRevision, ProxyRevisions};
use ha::Instant;
use kubernetes::endpoint_slices::EndpointTarget;
use wire::proxy::ProxyState;

/// How long proxies may take to notice that the port is open.
const TIME_TO_CONNECT: Duration = Duration::from_secs(2);
/// The maximum length of `outdatedSidecars` in the PostgresCluster's schema.
const MAX_NAMED_SIDECARS: usize = 5;
/// A side-car chooses the name that it reports, so the name is cut to the longest that a pod can have.
const MAX_POD_NAME_CHARS: usize = 253;

const _: () = assert!(wire::proxy::REVISION == AgentRevision::CURRENT.0);

/// What a proxy's certificate says that it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProxyKind {
    /// A pod of the operator's Deployment.
    Service,
    /// It runs in an application's pod. It gets no clients and no cancel requests of others.
    Sidecar,
}

#[derive(Debug, Default)]
pub(super) struct HeardProxies {
    pub(super) listening_since: Option<Instant>,
    /// By the number of the connection. A proxy that has reconnected has two entries for a while.
    by_connection: BTreeMap<u64, HeardProxy>,
}

#[derive(Debug)]
struct HeardProxy {
    kind: ProxyKind,
    state: ProxyState,
    at: Instant,
    connected: bool,
}

impl HeardProxies {
    pub(super) fn receive(&mut self, connection: u64, kind: ProxyKind, state: ProxyState, now: Instant) {
        self.by_connection.insert(connection, HeardProxy { kind, state, at: now, connected: true });
    }

    /// The proxy stays in its Service for now, because it may be reconnecting.
    pub(super) fn disconnect(&mut self, connection: u64) {
        if let Some(proxy) = self.by_connection.get_mut(&connection) {
            proxy.connected = false;
        }
    }

    pub(super) fn has_spoken_since(&self, pod_uid: &str, time: Instant) -> bool {
        self.by_connection.values().any(|proxy| proxy.at > time && proxy.state.pod_uid == pod_uid)
    }

    pub(super) fn forget_after(&mut self, silence: Duration, now: Instant) {
        self.by_connection.retain(|_, proxy| now.since(proxy.at) <= silence);
    }

    /// Terminating proxies are included, because their sessions can still be cancelled.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.newest(ProxyKind::Service).map(|proxy| proxy.state.address).collect()
    }

    pub(super) fn are_quiet_for(&self, stop: u64) -> bool {
        let mut all = self.newest(ProxyKind::Service).chain(self.newest(ProxyKind::Sidecar));
        all.all(|proxy| !proxy.connected || proxy.state.quiet_for == Some(stop))
    }

    pub(super) fn serving(&self, now: Instant) -> Vec<EndpointTarget> {
        if !self.had_time_to_connect(now) {
            return Vec::new();
        }
        let target = |state: &ProxyState| EndpointTarget {
            pod: state.pod.clone(),
            uid: state.pod_uid.clone(),
            addresses: if state.pod_ips.is_empty() {
                vec![state.address.ip()]
            } else {
                state.pod_ips.clone()
            },
            node: state.node.clone(),
            zone: None,
        };
        self.newest(ProxyKind::Service)
            .map(|proxy| &proxy.state)
            .filter(|state| state.serving)
            .map(target)
            .collect()
    }

    /// Terminating proxies are included, because they still have sessions.
    pub(super) fn revisions(&self, now: Instant) -> Option<ProxyRevisions> {
        let revision = |proxy: &HeardProxy| AgentRevision(proxy.state.revision);
        self.had_time_to_connect(now).then(|| ProxyRevisions {
            oldest: self.newest(ProxyKind::Service).map(revision).min(),
            oldest_sidecar: self.newest(ProxyKind::Sidecar).map(revision).min(),
            outdated_sidecars: self
                .newest(ProxyKind::Sidecar)
                .filter(|proxy| !revision(proxy).is_supported())
                .take(MAX_NAMED_SIDECARS)
                .map(|proxy| proxy.state.pod.chars().take(MAX_POD_NAME_CHARS).collect())
                .collect(),
        })
    }

    fn had_time_to_connect(&self, now: Instant) -> bool {
        self.listening_since.is_some_and(|since| now.since(since) >= TIME_TO_CONNECT)
    }

    /// The last message of each proxy, ordered by UID.
    fn newest(&self, kind: ProxyKind) -> impl Iterator<Item = &HeardProxy> {
        let mut all: Vec<&HeardProxy> = self.by_connection.values().filter(|it| it.kind == kind).collect();
        all.sort_by_key(|proxy| (proxy.connected, proxy.at));
        all.into_iter().map(|proxy| (&proxy.state.pod_uid, proxy)).collect::<BTreeMap<_, _>>().into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::millis;

    fn state(pod: &str) -> ProxyState {
        ProxyState {
            pod: pod.to_owned(),
            pod_uid: format!("uid-{pod}"),
            node: "node".to_owned(),
            address: "10.0.0.1:5432".parse().unwrap(),
            pod_ips: Vec::new(),
            serving: true,
            quiet_for: None,
            revision: wire::proxy::REVISION,
        }
    }

    fn serving(heard: &mut HeardProxies, now: u64) -> Vec<String> {
        heard.forget_after(Duration::from_secs(2), millis(now));
        heard.serving(millis(now)).into_iter().map(|target| target.pod).collect()
    }

    #[test]
    fn the_service_gets_the_serving_proxies_once_all_had_time_to_connect() {
        let mut heard = HeardProxies { listening_since: Some(millis(0)), ..HeardProxies::default() };
        heard.receive(1, ProxyKind::Service, state("b"), millis(100));
        assert!(serving(&mut heard, 1900).is_empty());
        heard.receive(2, ProxyKind::Service, state("a"), millis(1900));
        heard.disconnect(1);
        assert_eq!(serving(&mut heard, 2000), ["a", "b"]);
        assert_eq!(serving(&mut heard, 2200), ["a"]);
        heard.receive(3, ProxyKind::Service, ProxyState { serving: false, ..state("a") }, millis(2300));
        assert!(serving(&mut heard, 2300).is_empty());
        assert_eq!(heard.addresses().len(), 1);
    }

    #[test]
    fn old_sidecars_are_reported_until_they_are_gone() {
        let mut heard = HeardProxies { listening_since: Some(millis(0)), ..HeardProxies::default() };
        for number in 0..7 {
            let old = ProxyState { revision: 4, ..state(&number.to_string()) };
            heard.receive(number, ProxyKind::Sidecar, old, millis(100));
        }
        heard.receive(7, ProxyKind::Sidecar, state("0-new"), millis(1000));
        heard.receive(8, ProxyKind::Service, state("a"), millis(1000));
        assert_eq!(heard.revisions(millis(1000)), None, "others may not have connected yet");
        let (report, current) = (heard.revisions(millis(2000)).unwrap(), Some(AgentRevision::CURRENT));
        assert_eq!((report.oldest, report.oldest_sidecar), (current, Some(AgentRevision(4))));
        assert_eq!(report.outdated_sidecars, ["0", "1", "2", "3", "4"]);
        heard.forget_after(Duration::from_secs(2), millis(2500));
        let report = heard.revisions(millis(2500)).unwrap();
        assert_eq!((report.oldest_sidecar, report.outdated_sidecars.len()), (current, 0));
    }

    #[test]
    fn a_stop_waits_only_for_connected_proxies_and_ignores_reports_for_an_earlier_stop() {
        let mut heard = HeardProxies::default();
        assert!(heard.are_quiet_for(7));
        heard.receive(1, ProxyKind::Service, ProxyState { quiet_for: Some(6), ..state("a") }, millis(0));
        assert!(!heard.are_quiet_for(7));
        heard.receive(1, ProxyKind::Service, ProxyState { quiet_for: Some(7), ..state("a") }, millis(1));
        heard.receive(2, ProxyKind::Service, state("b"), millis(1));
        assert!(!heard.are_quiet_for(7));
        heard.disconnect(2);
        assert!(heard.are_quiet_for(7));
    }

    #[test]
    fn a_sidecar_neither_joins_the_service_nor_displaces_a_proxy_but_a_stop_waits_for_it() {
        let mut heard = HeardProxies { listening_since: Some(millis(0)), ..HeardProxies::default() };
        heard.receive(1, ProxyKind::Service, ProxyState { quiet_for: Some(7), ..state("a") }, millis(2000));
        heard.receive(2, ProxyKind::Sidecar, ProxyState { serving: false, ..state("a") }, millis(2001));
        heard.receive(3, ProxyKind::Sidecar, state("b"), millis(2001));
        assert_eq!(serving(&mut heard, 2001), ["a"]);
        assert_eq!(heard.addresses().len(), 1);
        assert!(!heard.are_quiet_for(7));
    }
}
