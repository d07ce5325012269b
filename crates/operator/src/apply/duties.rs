//! The duties of step 4, what each of them needs, and their results.
//!
//! [`Duties::run`] keeps a duty's error instead of returning it. So a failure holds back exactly the duties that
//! [`Duty::needs`] connects to it.
//!
//! In one sequence with early returns, a typo in the spec or a forgotten pause would let every certificate
//! expire. Applying the last accepted spec instead would undo what a user does by hand during a pause, and a
//! separate controller for certificates would race with rotations.

use futures::future::BoxFuture;

use super::error::ApplyError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    StaleRoutes,
    StaleProxyRoutes,
    /// The few writes that replace the spec's during a pause, or during the pause of a major upgrade.
    Pause,
    /// The dry run of new pod templates.
    TemplateCheck,
    CommonMetadata,
    /// The members' ServiceAccount and its rights.
    Access,
    VolumeNotes,
    DivergedWalNotes,
    SuperuserSecret,
    AppSecret,
    /// The first members will find no password of another owner in these two Secrets.
    FirstPasswords,
    /// Clients can read all authorities that they are about to need.
    ClientTrust,
    Certificates,
    /// The certificates that a member needs to start exist, even if they cannot be updated now.
    CertificatesExist,
    BackupKey,
    /// The headless, write and read Services exist.
    Services,
    /// Kubernetes accepts the changes to the headless Service and to those that the leader routes.
    ServiceChanges,
    ReportingServices,
    Proxy,
    ServiceRemoval,
    Record,
    Settings,
    /// The ConfigMap with earlier pod templates and the operator's choices.
    Templates,
    DisruptionBudget,
    NetworkPolicy,
    Repository,
    VolumeSizes,
    /// The default pool's StatefulSet, and the deletion of a pod.
    Members,
    Pools,
    WalSwitch,
    /// The requests in the members' settings, while the rest of those cannot be written.
    Requests,
    Replay,
    /// The renewal of certificates that were not written from the spec.
    Renewal,
    /// The search for deleted objects, while the spec is refused or paused.
    MissingObjects,
    /// The stop of a cluster that is held.
    Stop,
}

impl Duty {
    /// The duties that must have succeeded earlier in the same reconciliation.
    fn needs(self) -> &'static [Self] {
        match self {
            Self::StaleRoutes
            | Self::StaleProxyRoutes
            | Self::Pause
            | Self::TemplateCheck
            | Self::CommonMetadata
            | Self::Access
            | Self::VolumeNotes
            | Self::DivergedWalNotes
            | Self::SuperuserSecret
            | Self::AppSecret
            | Self::BackupKey
            | Self::Services
            | Self::ServiceChanges
            | Self::ReportingServices
            | Self::DisruptionBudget
            | Self::VolumeSizes
            | Self::Pools
            | Self::WalSwitch
            | Self::Requests
            | Self::Replay
            | Self::MissingObjects
            | Self::Stop
            | Self::Renewal => &[],
            Self::FirstPasswords => &[Self::SuperuserSecret, Self::AppSecret],
            // Clients learn of a new authority from the application's Secret.
            Self::ClientTrust => &[Self::AppSecret],
            Self::Certificates => &[Self::ClientTrust],
            Self::CertificatesExist => &[Self::Certificates],
            Self::Proxy => &[Self::Access, Self::Certificates],
            // A renamed Service stays until clients can use its successor.
            Self::ServiceRemoval => &[Self::Access, Self::Certificates, Self::Services, Self::TemplateCheck],
            Self::Record => &[Self::Access, Self::FirstPasswords, Self::CertificatesExist, Self::Services],
            // The settings can begin a major upgrade, which the volumes must know of first.
            Self::Settings => &[Self::TemplateCheck, Self::VolumeNotes, Self::Record],
            Self::Templates => &[Self::Settings],
            Self::NetworkPolicy => &[Self::TemplateCheck],
            Self::Repository => &[Self::Access, Self::TemplateCheck],
            // No pod may start without the protection that the spec asks for.
            Self::Members => &[Self::Templates, Self::NetworkPolicy],
        }
    }
}

/// The results of the duties that have run, in their order. A duty with several objects may have several.
#[derive(Debug, Default)]
pub(super) struct Duties(Vec<(Duty, Result<(), ApplyError>)>);

impl Duties {
    /// Awaits `work` unless the duty is held back. Returns its value if it succeeds.
    pub(super) fn run<'a, T: Send + 'a>(
        &'a mut self,
        duty: Duty,
        work: impl Future<Output = Result<T, ApplyError>> + Send + 'a,
    ) -> BoxFuture<'a, Option<T>> {
        let work = Box::pin(work);
        Box::pin(async move {
            if !duty.needs().iter().all(|needed| self.is_done(*needed)) {
                return None;
            }
            self.record(duty, work.await)
        })
    }

    pub(super) fn record<T>(&mut self, duty: Duty, result: Result<T, ApplyError>) -> Option<T> {
        let (value, result) = match result {
            Ok(value) => (Some(value), Ok(())),
            Err(error) => (None, Err(error)),
        };
        self.0.push((duty, result));
        value
    }

    pub(super) fn is_done(&self, duty: Duty) -> bool {
        self.0.iter().any(|(ran, _)| *ran == duty) && self.failures().all(|(failed, _)| failed != duty)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (Duty, &ApplyError)> {
        self.0.iter().filter_map(|(duty, result)| Some((*duty, result.as_ref().err()?)))
    }

    /// The failure of this duty, or the one that holds it back.
    pub(super) fn obstacle(&self, duty: Duty) -> Option<(Duty, &ApplyError)> {
        if self.is_done(duty) {
            return None;
        }
        let own = self.failures().find(|(failed, _)| *failed == duty);
        own.or_else(|| duty.needs().iter().find_map(|needed| self.obstacle(*needed)))
    }

    /// The failure that matters most: the one that holds the members back, or else the first.
    pub(super) fn main_failure(&self) -> Option<(Duty, &ApplyError)> {
        self.obstacle(Duty::Members).or(self.obstacle(Duty::Pause)).or_else(|| self.failures().next())
    }

    /// Returns the main failure, and logs the others.
    pub(super) fn into_error(self) -> Option<ApplyError> {
        let (main, _) = self.main_failure()?;
        for (duty, error) in self.failures().filter(|(duty, error)| *duty != main && !error.is_conflict()) {
            tracing::warn!(?duty, error = error.message(), "another duty has failed too");
        }
        self.0.into_iter().filter(|(duty, _)| *duty == main).find_map(|(_, result)| result.err())
    }
}
