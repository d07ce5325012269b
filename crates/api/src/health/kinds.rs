//! The types of conditions, and what each of them means.

use super::{Level, Reason, status_text};

/// The types of the conditions in `status.conditions`. The list is frozen: a new problem is a [`Reason`].
///
/// The Events about conditions are sent in this order.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
pub enum Kind {
    /// False if the operator refuses a spec that the API server has admitted.
    SpecValid,
    /// True if a roll-out was reverted because the first updated member did not become healthy (K12).
    RollOutHalted,
    /// True while a major upgrade cannot begin, or has failed. The reason is the code of the first obstacle.
    UpgradeBlocked,
    /// True when the leader is ready and the Service `<cluster>-pgwrite` routes to it in the current epoch, unless
    /// a restore was skipped. At a standby site, true when a member serves reads, unless neither site is active.
    Ready,
    /// True while a member's volume hangs, fails or holds damaged data, and until that member reports otherwise. The reason is the fault. Absent without one.
    VolumeFaulty,
    /// With `storage.autoGrow`: true while a volume is 80 % full and does not grow.
    StorageLow,
    /// True when a restored cluster has the data that was asked for; Unknown if it may lack some.
    Restored,
    /// True if `bootstrap.restore` was not carried out, because the cluster already had data.
    RestoreSkipped,
    /// True if `bootstrap.import` was not carried out, because the cluster already had data or restored some.
    ImportSkipped,
    /// True if the source was written to during the import, so that the copy lacks those writes; Unknown if the source could not tell.
    ImportSourceChanged,
    /// True while a password in a Secret looks like a hash, or has characters that its user has probably not meant.
    PasswordSuspicious,
    /// True while a key of a Secret's template cannot be built, so that it is missing or keeps its last value.
    SecretKeysMissing,
    /// True unless a certificate is missing, expired or overdue for renewal, or the certificate from `spec.tls` cannot be used.
    CertificatesValid,
    /// True when there is a backup and the write-ahead log is archived.
    BackupHealthy,
    /// True while objects or members are being changed.
    Progressing,
    /// For Helm and Flux: true while a cluster is not yet as its spec says. It repeats another condition.
    Reconciling,
    /// For Helm and Flux: true if an object cannot become as its spec says until a user acts. It repeats another condition.
    Stalled,
    /// True while a member is missing, is not ready, or reports a problem. Waiting for a running import does not count.
    Degraded,
    /// True while enough standbys are ready to acknowledge commits. A failover may need more standbys.
    /// In a cluster with several instances, it is false without a ready standby, even if commits need none.
    QuorumAvailable,
    /// True while members that can lead share a node, or all of several session proxies do.
    NodeShared,
    /// True when the members outside the leader's zone have every acknowledged commit and can elect a leader.
    /// Absent while all members are in one zone.
    SurvivesZoneLoss,
    /// With `logicalReplication`: true when every synchronous standby has every logical slot, and none is lost or about to be.
    LogicalSlotsProtected,
    /// True while the roll-out of the operator's new default PostgreSQL image is postponed.
    UpdateWaiting,
    /// True when the operator knows of a newer minor version of PostgreSQL than a member runs.
    ImageOutdated,
    /// True while a member may run an agent of an earlier revision, which can do less than the operator's. The message says how to update it.
    AgentOutdated,
    /// True when a member needs a restart to apply changed parameters.
    PendingRestart,
    /// True while a member keeps diverged WAL, which is WAL that the leader's history lacks (§4 step 10).
    DivergedMember,
    /// True while the password in one of the cluster's Secrets fails, because the role was changed with SQL.
    /// With two sites, also while a takeover would change a password.
    PasswordsDiffer,
    /// True while this cluster's stuck roll-out keeps the operator's new default image from other clusters.
    UpdateBlocking,
    /// True while the standby site could take over. Otherwise its message names the first obstacle.
    StandbySiteCurrent,
    /// Exists while the site's group has files of another database or key.
    SiteConflict,
    /// Exists while `status.site.warnings` has entries, and has the reason of the first. It refuses nothing.
    SiteWarning,
    /// On a PostgresRole: false while nothing declares the database that the role's Secret names.
    DatabaseDeclared,
    /// On a PostgresDatabase: true while a role keeps its rights although the spec does not name its namespace.
    RoleOfOtherNamespace,
    /// On a PostgresRole or PostgresDatabase: true while a role has other rights than the spec gives, which the primary does not change by itself.
    RightsDiffer,
    /// True while the superuser can log in over the network although the spec does not ask for that.
    SuperuserOverNetwork,
    /// True while a repository's archive lacks some of the WAL that was written after its last backup.
    ArchiveGap,
    /// True when the last restore drill has passed.
    RestoreDrillPassed,
    /// True when the Services `<cluster>-pgproxy` and `<cluster>-pgproxy-read` route to as many session proxies as the spec asks for.
    ProxyReady,
    /// True while a session proxy or a sidecar is older than the last release; Unknown while the leader has not reported their revisions.
    ProxyOutdated,
}

