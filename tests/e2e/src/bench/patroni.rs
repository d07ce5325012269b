//! Runs Patroni in the failover benchmark, with the same PostgreSQL, nodes, clients and faults as Matriarch.
//! Patroni is deployed as its documentation recommends, with its default or its fastest valid timings.
//!
//! This module defines what counts as a term (Patroni's equivalent of an epoch), and when Patroni is healthy.
//! The benchmark must neither help nor hinder Patroni: it undoes the faults that it injected, but restarts
//! nothing. Wherever there was a choice, the manifests use the option that favors Patroni.

mod objects;
mod state;

use std::cell::RefCell;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hyper::http;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::load::BackgroundLoad;
use super::objects::WatchedObjects;
use super::system::{LeaderView, MEMBERS, System};
use crate::client::ClientPod;
use crate::cluster::Cluster;
use crate::faults::{Expected, Fault, Victim};
use crate::wait;
use crate::world::E2eWorld;
use state::{PatroniState, Serving};

/// The name of the cluster, of its write Service, and of the Endpoints that store Patroni's leader lock.
const NAME: &str = "pg";
/// PGDATA, as in `patroni.yml`.
const PGDATA: &str = "/var/lib/postgresql/data/pgdata";
const PORT: u16 = 8008;
/// Timeout of a switchover request. Patroni answers only when the switchover is complete.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) trait Setting {
    /// The name of this Patroni variant in results and tables.
    const PEER: &'static str;
    /// The timing settings for Patroni's dynamic configuration, as YAML.
    const TIMES: &'static str;
    /// Whether Patroni restarts a dead postmaster in place, and fails over only if the restart fails.
    const RESTARTS_IN_PLACE: bool;
}

/// Patroni's defaults.
#[derive(Debug)]
pub(crate) struct Recommended;

/// The shortest timeouts and intervals that Patroni accepts.
#[derive(Debug)]
pub(crate) struct Fastest;

impl Setting for Recommended {
    const PEER: &'static str = "patroni-recommended";
    const TIMES: &'static str = include_str!("../../peers/patroni/recommended.yml");
    const RESTARTS_IN_PLACE: bool = true;
}

impl Setting for Fastest {
    const PEER: &'static str = "patroni-fastest";
    const TIMES: &'static str = include_str!("../../peers/patroni/fastest.yml");
    const RESTARTS_IN_PLACE: bool = false;
}

#[derive(Debug)]
pub(crate) struct Patroni<S> {
    cluster: Cluster,
    terms: RefCell<Terms>,
    setting: PhantomData<S>,
}

/// Counts the terms of Patroni. We cannot rely on its `transitions` counter, which stays the same when the
/// leader loses its pod or container and then regains the lock. For clients, that is a failover too.
#[derive(Debug, Default)]
struct Terms {
    count: u64,
    last: Option<Serving>,
    /// The `status` annotation that an earlier container left on the leader's pod, or empty. The leader
    /// counts as running only once it has written a different status.
    stale: String,
}

impl Terms {
    /// Returns the current term, and whether the leader of that term has reported that it is running.
    fn count(&mut self, serving: Option<Serving>, running: bool, status: &str) -> (u64, bool) {
        let Some(serving) = serving else { return (self.count, false) };
        if self.last.as_ref() != Some(&serving) {
            self.count += 1;
            // A member always writes a new status when it takes over from another member. So the status can
            // be stale only if the same pod led the previous term.
            let same = self.last.as_ref().is_some_and(|last| last.uid == serving.uid);
            self.stale = if same { status.to_owned() } else { String::new() };
            self.last = Some(serving);
        }
        (self.count, running && status != self.stale)
    }
}

