//! Collects what the agent's checks find out about this member.
//!
//! To add a warning, give it a [`Reason`] in the catalogue, and call [`SharedFindings::set`] after each check.
//! The main loop takes it from here to the log, an Event, `/status` and the metric `warnings`, and the plugin
//! reads it in `/status`. A check that has failed knows nothing, so it must not call `set`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::health::Reason;
use ha::Instant;
use parking_lot::Mutex;
use serde::Serialize;

/// A warning whose numbers have changed is announced again after a pause, which doubles each time. It
/// stays short, because the numbers may tell how soon a volume is full.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_mins(2);

/// The findings, for the checks that set them and the main loop that reports them. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedFindings(Arc<Mutex<Findings>>);

/// The warnings for users, and the values that programs need besides.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    pub(crate) warnings: Warnings,
    /// The leader only: transactions with so many savepoints that a standby rejects connections (P29).
    pub(crate) many_savepoints: Vec<String>,
    /// Diverged WAL that the agent saved before a rewind or clone. Only the user deletes it (§4 step 10).
    pub(crate) diverged_wal: Vec<DivergedWal>,
    /// With `storage.autoGrow`: the size of the volume in bytes, while the member needs a larger one.
    pub(crate) outgrown: Option<u64>,
    /// With `outgrown`: the size of the backup that the member restores.
    pub(crate) restore_bytes: Option<u64>,
    /// The bytes on the volume, while the operator asks for them.
    pub(crate) used_bytes: Option<u64>,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct DivergedWal {
    pub(crate) path: String,
    pub(crate) bytes: u64,
    /// Where this WAL diverged from the leader's, if known.
    pub(crate) fork: Option<String>,
    /// Whether the directory holds all the diverged WAL, or `None` if that is unknown.
    pub(crate) complete: Option<bool>,
}

/// A reason without a warning has no entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Warnings(BTreeMap<Reason, Vec<Warning>>);

#[derive(Debug, Clone, Default)]
struct Warning {
    message: String,
    is_announced: bool,
    /// When the last announcement was made, and the pause that must follow it.
    quiet: Option<(Instant, Duration)>,
}

impl SharedFindings {
    pub(crate) fn get(&self) -> Findings {
        self.0.lock().clone()
    }

    /// Sets the warning with this reason, or ends it.
    pub(crate) fn set(&self, reason: Reason, message: Option<String>) {
        self.set_all(reason, message);
    }

    /// Replaces all warnings with this reason.
    pub(crate) fn set_all(&self, reason: Reason, messages: impl IntoIterator<Item = String>) {
        let messages = messages.into_iter().collect();
        self.0.lock().warnings.replace(reason, messages);
    }

    /// Changes the values that are no warnings.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Findings)) {
        change(&mut self.0.lock());
    }

    /// Ends what only a leader can find, because no check of another member would end it.
    pub(crate) fn end_those_of_leader(&self) {
        let mut findings = self.0.lock();
        findings.many_savepoints.clear();
        let ended: Vec<_> = findings.warnings.reasons().filter(|reason| reason.is_of_leader()).collect();
        for reason in ended {
            findings.warnings.replace(reason, Vec::new());
        }
    }

    /// Logs the warnings that are due to be announced, and returns them for their Events.
    pub(crate) fn announce(&self, now: Instant) -> Vec<(Reason, String)> {
        let mut due = Vec::new();
        for (reason, warnings) in &mut self.0.lock().warnings.0 {
            for warning in warnings.iter_mut().filter(|warning| warning.is_due(now)) {
                let pause = warning.quiet.map_or(FIRST_PAUSE, |(_, last)| (last * 2).min(LONGEST_PAUSE));
                warning.quiet = Some((now, pause));
                warning.is_announced = true;
                tracing::warn!(%reason, warning = warning.message, "this member has a warning");
                due.push((*reason, warning.message.clone()));
            }
        }
        due
    }
}

impl Warnings {
    pub(crate) fn reasons(&self) -> impl Iterator<Item = Reason> {
        self.0.keys().copied()
    }

    pub(crate) fn messages(&self, reason: Reason) -> impl Iterator<Item = &str> {
        self.0.get(&reason).into_iter().flatten().map(|warning| warning.message.as_str())
    }

