//! Computes which pods belong in the EndpointSlices of the Services `pgwrite` and `pgread`.

use std::collections::BTreeMap;

use api::MemberSettings;
use api::names::{labels, ports};
use ha::{Condition, Epoch, Gate, Instant, MemberName, Postgres, Primary, Record, RecordView, View};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily, SliceRoute};
use kubernetes::labels::RoleLabel;
use kubernetes::pods::PodFacts;

use crate::peers::peer_presence::is_present;
use crate::peers::site_reporter::is_reporter;
use crate::protocol_state::reader::known_record;
use crate::reporting::http::readiness;

#[derive(Debug, Clone)]
pub(crate) struct DesiredRoutes {
    pub(crate) write: SliceRoute,
    pub(crate) read: SliceRoute,
    /// Those of `pgproxy` and `pgproxy-read`.
    pub(crate) proxies: [Option<SliceRoute>; 2],
    pub(crate) families: Vec<IpFamily>,
}

pub(crate) fn desired_routes(wanted: &MemberSettings, cluster: &str, namespace: &str) -> DesiredRoutes {
    let owner = OwnerReference {
        api_version: format!("{}/{}", api::GROUP, api::VERSION),
        kind: "PostgresCluster".to_owned(),
        name: wanted.cluster.name.clone(),
        uid: wanted.cluster.uid.clone(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    let route = |service: &str| SliceRoute {
        namespace: namespace.to_owned(),
        service: service.to_owned(),
        port_name: ports::POSTGRES_NAME.to_owned(),
        port: ports::POSTGRES,
        owner: owner.clone(),
        labels: labels::of_cluster(cluster),
    };
    let families = wanted
        .services
        .families
        .iter()
        .map(|family| if family == IpFamily::V6.as_str() { IpFamily::V6 } else { IpFamily::V4 })
        .collect();
    let proxies = wanted.proxy.as_ref().map(|proxy| {
        let read = proxy.read_service.as_deref().map(route);
        [Some(route(&proxy.service)), read.map(|read| SliceRoute { port: ports::PROXY_READ, ..read })]
    });
    DesiredRoutes {
        write: route(&wanted.services.write),
        read: route(&wanted.services.read),
        proxies: proxies.unwrap_or_default(),
        families,
    }
}

/// This member as a leader that serves clients: its gate is open, and `pgwrite` points to it.
pub(crate) struct ServingLeader<'a> {
    pub(crate) record: &'a Record,
    /// `None` at a standby site, where the member that reports for the site writes what a leader would.
    pub(crate) primary: Option<&'a Primary>,
}

impl<'a> ServingLeader<'a> {
    pub(crate) fn of(view: &'a View) -> Option<Self> {
        let RecordView::Known { record, .. } = &view.record else { return None };
        let Postgres::Primary(primary) = &view.postgres else { return None };
        let routed = view.route == ha::Route::Here { epoch: record.epoch };
        (names_this_boot(record, view) && routed && primary.gate == Gate::Open)
            .then_some(Self { record, primary: Some(primary) })
    }

    pub(crate) fn at_standby_site(view: &'a View, now: Instant) -> Option<Self> {
        let RecordView::Known { record, .. } = &view.record else { return None };
        (record.is_standby_site() && is_reporter(view, now)).then_some(Self { record, primary: None })
    }
}

fn names_this_boot(record: &Record, view: &View) -> bool {
    record.leader.as_ref().is_some_and(|leader| {
        leader.member() == view.member && leader.boot == view.boot && leader.pod_uid == view.pod_uid
    })
}

/// Returns the record's epoch if the record names this life, but `pgwrite` does not yet point to this pod in
/// that epoch.
pub(crate) fn epoch_to_publish(view: &View) -> Option<Epoch> {
    let RecordView::Known { record, .. } = &view.record else { return None };
    (names_this_boot(record, view) && view.route != ha::Route::Here { epoch: record.epoch })
        .then_some(record.epoch)
}

pub(crate) fn known_epoch(view: &View) -> Epoch {
    known_record(view).map_or(view.promise.last_epoch, |record| record.epoch)
}

/// Returns the targets of `pgread`, sorted by name. They are the standbys that stream with a lag of at most
/// `maxLag`. The leader is a target too if the spec sets `includeMaster`. Members with a faulty volume
/// are left out, unless no other is left.
pub(crate) fn readers(
    leading: &ServingLeader<'_>,
    view: &View,
    wanted: &MemberSettings,
    pods: &BTreeMap<String, PodFacts>,
    own: &EndpointTarget,
    now: Instant,
) -> Vec<EndpointTarget> {
    let mut readers = Vec::new();
    for (name, _) in wanted.members.iter().filter(|(_, plan)| plan.serves_reads) {
        if *name == own.pod {
            let serves = if leading.primary.is_some() {
                wanted.services.read_includes_master
            } else {
                !view.terminating && readiness(view, false).is_ready()
            };
            if serves {
                readers.push(own.clone());
            }
            continue;
        }
        let Some(peer) = view.peers.get(&MemberName(name.clone())) else { continue };
        let Some(pod) = pods.get(name).filter(|pod| pod.uid == peer.announcement.pod_uid) else { continue };
        let keeps_up = match leading.primary {
            Some(primary) => {
                primary.walsenders.get(&peer.announcement.member.incarnation).is_some_and(|sender| {
                    sender.streaming
                        && sender.flushed.is_some_and(|at| {
                            primary.flushed.0.saturating_sub(at.0) <= wanted.services.read_max_lag_bytes
                        })
                })
            }
            None => peer.announcement.site.state == Some(ha::site::CopyState::Following),
        };
        let serves = peer.announcement.condition == Condition::Standby
            && keeps_up
            && is_present(peer, now)
            && !pod.terminating
            && !peer.announcement.terminating;
        if serves {
            readers.push(EndpointTarget {
                pod: name.clone(),
                uid: pod.uid.clone(),
                addresses: pod.addresses.clone(),
                node: pod.node.clone().unwrap_or_default(),
                zone: None,
            });
        }
    }
    let is_faulty = |reader: &EndpointTarget| match view.peers.get(&MemberName(reader.pod.clone())) {
        Some(peer) => peer.announcement.volume.fault.is_some(),
        None => view.volume.fault.is_some() || view.promise.page_damage.is_some(),
    };
    if !readers.iter().all(is_faulty) {
        readers.retain(|reader| !is_faulty(reader));
    }
    readers
}

/// The label `role` that the leader gives to another member's pod. A shadow gets none, so that no selector
/// for replicas finds its old data.
pub(crate) fn peer_label(pod: &PodFacts, wanted: &MemberSettings) -> Option<RoleLabel> {
    let Some(plan) = wanted.member(&pod.name).filter(|plan| !plan.electable) else {
        return Some(RoleLabel::Replica);
    };
    match wanted.pools.get(&plan.pool) {
        Some(pool) => pool.delay_ms.is_none().then_some(RoleLabel::Replica),
        // The pool is being removed, and may be one of shadows.
        None => pod.role.filter(|role| *role == RoleLabel::Replica),
    }
}

#[cfg(test)]
mod tests {
    use ha::{Incarnation, Lsn, Walsender};

    use super::*;
    use crate::fixtures;

    const MAX_LAG: u64 = 1000;
    const NOW: Instant = Instant(60_000_000_000);

    fn wanted() -> MemberSettings {
        let plan = |name: &str| serde_json::json!({"host": name});
        serde_json::from_value(serde_json::json!({
            "format": 1, "generation": 1, "version": 17,
            "cluster": {"name": "pg", "namespace": "shop", "uid": "u", "identity": "u"},
            "members": {"pg-0": plan("pg-0"), "pg-1": plan("pg-1"), "pg-2": plan("pg-2")},
            "services": {"write": "pg-pgwrite", "read": "pg-pgread", "readMaxLagBytes": MAX_LAG},
        }))
        .unwrap()
    }

    fn pod(n: u64) -> (String, PodFacts) {
        let name = format!("pg-{n}");
        let facts = PodFacts {
            name: name.clone(),
            uid: format!("uid-{n}"),
            addresses: vec!["10.0.0.9".parse().unwrap()],
            node: None,
            terminating: false,
            grace_period: None,
            finished: false,
            ready: Some(true),
            role: None,
        };
        (name, facts)
    }

    fn sender(flushed: u64) -> Walsender {
        Walsender { streaming: true, flushed: Some(Lsn(flushed)), replayed: None, replay_lag_millis: None }
    }

    struct ReaderInputs {
        view: View,
        primary: Primary,
        wanted: MemberSettings,
        pods: BTreeMap<String, PodFacts>,
    }

    fn readers_of(change: impl FnOnce(&mut ReaderInputs)) -> Vec<String> {
        let record = fixtures::record(0, 1);
        let postgres = fixtures::primary(Gate::Open);
        let Postgres::Primary(primary) = postgres.clone() else { unreachable!("a primary") };
        let mut seen = ReaderInputs {
            view: fixtures::view(record.clone(), postgres),
            primary: *primary,
            wanted: wanted(),
            pods: (0..3).map(pod).collect(),
        };
        seen.primary.flushed = Lsn(10_000);
        for n in [1, 2] {
            let (name, mut peer) = fixtures::peer(n, |_| {});
            peer.heard_at = NOW;
            seen.view.peers.insert(name, peer);
            seen.primary.walsenders.insert(Incarnation(n), sender(10_000));
        }
        change(&mut seen);
        let own = EndpointTarget {
            pod: "pg-0".into(),
            uid: "uid-0".into(),
            addresses: vec!["10.0.0.1".parse().unwrap()],
            node: "node-0".into(),
            zone: None,
        };
        let leading = ServingLeader { record: &record, primary: Some(&seen.primary) };
        let readers = readers(&leading, &seen.view, &seen.wanted, &seen.pods, &own, NOW);
        readers.into_iter().map(|target| target.pod).collect()
    }

    fn sender_1(seen: &mut ReaderInputs) -> &mut Walsender {
        seen.primary.walsenders.get_mut(&Incarnation(1)).unwrap()
    }

    fn peer_1(seen: &mut ReaderInputs) -> &mut ha::Peer {
        seen.view.peers.get_mut(&MemberName("pg-1".into())).unwrap()
    }

    #[test]
    fn every_peer_but_a_shadow_is_labelled_as_a_replica() {
        let wanted = fixtures::settings(
            r#", "pools": {"reports": {}, "shadow": {"delayMs": 60000}}, "members": {
                "pg-0": {"host": ""},
                "pg-1": {"host": "", "pool": "reports", "electable": false},
                "pg-2": {"host": "", "pool": "shadow", "electable": false},
                "pg-3": {"host": "", "pool": "removed", "electable": false}}"#,
        );
        let labels = |role| [0, 1, 2, 3].map(|n| peer_label(&PodFacts { role, ..pod(n).1 }, &wanted));
        let replica = Some(RoleLabel::Replica);
        assert_eq!(labels(None), [replica, replica, None, None]);
        assert_eq!(labels(replica), [replica, replica, None, replica]);
    }

    #[test]
    fn k4_nothing_else_is_published_before_pgwrite_points_here() {
        let mut view = fixtures::view(fixtures::record(0, 1), fixtures::primary(Gate::Open));
        for route in [ha::Route::Unknown, ha::Route::Elsewhere, ha::Route::Here { epoch: Epoch(7) }] {
            view.route = route;
            assert!(ServingLeader::of(&view).is_none(), "{:?}", view.route);
        }
        view.route = ha::Route::Here { epoch: Epoch(1) };
        assert!(ServingLeader::of(&view).is_some());
        assert_eq!(epoch_to_publish(&view), None);
        view.route = ha::Route::Elsewhere;
        assert_eq!(epoch_to_publish(&view), Some(Epoch(1)), "the slice is prefetched before it points here");
        view.route = ha::Route::Here { epoch: Epoch(1) };
        view.postgres = fixtures::primary(Gate::Closed);
        assert!(ServingLeader::of(&view).is_none(), "nor before the gate is open");
    }

    #[test]
    fn k1_pgread_contains_only_standbys_that_stream_within_max_lag() {
        type Change = fn(&mut ReaderInputs);
        let both = ["pg-1", "pg-2"].as_slice();
        let only_2 = ["pg-2"].as_slice();
        let cases: [(&str, Change, &[&str]); 13] = [
            ("all stream", |_| {}, both),
            ("lag at the bound", |seen| *sender_1(seen) = sender(9_000), both),
            ("lag above it", |seen| *sender_1(seen) = sender(8_999), only_2),
            ("no flush position", |seen| sender_1(seen).flushed = None, only_2),
            ("catching up", |seen| sender_1(seen).streaming = false, only_2),
            ("no walsender", |seen| _ = seen.primary.walsenders.remove(&Incarnation(1)), only_2),
            ("silent", |seen| peer_1(seen).heard_at = Instant(55_000_000_000), only_2),
            ("says that it leaves", |seen| peer_1(seen).announcement.terminating = true, only_2),
            ("is deleted", |seen| seen.pods.get_mut("pg-1").unwrap().terminating = true, only_2),
            ("a replaced pod", |seen| seen.pods.get_mut("pg-1").unwrap().uid = "new".into(), only_2),
            ("still starting", |seen| peer_1(seen).announcement.condition = Condition::Starting, only_2),
            (
                "serves no reads",
                |seen| seen.wanted.members.get_mut("pg-1").unwrap().serves_reads = false,
                only_2,
            ),
            (
                "includeMaster",
                |seen| seen.wanted.services.read_includes_master = true,
                &["pg-0", "pg-1", "pg-2"],
            ),
        ];
        for (what, change, expected) in cases {
            assert_eq!(readers_of(change), expected, "{what}");
        }
    }
}