impl<S: Setting> System for Patroni<S> {
    /// Takes only the storage class from `settings`, which is a patch for Matriarch's manifest.
    async fn form(world: &E2eWorld, settings: &Value, under: Option<BackgroundLoad>) -> Result<Self> {
        let namespace = world.namespace(S::PEER).await?;
        let cluster = Cluster {
            namespace,
            name: NAME.to_owned(),
            applied: Instant::now(),
            write_service: NAME.to_owned(),
            read_service: format!("{NAME}-repl"),
        };
        objects::create(world, &cluster, S::TIMES, under, &settings["spec"]["storage"]["storageClass"])
            .await?;
        Ok(Self { cluster, terms: RefCell::default(), setting: PhantomData })
    }

    async fn remove(self, world: &E2eWorld) -> Result<()> {
        // Delete the StatefulSet first, or it would recreate its pods.
        let set = world.api::<StatefulSet>(&self.cluster.namespace);
        set.delete(NAME, &DeleteParams::background()).await.context("delete the StatefulSet")?;
        world.remove_namespace(&self.cluster.namespace).await
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Patroni has no operator and none of Matriarch's objects, such as the record. Its image offers no way
    /// to change PostgreSQL's clock.
    fn supports(fault: Fault) -> bool {
        let operator =
            matches!(fault, Fault::DeleteOperatorDown | Fault::OperatorDown | Fault::OperatorKilled);
        !operator && !fault.concerns_objects() && !fault.steps_a_clock()
    }

    /// Under Patroni, PostgreSQL restarts by itself when one of its child processes dies, so writes only
    /// pause. `AgentKilled` kills Patroni itself, so the container ends and a new term begins.
    fn expected(fault: Fault) -> Expected {
        match fault {
            Fault::Postmaster if S::RESTARTS_IN_PLACE => Expected::Pause,
            Fault::Backend | Fault::Checkpointer | Fault::Walsender => Expected::Pause,
            Fault::AgentKilled => Expected::NewEpoch,
            other => other.expected(),
        }
    }

    async fn wait_until_whole(&self, world: &E2eWorld, timeout: Duration) -> Result<Victim> {
        let what = format!("{} whole with {MEMBERS} members", S::PEER);
        let state = wait::until(&what, timeout, async || {
            let state = PatroniState::read(world, &self.cluster.namespace, NAME).await?;
            let route = state::route(world, &self.cluster.namespace, NAME).await?;
            Ok(match state.deficiency(MEMBERS, &route) {
                None => Ok(state),
                Some(why) => Err(format!("{why}: {state}")),
            })
        })
        .await?;
        self.victim(&state)
    }

    async fn current_leader(&self, world: &E2eWorld) -> Result<Victim> {
        self.victim(&PatroniState::read(world, &self.cluster.namespace, NAME).await?)
    }

    async fn wait_until_healed(&self, world: &E2eWorld, client: &ClientPod, timeout: Duration) -> Result<()> {
        wait::until("one primary, and everything agrees", timeout, async || {
            let state = PatroniState::read(world, &self.cluster.namespace, NAME).await?;
            let route = state::route(world, &self.cluster.namespace, NAME).await?;
            if let Some(why) = state.deficiency(MEMBERS, &route) {
                return Ok(Err(format!("{why}: {state}")));
            }
            for member in &state.members {
                let host = self.cluster.member_host(&member.pod.name);
                let answer = client.ask_member(world, &host, member.pod.ip.as_deref()).await?;
                let leads = state.leader.as_ref() == Some(&member.pod.name);
                if answer.server != member.pod.ip || answer.in_recovery == leads {
                    return Ok(Err(format!("{} says {answer:?}: {state}", member.pod.name)));
                }
            }
            let through = client.ask(world, &self.cluster.write_host()).await?;
            let primary = state.primary().and_then(|primary| primary.pod.ip.clone());
            wait::when(!through.in_recovery && through.server == primary, || {
                format!("the Service leads to {through:?}")
            })
        })
        .await
    }

    fn view(&self, objects: &WatchedObjects) -> Result<LeaderView> {
        let state = PatroniState::from_objects(objects, NAME);
        let primary = state.primary();
        let running = primary.is_some_and(|primary| primary.is_primary() && state.routed == primary.pod.ip);
        let status = primary.map_or_default(|primary| primary.text.as_str());
        let (term, open) = self.terms.borrow_mut().count(state.serving(), running, status);
        let routed =
            state.members.iter().find(|member| member.pod.ip.is_some() && member.pod.ip == state.routed);
        let routed = routed.map(|member| member.pod.name.clone());
        Ok(LeaderView { leader: state.leader.clone(), term, open, routed, roles: state.roles() })
    }

    /// Requests a switchover as `patronictl switchover` does, without naming a candidate.
    async fn switch_over(&self, world: &E2eWorld, leader: &Victim) -> Result<()> {
        let (namespace, pod) = (&self.cluster.namespace, &leader.pod);
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{PORT}/proxy/switchover");
        let body = json!({"leader": leader.pod}).to_string().into_bytes();
        let request = http::Request::post(path).header("content-type", "application/json").body(body)?;
        let answer = tokio::time::timeout(SWITCHOVER_TIMEOUT, world.client.request_text(request)).await;
        let answer =
            answer.context("no answer to the switchover request")?.context("ask for a switchover")?;
        ensure!(answer.starts_with("Successfully"), "Patroni refuses to switch over: {answer}");
        Ok(())
    }
}

impl<S> Patroni<S> {
    fn victim(&self, state: &PatroniState) -> Result<Victim> {
        let primary = state.primary().context("no primary")?;
        // Patroni runs as PID 1 and one child process, which correspond to our supervisor and our agent. Both
        // have the same command line, so they share one shell pattern.
        let program = "*python3' '-m' 'patroni*".to_owned();
        Ok(Victim {
            namespace: self.cluster.namespace.clone(),
            pod: primary.pod.name.clone(),
            node: primary.pod.node.clone().context("the primary has no node")?,
            container_id: primary.pod.container.clone().context("the primary has no container")?,
            pgdata: PGDATA.to_owned(),
            agent: program.clone(),
            supervisor: program,
            operator: None,
            objects: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultSequence;

    fn serving(leader: &str, uid: &str, container: &str) -> Serving {
        let text = |text: &str| text.to_owned();
        Serving { leader: text(leader), uid: text(uid), container: text(container), transitions: text("1") }
    }

    #[test]
    fn unsupported_faults_are_skipped_and_a_restart_in_place_is_no_failover() {
        type Slow = Patroni<Recommended>;
        type Fast = Patroni<Fastest>;
        assert!(!Slow::supports(Fault::RecordDeleted) && Slow::supports(Fault::Delete));
        assert_eq!(Slow::expected(Fault::Postmaster), Expected::Pause);
        assert_eq!(Fast::expected(Fault::Postmaster), Expected::NewEpoch);
        assert_eq!(Fast::expected(Fault::Backend), Expected::Pause);
        let pair = FaultSequence { first: Fault::Backend, then: Some(Fault::Delete) };
        assert_eq!(pair.expected_by(Fast::expected), Expected::NewEpoch);
    }

    #[test]
    fn another_leader_pod_or_container_is_another_term() {
        let mut terms = Terms::default();
        assert_eq!(terms.count(None, false, ""), (0, false));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "x")), true, "1"), (1, true));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "x")), true, "2"), (1, true));
        assert_eq!(terms.count(None, false, ""), (1, false), "nobody leads meanwhile");
        assert_eq!(terms.count(Some(serving("pg-1", "b", "y")), true, "3"), (2, true));
        assert_eq!(
            terms.count(Some(serving("pg-0", "c", "x")), true, "3"),
            (3, true),
            "the same name in a new pod"
        );
    }

    #[test]
    fn the_last_status_of_a_lost_container_opens_no_term() {
        let mut terms = Terms::default();
        assert_eq!(terms.count(Some(serving("pg-0", "a", "x")), true, "running 7"), (1, true));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "z")), true, "running 7"), (2, false));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "z")), false, "starting"), (2, false));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "z")), true, "running 9"), (2, true));
    }
}
