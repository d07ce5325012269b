//! What this agent process knows about an upgrade, and what the protocol and the operator see of that.

use std::time::Duration;

use api::major_upgrade::{UpgradeObstacle, UpgradeReport, UpgradeSettings};
use ha::{ConvertedCopy, Instant, MemberName, Record, UpgradeOffer, UpgradeProgress, UpgradeView};
use postgres::upgrade::VolumeFitness;

use super::millis;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct UpgradeState {
    /// The version in the container `next`, or why it is unknown. `None` while no upgrade is wanted.
    pub(super) next_major: Option<Result<u16, String>>,
    /// `None` while no upgrade is wanted.
    pub(crate) volume: Option<VolumeFitness>,
    /// The other electable members. The main loop keeps this and the next two fields current during the check.
    pub(super) standbys: Vec<MemberName>,
    pub(super) member_obstacles: Vec<UpgradeObstacle>,
    /// The new system for which all electable members have written their checkpoints.
    pub(super) checkpointed_for: Option<u64>,
    /// The result of the check or of the finish.
    pub(super) report: UpgradeReport,
    /// The attempt that `report.request` asks for.
    pub(super) offer: Option<UpgradeOffer>,
    pub(super) progress: Option<UpgradeProgress>,
    pub(crate) converted: Option<ConvertedCopy>,
    pub(super) needs_revert: bool,
    /// Probes that began earlier describe a control file that has been replaced since.
    pub(crate) control_file_changed_at: Instant,
    /// The digest of the last attempt that failed, and the first cause that became known.
    failure: Option<(String, String)>,
    /// The digest of a committed upgrade, and the last error of its finish.
    pub(super) unfinished: Option<(String, String)>,
    pub(super) paused_at: Option<Instant>,
    pub(super) pause: Option<Duration>,
}

impl UpgradeState {
    /// `major` is that of this container's programs.
    pub(crate) fn into_view(self, wanted: Option<&UpgradeSettings>, major: Option<u16>) -> UpgradeView {
        let has_consent = wanted.is_some_and(|wanted| {
            wanted.may_begin
                && wanted.digest == self.report.digest
                && wanted.consent.is_some()
                && wanted.consent == self.report.request
        });
        UpgradeView {
            major,
            next_major: self.next_major.and_then(Result::ok),
            wanted: wanted.and_then(|wanted| u16::try_from(wanted.to).ok()),
            offer: self.offer.filter(|_| has_consent && self.member_obstacles.is_empty()),
            progress: self.progress,
            converted: self.converted,
            needs_revert: self.needs_revert,
        }
    }

    /// Leaves out whatever was found for other settings, or for an earlier upgrade.
    pub(crate) fn into_report(self, wanted: &UpgradeSettings, record: &Record) -> UpgradeReport {
        let is_committed = is_committed(wanted, record);
        let found = if self.report.digest == wanted.digest { self.report } else { UpgradeReport::default() };
        let failure = if is_committed { self.unfinished } else { self.failure };
        let failure = failure.filter(|(digest, _)| *digest == wanted.digest && found.finished.is_none());
        let report = UpgradeReport {
            digest: wanted.digest.clone(),
            failure: failure.map(|(_, why)| why).or(found.failure),
            pause_ms: self.pause.filter(|_| is_committed).map(millis),
            ..found
        };
        report.within_limits()
    }

    /// Notes why the record's attempt has failed, unless that is known. Later causes follow from the first.
    pub(super) fn note_failure(&mut self, record: &Record, why: String) {
        if let Some(digest) = &record.attempted_upgrade
            && self.failure.as_ref().is_none_or(|(known, _)| known != digest)
        {
            tracing::warn!(why, "the major upgrade has failed");
            self.failure = Some((digest.clone(), why));
        }
    }

    pub(super) fn withdraw_offer(&mut self) {
        (self.offer, self.report.request) = (None, None);
    }
}

pub(super) fn is_committed(wanted: &UpgradeSettings, record: &Record) -> bool {
    record.upgraded.as_ref().is_some_and(|upgraded| i32::from(upgraded.major) == wanted.to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::record;

    fn asking() -> (UpgradeState, UpgradeSettings) {
        let (digest, token) = ("first".to_owned(), Some("token".to_owned()));
        let upgrade = ha::Upgrade { major: 18, system_identifier: 2, max_pause_millis: 20_000, run: None };
        let state = UpgradeState {
            offer: Some(UpgradeOffer { digest: digest.clone(), upgrade }),
            report: UpgradeReport {
                digest: digest.clone(),
                request: token.clone(),
                ..UpgradeReport::default()
            },
            ..UpgradeState::default()
        };
        (
            state,
            UpgradeSettings { to: 18, digest, may_begin: true, consent: token, ..UpgradeSettings::default() },
        )
    }

    #[test]
    fn an_attempt_needs_consent_to_its_own_request() {
        let is_offered = |change: fn(&mut UpgradeSettings)| {
            let (state, mut wanted) = asking();
            change(&mut wanted);
            state.into_view(Some(&wanted), Some(17)).offer.is_some()
        };
        assert!(is_offered(|_| {}));
        assert!(!is_offered(|wanted| wanted.consent = None));
        assert!(!is_offered(|wanted| wanted.consent = Some("earlier".into())));
        assert!(!is_offered(|wanted| wanted.may_begin = false));
        assert!(!is_offered(|wanted| wanted.digest = "second".into()));
    }

    #[test]
    fn a_report_has_the_first_cause_and_nothing_about_other_settings() {
        let (mut state, mut wanted) = asking();
        let record = Record { attempted_upgrade: Some(wanted.digest.clone()), ..record(0, 1) };
        state.note_failure(&record, "no space".into());
        state.note_failure(&record, "a step failed".into());
        assert_eq!(state.clone().into_report(&wanted, &record).failure.as_deref(), Some("no space"));

        wanted.digest = "second".into();
        let empty = UpgradeReport { digest: "second".into(), ..UpgradeReport::default() };
        assert_eq!(state.into_report(&wanted, &record), empty);
    }

    #[test]
    fn an_error_of_the_finish_is_reported_until_it_succeeds() {
        let (mut state, wanted) = asking();
        let upgraded = ha::Upgraded { major: 18, epoch: ha::Epoch(2), run: None, former: vec![1] };
        let record = Record { upgraded: Some(Box::new(upgraded)), ..record(0, 3) };
        state.unfinished = Some((wanted.digest.clone(), "no session".into()));
        assert_eq!(state.clone().into_report(&wanted, &record).failure.as_deref(), Some("no session"));

        state.report.finished = Some(18);
        assert_eq!(state.into_report(&wanted, &record).failure, None);
    }
}
