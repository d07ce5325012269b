//! Patroni as a system under fault: the same PostgreSQL, nodes, clients and faults as ours, deployed as its
//! documentation recommends for Kubernetes, with its recommended and with its fastest legal settings.
//!
//! This module decides what counts as a term of Patroni, and when its cluster is healthy. It must never help Patroni or
//! hinder it: only faults that the rig caused are ended, nothing is restarted, and where the manifests have a choice,
//! they take what is better for Patroni.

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

use super::load::Load;
use super::objects::Objects;
use super::system::{MEMBERS, System, View};
use crate::client::Client;
use crate::cluster::{Cluster, HEAL};
use crate::faults::{Expected, Fault, Victim};
use crate::wait;
use crate::world::World;
use state::{Serving, State};

/// The name of the cluster, of its write Service and of its leader lock.
const NAME: &str = "pg";
/// PGDATA, as in `patroni.yml`.
const PGDATA: &str = "/var/lib/postgresql/data/pgdata";
/// Patroni's REST API.
const PORT: u16 = 8008;
/// Timeout of a switchover request. Patroni answers only when the switchover is complete.
const SWITCHOVER: Duration = Duration::from_secs(60);

/// A set of Patroni's timing settings.
pub(crate) trait Setting {
    /// The name in results and tables.
    const PEER: &'static str;
    /// Its part of the dynamic configuration, as YAML.
    const TIMES: &'static str;
    /// Whether Patroni restarts a dead postmaster in place, and fails over only if the restart fails.
    const RESTARTS_IN_PLACE: bool;
}

/// Patroni's defaults.
#[derive(Debug)]
pub(crate) struct Recommended;

/// The shortest times that Patroni accepts.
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

/// One cluster of Patroni.
#[derive(Debug)]
pub(crate) struct Patroni<S> {
    cluster: Cluster,
    terms: RefCell<Terms>,
    setting: PhantomData<S>,
}

/// Counts the terms of Patroni. Its own number of transitions stays the same when a member takes the lock again after
/// its pod or container was lost, but for clients that is a failover like any other.
#[derive(Debug, Default)]
struct Terms {
    count: u64,
    last: Option<Serving>,
    /// The last status that the leader wrote before its container was lost. Until it writes another one, it is not
    /// known to serve.
    stale: String,
}

impl Terms {
    /// Returns the current term, and whether its leader has reported that it runs.
    fn count(&mut self, serving: Option<Serving>, running: bool, account: &str) -> (u64, bool) {
        let Some(serving) = serving else { return (self.count, false) };
        if self.last.as_ref() != Some(&serving) {
            self.count += 1;
            // A member that takes over from another one writes a new status. Only a member that led before can have
            // left an old one.
            let same = self.last.as_ref().is_some_and(|last| last.uid == serving.uid);
            self.stale = if same { account.to_owned() } else { String::new() };
            self.last = Some(serving);
        }
        (self.count, running && account != self.stale)
    }
}

impl<S: Setting> System for Patroni<S> {
    const PEER: &'static str = S::PEER;

    /// `settings` are changes of our own manifest; Patroni has settings of its own.
    async fn form(world: &World, _settings: &Value, under: Option<Load>) -> Result<Self> {
        let namespace = world.namespace(S::PEER).await?;
        let cluster = Cluster {
            namespace,
            name: NAME.to_owned(),
            applied: Instant::now(),
            write_service: NAME.to_owned(),
            read_service: format!("{NAME}-repl"),
        };
        objects::create(world, &cluster, S::TIMES, under).await?;
        Ok(Self { cluster, terms: RefCell::default(), setting: PhantomData })
    }