    /// The message of a reason that never has several.
    pub(crate) fn message(&self, reason: Reason) -> Option<&str> {
        self.messages(reason).next()
    }

    /// All warnings, those that need attention first.
    pub(crate) fn by_level(&self) -> Vec<(Reason, &str)> {
        let with_messages = |reason| self.messages(reason).map(move |message| (reason, message));
        let mut all: Vec<_> = self.reasons().flat_map(with_messages).collect();
        all.sort_by_key(|(reason, _)| Reverse(reason.level()));
        all
    }

    fn replace(&mut self, reason: Reason, messages: Vec<String>) {
        let mut former = self.0.remove(&reason).unwrap_or_default();
        // Equal messages are paired first, because two warnings may differ only in a number, as in a role's name.
        let unchanged: Vec<_> =
            messages.iter().map(|message| take_first(&mut former, |known| known == message)).collect();
        let mut current = Vec::new();
        for (message, unchanged) in messages.into_iter().zip(unchanged) {
            current.push(unchanged.unwrap_or_else(|| {
                let alike =
                    take_first(&mut former, |known| without_digits(known).eq(without_digits(&message)));
                Warning { message, is_announced: false, quiet: alike.and_then(|alike| alike.quiet) }
            }));
        }
        for ended in former {
            tracing::info!(%reason, warning = ended.message, "a warning has ended");
        }
        if !current.is_empty() {
            self.0.insert(reason, current);
        }
    }
}

impl Warning {
    fn is_due(&self, now: Instant) -> bool {
        !self.is_announced && self.quiet.is_none_or(|(since, pause)| now.since(since) >= pause)
    }
}

fn take_first(warnings: &mut Vec<Warning>, fits: impl Fn(&str) -> bool) -> Option<Warning> {
    let index = warnings.iter().position(|warning| fits(&warning.message))?;
    Some(warnings.remove(index))
}

fn without_digits(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|letter| !letter.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announced(findings: &SharedFindings, second: u64) -> Vec<String> {
        let now = Instant::default().after(Duration::from_secs(second));
        findings.announce(now).into_iter().map(|(_, message)| message).collect()
    }

    #[test]
    fn a_warning_is_announced_once_each_time_that_it_begins() {
        let findings = SharedFindings::default();
        let check = |roles: &[&str]| {
            findings.set_all(Reason::DurabilityLowered, roles.iter().map(|role| (*role).to_owned()));
            announced(&findings, 0)
        };
        assert_eq!(check(&["app2"]), ["app2"]);
        assert!(check(&["app2"]).is_empty());
        assert_eq!(check(&["app1", "app2"]), ["app1"]);
        assert!(check(&[]).is_empty());
        assert_eq!(findings.get().warnings.reasons().count(), 0);
        assert_eq!(check(&["app2"]), ["app2"]);
        assert_eq!(check(&["other"]), ["other"]);
    }

    #[test]
    fn changing_numbers_are_shown_at_once_and_announced_ever_more_rarely() {
        let findings = SharedFindings::default();
        let mut all = Vec::new();
        for second in 0..100 {
            findings.set(Reason::VolumeNearlyFull, Some(format!("{second} MiB")));
            all.extend(announced(&findings, second));
        }
        assert_eq!(all, ["0 MiB", "10 MiB", "30 MiB", "70 MiB"]);
        assert_eq!(findings.get().warnings.message(Reason::VolumeNearlyFull), Some("99 MiB"));
        assert_eq!(announced(&findings, 150), ["99 MiB"]);
        assert!(announced(&findings, 200).is_empty());
        findings.set(Reason::VolumeNearlyFull, Some("1 MiB".to_owned()));
        assert_eq!(announced(&findings, 270), ["1 MiB"], "the pause has a limit");
    }

    #[test]
    fn notes_come_last_and_the_leaders_warnings_end_with_its_lead() {
        let findings = SharedFindings::default();
        findings.set(Reason::DurabilityLowered, Some("lowered".to_owned()));
        findings.set(Reason::VolumeNearlyFull, Some("full".to_owned()));
        let full = (Reason::VolumeNearlyFull, "full");
        assert_eq!(findings.get().warnings.by_level(), [full, (Reason::DurabilityLowered, "lowered")]);
        findings.end_those_of_leader();
        assert_eq!(findings.get().warnings.by_level(), [full]);
    }
}
