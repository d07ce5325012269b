//! Carries out a major upgrade. The protocol orders the steps of the pause, and [`jobs`] runs the others.
//!
//! | step | module | runs on |
//! |---|---|---|
//! | check | [`check`], [`obstacles`] | the leader, while clients work |
//! | stop, convert, link | [`attempt`] | all members but shadows, in the old image |
//! | start, or the way back | [`outcome`] | the same members |
//! | finish | [`jobs`] | the leader, in the new image |

pub(crate) mod attempt;
mod check;
pub(crate) mod continuity;
pub(crate) mod jobs;
mod obstacles;
pub(crate) mod outcome;
pub(crate) mod pause_clock;
mod state;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use ha::{AttemptStep, ConvertedCopy, Record, UpgradeProgress};
use parking_lot::Mutex;
use postgres::Layout;
use postgres::files::off_thread;
use postgres::upgrade::{self, PreparedDirectory, Proof, VolumeFitness};
use tokio::sync::watch;

use crate::backups::major_upgrade::LastWal;
use crate::configuration::agent_config::AgentConfig;
use crate::member::Member;
use crate::supervisor::next_container::NextContainer;
pub(crate) use state::UpgradeState;

const NEXT_POLL_INTERVAL: Duration = Duration::from_secs(1);
const VOLUME_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The member together with the state of its upgrade.
pub(crate) struct UpgradeContext {
    member: Arc<Member>,
    upgrade: SharedUpgrade,
}

impl UpgradeContext {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self { upgrade: SharedUpgrade::new(&member.config), member }
    }

    pub(crate) fn state(&self) -> UpgradeState {
        self.upgrade.get()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<UpgradeState> {
        self.upgrade.state.subscribe()
    }
}

impl Deref for UpgradeContext {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

/// What the acts and jobs of an upgrade share.
struct SharedUpgrade {
    state: watch::Sender<UpgradeState>,
    results: Mutex<StepResults>,
    /// Whoever changes `pgdata.upgrade` holds this lock.
    directory: tokio::sync::Mutex<()>,
    next: NextContainer,
}

/// Each result is good for one run of the step that takes it.
#[derive(Default)]
struct StepResults {
    prepared: Option<PreparedDirectory>,
    last_wal: Option<LastWal>,
    proof: Option<Proof>,
}

impl SharedUpgrade {
    fn new(config: &AgentConfig) -> Self {
        Self {
            state: watch::Sender::default(),
            results: Mutex::default(),
            directory: tokio::sync::Mutex::default(),
            next: NextContainer::new(&config.places),
        }
    }

    fn get(&self) -> UpgradeState {
        self.state.borrow().clone()
    }

    fn update(&self, change: impl FnOnce(&mut UpgradeState)) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }

    async fn wait_until(&self, holds: impl FnMut(&UpgradeState) -> bool) {
        // `self` has the sender, so the channel cannot close.
        self.state.subscribe().wait_for(holds).await.ok();
    }

    fn announce(&self, system_identifier: u64, step: AttemptStep) {
        self.update(|state| state.progress = Some(UpgradeProgress { system_identifier, step }));
    }

    /// Shows `upgrade.json` to the protocol, and returns whether it exists. A cancelled act may have stored it.
    async fn read_marker(&self, layout: &Layout) -> anyhow::Result<bool> {
        let layout = layout.clone();
        let converted = off_thread::run(move || upgrade::load_marker(&layout))
            .await?
            .map(|marker| ConvertedCopy { major: marker.major, system_identifier: marker.system_identifier });
        self.update(|state| state.converted = converted);
        Ok(converted.is_some())
    }
}

/// Finds out what an earlier agent process has left. Call this before the first view.
pub(crate) async fn start(context: &Arc<UpgradeContext>) -> anyhow::Result<()> {
    let (server, shared) = (&context.server, &context.upgrade);
    let led_attempt = |record: Record| record.upgrade.is_some() && record.names(&context.id());
    let may_have_converted = context.promise.get().last_record.is_some_and(led_attempt)
        && server.postmaster.current_state().pid().is_none();
    let layout = server.layout.clone();
    let is_disabled = off_thread::run(move || upgrade::is_disabled(&layout)).await;
    shared.update(|state| state.needs_revert = may_have_converted || is_disabled);
    if !shared.read_marker(&server.layout).await? {
        tokio::spawn(outcome::remove_former_directory(server.layout.clone()));
    }
    tokio::spawn(watch_volume(Arc::clone(context)));
    tokio::spawn(watch_next_container(Arc::clone(context)));
    Ok(())
}

async fn watch_next_container(context: Arc<UpgradeContext>) {
    let mut config = context.cluster_config.subscribe();
    loop {
        if context.settings().is_ok_and(|settings| settings.upgrade.is_some()) {
            let found = context.upgrade.next.major().await;
            let found = found.map(|major| major.0).map_err(|error| telemetry::report(&error));
            context.upgrade.update(|state| state.next_major = Some(found));
            tokio::time::sleep(NEXT_POLL_INTERVAL).await;
        } else {
            context.upgrade.update(|state| state.next_major = None);
            if config.changed().await.is_err() {
                return;
            }
        }
    }
}

async fn watch_volume(context: Arc<UpgradeContext>) {
    let mut config = context.cluster_config.subscribe();
    loop {
        if context.settings().is_ok_and(|settings| settings.upgrade.is_some()) {
            let found = VolumeFitness::probe(&context.server.layout).await;
            context.upgrade.update(|state| state.volume = Some(found));
            tokio::time::sleep(VOLUME_PROBE_INTERVAL).await;
        } else {
            context.upgrade.update(|state| state.volume = None);
            if config.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Logs how long `work` takes. The log is the only place that shows what a pause consisted of.
fn timed<T>(step: &'static str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    let work = Box::pin(work);
    async move {
        let began = tokio::time::Instant::now();
        let outcome = work.await;
        tracing::info!(step, millis = millis(began.elapsed()), "a step of the major upgrade has ended");
        outcome
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
