//! The settings of a candidate, and their validation.

use std::time::Duration;

use ha::election::{InvalidTimes, Times};

/// The maximum length of a candidate's name in bytes, the same as for a pod's name.
const LONGEST_NAME: usize = 253;

/// The settings of a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The name of the Lease.
    pub election: String,
    /// The Lease's namespace.
    pub namespace: String,
    /// The candidate's name, as shown to other candidates and to applications.
    pub name: String,
    /// The pod's UID, which distinguishes this candidate from a later pod of the same name.
    pub uid: Option<String>,
    /// How long a leader may go without renewing the Lease before another candidate takes over. Must be
    /// between 1 s and 1 h. The candidates of one election may use different TTLs.
    pub ttl: Duration,
    /// The candidate with the highest priority acquires a free Lease first. Priority 0 means never to lead.
    pub priority: u32,
    /// If true, the candidate does not wait one TTL before it acquires a Lease that nobody has ever held. Set
    /// this only if the Lease is created once, before the candidates start, and if two simultaneous leaders
    /// would do no harm.
    pub fresh_is_free: bool,
}

/// Why settings are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSettings {
    /// The name of the Lease is not a valid Kubernetes object name.
    #[error(
        "the election's name {0:?} is no name of a Lease: at most 253 lower-case letters, digits, '-' and '.', with a letter or digit at both ends"
    )]
    Election(String),
    /// The candidate's name is empty.
    #[error("the id is empty")]
    NoName,
    /// The candidate's name is too long.
    #[error("the id has {0} bytes; {LONGEST_NAME} are the most")]
    LongName(usize),
    /// The candidate's name has control characters.
    #[error("the id {0:?} has control characters")]
    UnprintableName(String),
    /// The TTL is out of bounds.
    #[error(transparent)]
    Times(#[from] InvalidTimes),
}

impl Settings {
    /// Settings with a TTL of 15 s and priority 1.
    pub fn new(election: &str, namespace: &str, name: &str) -> Self {
        Self {
            election: election.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: None,
            ttl: Duration::from_secs(15),
            priority: 1,
            fresh_is_free: false,
        }
    }

    /// Validates the settings, and returns the intervals and timeouts that are derived from the TTL.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn check(&self) -> Result<Times, InvalidSettings> {
        if !is_object_name(&self.election) {
            return Err(InvalidSettings::Election(self.election.clone()));
        }
        if self.name.is_empty() {
            return Err(InvalidSettings::NoName);
        }
        if self.name.len() > LONGEST_NAME {
            return Err(InvalidSettings::LongName(self.name.len()));
        }
        if self.name.chars().any(char::is_control) {
            return Err(InvalidSettings::UnprintableName(self.name.clone()));
        }
        Ok(Times::of_ttl(self.ttl)?)
    }

    /// Generates an identity with a random part, so that it differs between two pods of the same name and
    /// between two starts of a container.
    pub(crate) fn identity(&self) -> String {
        let start: u32 = rand::random();
        match &self.uid {
            Some(uid) => format!("{}_{uid}_{start:08x}", self.name),
            None => format!("{}_{start:08x}{:08x}", self.name, rand::random::<u32>()),
        }
    }
}

fn is_object_name(name: &str) -> bool {
    let fits = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit();
    let (first, last) = (name.bytes().next(), name.bytes().next_back());
    name.len() <= 253
        && first.is_some_and(fits)
        && last.is_some_and(fits)
        && name.bytes().all(|c| fits(c) || c == b'-' || c == b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused_with_a_reason() {
        let good = Settings::new("web", "shop", "web-0");
        assert!(good.check().is_ok());
        let error_of = |settings: Settings| settings.check().unwrap_err().to_string();
        assert!(
            error_of(Settings { election: "Web_1".into(), ..good.clone() }).contains("no name of a Lease")
        );
        assert!(error_of(Settings { name: String::new(), ..good.clone() }).contains("empty"));
        assert!(error_of(Settings { name: "x".repeat(300), ..good.clone() }).contains("300 bytes; 253"));
        assert!(error_of(Settings { name: "a\nb".into(), ..good.clone() }).contains("control"));
        for ttl in [Duration::ZERO, Duration::from_millis(100)] {
            assert!(error_of(Settings { ttl, ..good.clone() }).contains("one second is the least"));
        }
    }
}
