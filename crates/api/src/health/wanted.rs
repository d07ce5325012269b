//! Builds conditions whose `lastTransitionTime` changes only when their status does. If the time changed on
//! every write, each write would cause a watch event, and that event would cause another write.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use super::{Kind, Reason, status_text};

/// The API server's limit for the message of a condition.
const MAX_MESSAGE_BYTES: usize = 32_768;

/// A condition without `lastTransitionTime`, which [`merge`] fills in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedCondition {
    /// The type.
    pub type_: Kind,
    /// `None` means `Unknown`.
    pub status: Option<bool>,
    /// Why the condition has this status.
    pub reason: Reason,
    /// What has happened and what to do, for the user.
    pub message: String,
}

impl WantedCondition {
    /// A condition that is true or false.
    pub fn new(type_: Kind, status: bool, reason: Reason, message: impl Into<String>) -> Self {
        Self { type_, status: Some(status), reason, message: message.into() }
    }

    /// A condition with the status `Unknown`.
    pub fn unknown(type_: Kind, reason: Reason, message: impl Into<String>) -> Self {
        Self { type_, status: None, reason, message: message.into() }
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
            let status = status_text(wanted.status);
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
                reason: wanted.reason.to_string(),
                status: status.to_owned(),
                type_: wanted.type_.to_string(),
            }
        })
        .collect();
    merged.sort_by(|a, b| a.type_.cmp(&b.type_));
    merged
}

#[cfg(test)]
mod tests {
    use super::{Kind, Reason, WantedCondition, merge};

    #[test]
    fn the_time_changes_with_the_status_only() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let first = merge(
            &[],
            vec![WantedCondition::new(Kind::Ready, false, Reason::Starting, "1 of 3")],
            Some(1),
            at(10),
        );
        let second = merge(
            &first,
            vec![WantedCondition::new(Kind::Ready, false, Reason::Starting, "2 of 3")],
            Some(2),
            at(20),
        );
        assert_eq!(second[0].last_transition_time.0, at(10));
        assert_eq!((second[0].message.as_str(), second[0].observed_generation), ("2 of 3", Some(2)));
        let third =
            merge(&second, vec![WantedCondition::unknown(Kind::Ready, Reason::Unknown, "")], Some(2), at(30));
        assert_eq!(third[0].last_transition_time.0, at(30));
        assert_eq!((second[0].status.as_str(), third[0].status.as_str()), ("False", "Unknown"));
        assert_eq!(third[0].reason, "Unknown");
    }
}