    async fn remove(self, world: &World) -> Result<()> {
        // Delete the StatefulSet first, or it would recreate its pods.
        let set = world.api::<StatefulSet>(&self.cluster.namespace);
        set.delete(NAME, &DeleteParams::background()).await.context("delete the StatefulSet")?;
        world.remove_namespace(&self.cluster.namespace).await
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Patroni has no operator, and does not store its leader in a Lease.
    fn supports(fault: Fault) -> bool {
        let operator =
            matches!(fault, Fault::DeleteOperatorDown | Fault::OperatorDown | Fault::OperatorKilled);
        !operator && !fault.concerns_objects() && !fault.steps_a_clock()
    }

    /// PostgreSQL restarts by itself when one of its child processes dies. Patroni is PID 1 of the container, so the
    /// container ends with it.
    fn expected(fault: Fault) -> Expected {
        match fault {
            Fault::Postmaster if S::RESTARTS_IN_PLACE => Expected::Pause,
            Fault::Backend | Fault::Checkpointer | Fault::Walsender => Expected::Pause,
            Fault::AgentKilled => Expected::NewEpoch,
            other => other.expected(),
        }
    }

    async fn whole(&self, world: &World, bound: Duration) -> Result<Victim> {
        let what = format!("{} whole with {MEMBERS} members", S::PEER);
        let (state, _) = wait::until(&what, bound, async || {
            let state = State::read(world, &self.cluster.namespace, NAME).await?;
            let route = state::route(world, &self.cluster.namespace, NAME).await?;
            Ok(match state.deficiency(MEMBERS, &route) {
                None => Ok(state),
                Some(why) => Err(format!("{why}: {state}")),
            })
        })
        .await?;
        self.victim(&state)
    }

    async fn current_leader(&self, world: &World) -> Result<Victim> {
        self.victim(&State::read(world, &self.cluster.namespace, NAME).await?)
    }

    async fn wait_until_healed(&self, world: &World, client: &Client) -> Result<()> {
        wait::until("one primary, and everything agrees", HEAL, async || {
            let state = State::read(world, &self.cluster.namespace, NAME).await?;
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
        .map(drop)
    }

    fn view(&self, objects: &Objects) -> Result<View> {
        let state = State::from_objects(objects, NAME);
        let primary = state.primary();
        let running = primary.is_some_and(|primary| primary.is_primary() && state.routed == primary.pod.ip);
        let account = primary.map(|primary| primary.text.as_str()).unwrap_or_default();
        let (term, open) = self.terms.borrow_mut().count(state.serving(), running, account);
        let routed =
            state.members.iter().find(|member| member.pod.ip.is_some() && member.pod.ip == state.routed);
        let routed = routed.map(|member| member.pod.name.clone());
        Ok(View { leader: state.leader.clone(), term, open, routed, roles: state.roles() })
    }

    /// Asks as `patronictl switchover` does, without naming a candidate.
    async fn switch_over(&self, world: &World, leader: &Victim) -> Result<()> {
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}:{PORT}/proxy/switchover",
            self.cluster.namespace, leader.pod
        );
        let body = json!({"leader": leader.pod}).to_string().into_bytes();
        let request = http::Request::post(path).header("content-type", "application/json").body(body)?;
        let answer = tokio::time::timeout(SWITCHOVER, world.client.request_text(request));
        let answer =
            answer.await.with_context(|| format!("no answer to a switchover within {SWITCHOVER:?}"))?;
        let answer = answer.context("ask for a switchover")?;
        ensure!(answer.starts_with("Successfully"), "Patroni refuses to switch over: {answer}");
        Ok(())
    }
}

impl<S> Patroni<S> {
    fn victim(&self, state: &State) -> Result<Victim> {
        let primary = state.primary().context("no primary")?;
        // As PID 1 Patroni starts itself again as a child, under the same command line.
        let program = "*python3' '-m' 'patroni*".to_owned();
        Ok(Victim {
            namespace: self.cluster.namespace.clone(),
            pod: primary.pod.name.clone(),
            node: primary.pod.node.clone().context("the primary has no node")?,
            container: api::names::CONTAINER.to_owned(),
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
    fn what_it_lacks_is_not_measured_and_what_it_mends_in_place_is_no_failover() {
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
    fn what_a_lost_container_said_last_opens_no_term() {
        let mut terms = Terms::default();
        assert_eq!(terms.count(Some(serving("pg-0", "a", "x")), true, "running 7"), (1, true));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "z")), true, "running 7"), (2, false));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "z")), false, "starting"), (2, false));
        assert_eq!(terms.count(Some(serving("pg-0", "a", "z")), true, "running 9"), (2, true));
    }
}
