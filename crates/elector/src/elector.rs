//! A running candidate in an election.

use std::sync::Arc;

use ha::election::{Candidate, NotInOffice, Times};
use kubernetes::{
    Calls,
    client::Clients,
    leader_election::{Election, ElectionChannels, ElectionCommand, ElectionView, Leadership, LeaseRelease},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

use crate::{
    lead::Lead,
    settings::{InvalidSettings, Settings},
};

/// Why a candidate could not step down.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepDownError {
    /// This candidate does not lead, or the requested successor is not a candidate.
    #[error(transparent)]
    NotInOffice(#[from] NotInOffice),
    /// This candidate has left the election.
    #[error("this candidate has left the election")]
    Left,
}

/// A running candidate. Prefer [`Elector::leave`] to dropping it, because only `leave` waits until the Lease
/// is released.
#[derive(Debug)]
pub struct Elector {
    handle: ElectorHandle,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    identity: String,
    name: String,
    times: Times,
}

/// A handle to a running candidate, which can be cloned and shared.
#[derive(Debug, Clone)]
pub struct ElectorHandle {
    view: watch::Receiver<ElectionView>,
    commands: mpsc::Sender<ElectionCommand>,
    active_work: Arc<watch::Sender<usize>>,
}

impl Elector {
    /// Starts the candidate.
    ///
    /// # Errors
    /// If the settings are invalid.
    pub fn start(clients: &Clients, settings: Settings) -> Result<Self, InvalidSettings> {
        let times = settings.check()?;
        let identity = settings.identity();
        let mut candidate =
            Candidate::new(&identity, times).standing(settings.name.as_str(), settings.priority);
        if settings.fresh_is_free {
            candidate = candidate.taking_fresh();
        }
        let calls = Calls::new(clients.calls.clone(), times.call());
        let election =
            Election::new(&calls, clients.watches.clone(), settings.namespace, settings.election, candidate);
        let (view_sender, view) = watch::channel(ElectionView::default());
        let (commands, received) = mpsc::channel(8);
        let (active_work, counted) = watch::channel(0);
        let (stop, stopped) = oneshot::channel::<()>();
        let channels = ElectionChannels { view: view_sender, commands: received, active_work: counted };
        let task = tokio::spawn(election.run(channels, async {
            // Dropping the `Elector` drops the sender, which stops the election, too.
            let _ = stopped.await;
        }));
        let handle = ElectorHandle { view, commands, active_work: Arc::new(active_work) };
        Ok(Self { handle, stop, task, identity, name: settings.name, times })
    }

    /// The candidate's identity, which is unique to this start of the process.
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// The candidate's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The intervals and timeouts that are derived from the Lease's TTL.
    pub fn times(&self) -> &Times {
        &self.times
    }

    /// Returns a receiver for this candidate's view of the election, which is notified of every change.
    pub fn view(&self) -> watch::Receiver<ElectionView> {
        self.handle.view()
    }

    /// A handle that can be shared.
    pub fn handle(&self) -> ElectorHandle {
        self.handle.clone()
    }

    /// Waits until this process leads.
    pub async fn lead(&self) -> Lead {
        self.handle.lead().await
    }

    /// Ends this candidate's term and hands the Lease to the candidate named `to`. If `to` is `None`, the
    /// successor is the candidate with the highest priority. Returns after every [`Lead`] of the term has
    /// been dropped and the Lease is released, or after about half a TTL of failed releases. The candidate
    /// then keeps trying in the background, and may lead again if the release has failed for one TTL.
    ///
    /// # Errors
    /// If this candidate does not lead, or no candidate is named `to`.
    pub async fn step_down(&self, to: Option<&str>) -> Result<(), StepDownError> {
        self.handle.step_down(to).await
    }

    /// Leaves the election. A leader first ends its term. It releases the Lease as soon as every [`Lead`] has
    /// been dropped or the term's deadline has passed.
    pub async fn leave(self) {
        let _ = self.stop.send(());
        if let Err(error) = self.task.await {
            tracing::error!(error = telemetry::report(&error), "the task of the election failed");
        }
    }
}

impl ElectorHandle {
    /// Returns a receiver for this candidate's view of the election, which is notified of every change.
    pub fn view(&self) -> watch::Receiver<ElectionView> {
        self.view.clone()
    }

    /// Waits until this process leads.
    pub async fn lead(&self) -> Lead {
        let mut view = self.view.clone();
        loop {
            let leadership = view.wait_for(|view| view.leadership.leads()).await.map(|view| view.leadership);
            match leadership {
                Ok(Leadership::Leading { epoch, .. }) => return Lead::new(view, epoch, &self.active_work),
                Ok(_) => {}
                // The candidate has left, so this process never leads again.
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// See [`Elector::step_down`].
    ///
    /// # Errors
    /// As for [`Elector::step_down`], and also if this candidate has left the election.
    pub async fn step_down(&self, to: Option<&str>) -> Result<(), StepDownError> {
        self.step_down_and_confirm(to).await.map(drop)
    }

    /// Like [`ElectorHandle::step_down`], but also returns whether the Lease was released.
    pub(crate) async fn step_down_and_confirm(
        &self,
        to: Option<&str>,
    ) -> Result<LeaseRelease, StepDownError> {
        let (answer, answered) = oneshot::channel();
        let command = ElectionCommand::StepDown { to: to.map(ToOwned::to_owned), answer };
        self.commands.send(command).await.map_err(|_| StepDownError::Left)?;
        Ok(answered.await.map_err(|_| StepDownError::Left)??)
    }
}
