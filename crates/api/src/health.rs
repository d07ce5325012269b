//! The catalogue of what a cluster can report: the types of conditions, the reasons of conditions and Events,
//! and what each of them means.
//!
//! A new problem is a new [`Reason`] of an existing [`Kind`].

mod codes;
mod kinds;
mod reasons;
mod wanted;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

pub use kinds::{EventRule, Kind, Need, Traits};
pub use reasons::Reason;
pub use wanted::{WantedCondition, merge};

/// When a condition that keeps its status and reason causes another Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repetition {
    /// It causes none.
    Never,
    /// Whenever its message changes. This suits only a message that does not change by itself.
    NewMessage,
    /// When its message changes together with the spec, so there is at most one Event for each edit.
    NewMessageAfterEdit,
    /// When a member refuses something else, which it reports some time after the edit.
    NewRefusalOfMember,
}

/// How much a finding matters to the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// It does not keep the cluster from working.
    Note,
    /// The user should look into it.
    Attention,
}

impl Level {
    /// The level of a condition, or `None` if its status is the good one and it has no warning.
    ///
    /// A newer operator may write a type or a reason that this release does not know. Such a type counts as
    /// good when it is false, and neither counts as harmless.
    pub fn of(condition: &Condition) -> Option<Self> {
        let traits = condition.type_.parse().map_or(Traits::PROBLEM, Kind::traits);
        let reason = condition.reason.parse().unwrap_or(Reason::Unknown);
        if condition.status == status_text(Some(traits.good)) {
            return reason.warns_while_good().then_some(Self::Note);
        }
        Some(traits.level.min(reason.level()))
    }
}

/// How a member's warning gets into the cluster's conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escalation {
    /// It does not, so it affects neither the phase nor a health check.
    None,
    /// The agent adds it to the member's problem, which makes the cluster `Degraded`.
    Problem(crate::ProblemCode),
    /// This condition has its own source for the same matter, and is true meanwhile.
    Condition(Kind),
}

fn status_text(status: Option<bool>) -> &'static str {
    status.map_or("Unknown", |status| if status { "True" } else { "False" })
}

#[cfg(test)]
mod tests {
    use super::{Kind, Level, Reason, WantedCondition, merge};

    fn level(type_: &str, status: Option<bool>, reason: &str) -> Option<Level> {
        let wanted = WantedCondition { status, ..WantedCondition::unknown(Kind::Ready, Reason::Unknown, "") };
        let mut condition = merge(&[], vec![wanted], None, jiff::Timestamp::UNIX_EPOCH).remove(0);
        (condition.type_, condition.reason) = (type_.to_owned(), reason.to_owned());
        Level::of(&condition)
    }

    #[test]
    fn a_condition_is_harmless_by_its_type_or_by_its_reason() {
        assert_eq!(level("BackupHealthy", Some(true), "BackedUp"), None);
        assert_eq!(level("BackupHealthy", Some(false), "BackupFails"), Some(Level::Attention));
        assert_eq!(level("BackupHealthy", None, "Unknown"), Some(Level::Attention));
        assert_eq!(level("BackupHealthy", Some(false), "FirstBackup"), Some(Level::Note));
        assert_eq!(level("Progressing", Some(true), "Rolling"), Some(Level::Note));
    }

    #[test]
    fn types_and_reasons_of_a_newer_release_are_judged_too() {
        assert_eq!(level("Newer", Some(false), "Newer"), None);
        assert_eq!(level("Newer", Some(true), "Newer"), Some(Level::Attention));
        assert_eq!(level("Ready", Some(false), "Newer"), Some(Level::Attention));
        assert_eq!(level("Progressing", Some(true), "Newer"), Some(Level::Note));
    }
}