/// What a type of condition means.
#[derive(Clone, Copy, Debug)]
pub struct Traits {
    /// The status that means that all is well.
    pub good: bool,
    /// How much another status matters. A harmless reason lowers it, see [`Level::of`].
    pub level: Level,
    /// Which statuses cause an Event. [`Kind::sends_event`] has the exceptions by reason.
    pub event: EventRule,
    /// What the condition needs in order to be meaningful.
    pub needs: &'static [Need],
}

impl Traits {
    /// The traits that are assumed for a type of a newer release.
    pub(super) const PROBLEM: Self =
        Self { good: false, level: Level::Attention, event: EventRule::Never, needs: &[] };
}

/// Which statuses of a cluster's condition make the operator send a warning Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventRule {
    /// None does.
    Never,
    /// The opposite of the good status does.
    WhenBad,
    /// The opposite of the good status does, and so does `Unknown`.
    UnlessGood,
}

/// A state of the cluster without which a condition would mislead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The cluster is not being deleted. During a deletion, the condition is removed.
    Undeleted,
    /// The cluster is not stopped. In a stopped one, the condition is false with the reason `Stopped`.
    Running,
    /// The cluster is not a standby site, which has no primary. There, the condition is absent.
    ActiveSite,
}

impl Kind {
    /// Every type, in the order of its declaration.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// What this type means.
    pub fn traits(self) -> Traits {
        use EventRule::{Never, UnlessGood, WhenBad};
        use Level::{Attention, Note};
        use Need::{ActiveSite, Running, Undeleted};

        let (good, level, event, needs): (_, _, _, &[Need]) = match self {
            Self::SpecValid | Self::CertificatesValid => (true, Attention, WhenBad, &[]),
            Self::RollOutHalted
            | Self::UpgradeBlocked
            | Self::StorageLow
            | Self::RestoreSkipped
            | Self::ImportSkipped
            | Self::PasswordSuspicious
            | Self::SecretKeysMissing => (false, Attention, WhenBad, &[]),
            Self::Ready => (true, Attention, UnlessGood, &[Undeleted, Running]),
            Self::VolumeFaulty => (false, Attention, WhenBad, &[Undeleted]),
            Self::Restored => (true, Attention, UnlessGood, &[]),
            Self::ImportSourceChanged => (false, Attention, UnlessGood, &[]),
            Self::BackupHealthy => (true, Attention, WhenBad, &[Running, ActiveSite]),
            Self::Progressing | Self::NodeShared => (false, Note, Never, &[Undeleted]),
            Self::Reconciling | Self::Stalled | Self::ProxyOutdated => {
                (false, Attention, Never, &[Undeleted])
            }
            Self::Degraded => (false, Attention, Never, &[Undeleted, Running]),
            Self::QuorumAvailable => (true, Attention, Never, &[Undeleted, Running, ActiveSite]),
            Self::SurvivesZoneLoss => (true, Note, Never, &[Undeleted, ActiveSite]),
            Self::LogicalSlotsProtected | Self::ProxyReady => {
                (true, Attention, Never, &[Undeleted, ActiveSite])
            }
            Self::UpdateWaiting
            | Self::ImageOutdated
            | Self::AgentOutdated
            | Self::PendingRestart
            | Self::SuperuserOverNetwork => (false, Note, Never, &[]),
            Self::DivergedMember
            | Self::PasswordsDiffer
            | Self::UpdateBlocking
            | Self::SiteConflict
            | Self::SiteWarning
            | Self::RoleOfOtherNamespace
            | Self::RightsDiffer => (false, Attention, Never, &[]),
            Self::StandbySiteCurrent => (true, Attention, Never, &[Undeleted]),
            Self::DatabaseDeclared | Self::RestoreDrillPassed => (true, Attention, Never, &[]),
            Self::ArchiveGap => (false, Attention, Never, &[ActiveSite]),
        };
        Traits { good, level, event, needs }
    }

