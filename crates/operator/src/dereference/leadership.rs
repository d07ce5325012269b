//! Who leads a cluster. Planners and the status match this without a wildcard, so that none overlooks a state.

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Leadership {
    /// The record is missing or unreadable. A member may lead all the same.
    #[default]
    Unknown,
    /// The cluster has never had data.
    Uninitialised,
    /// The cluster has data, but its record names no leader.
    Leaderless,
    /// The partner site has the leader.
    StandbySite,
    Led {
        pod: String,
        writable: bool,
    },
}

impl Leadership {
    pub(super) fn new(record: Option<&ha::Record>, writable: bool) -> Self {
        let Some(record) = record else { return Self::Unknown };
        match (record.phase, &record.leader) {
            (ha::Phase::Uninitialised, _) => Self::Uninitialised,
            (ha::Phase::Standby, _) => Self::StandbySite,
            (ha::Phase::Running | ha::Phase::Active, None) => Self::Leaderless,
            (ha::Phase::Running | ha::Phase::Active, Some(leader)) => {
                Self::Led { pod: leader.name.0.clone(), writable }
            }
        }
    }

    pub fn leader(&self) -> Option<&String> {
        match self {
            Self::Led { pod, .. } => Some(pod),
            Self::Unknown | Self::Uninitialised | Self::Leaderless | Self::StandbySite => None,
        }
    }

    pub fn is_leader(&self, pod: &str) -> bool {
        self.leader().is_some_and(|leader| leader == pod)
    }

    pub fn accepts_writes(&self) -> bool {
        matches!(self, Self::Led { writable: true, .. })
    }

    pub fn is_uninitialised(&self) -> bool {
        *self == Self::Uninitialised
    }

    pub fn is_standby_site(&self) -> bool {
        *self == Self::StandbySite
    }

    #[cfg(test)]
    pub(crate) fn of(pod: &str, writable: bool) -> Self {
        Self::Led { pod: pod.to_owned(), writable }
    }
}
