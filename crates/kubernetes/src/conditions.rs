//! Builds conditions whose `lastTransitionTime` changes only when their status does. If the time changed on
//! every write, each write would cause a watch event, and that event would cause another write.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// The API server's limit for the message of a condition.
const MAX_MESSAGE_BYTES: usize = 32_768;

/// A condition without `lastTransitionTime`, which [`merge`] fills in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedCondition {
    pub type_: String,
    /// `None` means `Unknown`.
    pub status: Option<bool>,
    pub reason: String,
    pub message: String,
}

impl WantedCondition {
    pub fn new(
        type_: impl Into<String>,
        status: bool,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self { type_: type_.into(), status: Some(status), reason: reason.into(), message: message.into() }
    }

    pub fn unknown(type_: impl Into<String>, reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self { type_: type_.into(), status: None, reason: reason.into(), message: message.into() }
    }
}

/// Returns the wanted conditions, sorted by type. If `current` has a condition with the same type and status,
/// its `lastTransitionTime` is kept. Otherwise `lastTransitionTime` is set to `now`.
pub fn merge(
    current: &[Condition],
    wanted: Vec<WantedCondition>,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let mut merged: Vec<Condition> = wanted
        .into_iter()
        .map(|wanted| {
            let status = wanted.status.map_or("Unknown", |status| if status { "True" } else { "False" });
            let since = current
                .iter()
                .find(|old| old.type_ == wanted.type_ && old.status == status)
                .map_or(Time(now), |old| old.last_transition_time.clone());
            let mut message = wanted.message;
            while message.len() > MAX_MESSAGE_BYTES {
                message.pop();
            }
            Condition {
                last_transition_time: since,
                message,
                observed_generation: generation,
                // The API refuses an empty reason.
                reason: if wanted.reason.is_empty() { "Unspecified".to_owned() } else { wanted.reason },
                status: status.to_owned(),
                type_: wanted.type_,
            }
        })
        .collect();
    merged.sort_by(|a, b| a.type_.cmp(&b.type_));
    merged
}

#[cfg(test)]
mod tests {
    use super::{WantedCondition, merge};

    #[test]
    fn the_time_changes_with_the_status_only() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let first =
            merge(&[], vec![WantedCondition::new("Ready", false, "Cloning", "1 of 3")], Some(1), at(10));
        let second =
            merge(&first, vec![WantedCondition::new("Ready", false, "Cloning", "2 of 3")], Some(2), at(20));
        assert_eq!(second[0].last_transition_time.0, at(10));
        assert_eq!((second[0].message.as_str(), second[0].observed_generation), ("2 of 3", Some(2)));
        let third = merge(&second, vec![WantedCondition::unknown("Ready", "", "")], Some(2), at(30));
        assert_eq!(third[0].last_transition_time.0, at(30));
        assert_eq!((second[0].status.as_str(), third[0].status.as_str()), ("False", "Unknown"));
        assert_eq!(third[0].reason, "Unspecified");
    }
}