    /// Whether the condition is meaningful only with `need`.
    pub fn needs(self, need: Need) -> bool {
        self.traits().needs.contains(&need)
    }

    /// Whether the operator sends a warning Event when a cluster's condition gets this status and reason.
    pub fn sends_event(self, status: &str, reason: Reason) -> bool {
        let is_exempt = match self {
            // The condition `RestoreSkipped` sends the same warning.
            Self::Ready => reason == Reason::RestoreSkipped,
            // The certificates are still being issued.
            Self::CertificatesValid => reason == Reason::ObjectRefused,
            // The other reasons repeat the leader's report.
            Self::BackupHealthy => reason != Reason::BackupKeyLost,
            _ => false,
        };
        let is_planned = matches!(reason, Reason::Initialising | Reason::Upgrading);
        let Traits { good, event, .. } = self.traits();
        let is_due = match event {
            EventRule::Never => false,
            EventRule::WhenBad => status == status_text(Some(!good)),
            EventRule::UnlessGood => status != status_text(Some(good)),
        };
        (is_due && !is_exempt && !is_planned) || reason.warns_while_good()
    }

    /// The name in `status.conditions`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Compares with the `type` of a condition that Kubernetes has stored.
impl PartialEq<Kind> for String {
    fn eq(&self, other: &Kind) -> bool {
        self == other.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind, Reason};

    #[test]
    fn the_types_are_frozen() {
        let frozen = "AgentOutdated ArchiveGap BackupHealthy CertificatesValid DatabaseDeclared Degraded \
            DivergedMember ImageOutdated ImportSkipped ImportSourceChanged LogicalSlotsProtected \
            NodeShared PasswordSuspicious PasswordsDiffer PendingRestart Progressing ProxyOutdated \
            ProxyReady QuorumAvailable Ready Reconciling RestoreDrillPassed RestoreSkipped \
            Restored RightsDiffer RoleOfOtherNamespace RollOutHalted SecretKeysMissing \
            SiteConflict SiteWarning SpecValid Stalled StandbySiteCurrent StorageLow \
            SuperuserOverNetwork SurvivesZoneLoss UpdateBlocking UpdateWaiting UpgradeBlocked \
            VolumeFaulty";
        let mut names: Vec<_> = Kind::ALL.iter().map(|kind| kind.as_str()).collect();
        names.sort_unstable();
        assert_eq!(
            names.join(" "),
            frozen,
            "the types of conditions are frozen: a new problem is a reason of an existing type"
        );
    }

    #[test]
    fn an_event_depends_on_the_status_and_on_the_reason() {
        for (kind, status, reason, is_sent) in [
            (Kind::Ready, "True", Reason::Writable, false),
            (Kind::Ready, "False", Reason::NoMaster, true),
            (Kind::Ready, "Unknown", Reason::RecordLost, true),
            (Kind::Ready, "False", Reason::Initialising, false),
            (Kind::Ready, "False", Reason::RestoreSkipped, false),
            (Kind::SpecValid, "True", Reason::Accepted, false),
            (Kind::SpecValid, "True", Reason::AcceptedWithWarnings, true),
            (Kind::RestoreSkipped, "True", Reason::RestoreSkipped, true),
            (Kind::RestoreSkipped, "Unknown", Reason::OriginUnknown, false),
            (Kind::CertificatesValid, "False", Reason::ObjectRefused, false),
            (Kind::BackupHealthy, "False", Reason::BackupFails, false),
            (Kind::BackupHealthy, "False", Reason::BackupKeyLost, true),
            (Kind::Degraded, "True", Reason::MembersMissing, false),
        ] {
            assert_eq!(kind.sends_event(status, reason), is_sent, "{kind} {status} {reason}");
        }
    }
}
