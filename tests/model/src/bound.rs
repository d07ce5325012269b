//! A `Bound` limits the size of the modeled cluster and the number of faults. The model checker searches
//! every state within those limits.

use ha::{Rules, Settings, WhenShort};

use crate::member_index::MemberIndex;

/// Safety rules that are enforced outside `ha::decide`: by the agent's driver, PostgreSQL or the API server.
/// A test can switch a rule off, to show that the search then finds a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "a list of switches, one per rule, each named")]
pub struct EnvironmentRules {
    /// A standby stops its WAL stream before it reports a seal (I2).
    pub seal_stops_stream: bool,
    /// A seal survives a restart of the pod (I3).
    pub seal_durable: bool,
    /// The API server refuses a write that is based on an outdated version of the record.
    pub compare_and_swap: bool,
    /// The agent relies on a new value of `synchronous_standby_names` only after every PostgreSQL process has
    /// started to use it (P5).
    pub names_surely_in_force: bool,
}

impl Default for EnvironmentRules {
    fn default() -> Self {
        Self {
            seal_stops_stream: true,
            seal_durable: true,
            compare_and_swap: true,
            names_surely_in_force: true,
        }
    }
}

#[derive(Debug, Clone)]
pub struct Bound {
    /// The name for `--bound`.
    pub name: &'static str,
    /// The model supports two or three members.
    pub members: usize,
    /// The highest epoch that the search may reach. Epochs start at 1.
    pub epochs: u8,
    /// How many standbys must acknowledge a commit.
    pub acks: u8,
    /// Whether writes continue or wait while the leader has fewer than `acks` standbys.
    pub when_short: WhenShort,
    /// The maximum total number of crashes, whether of PostgreSQL, an agent or a pod.
    pub crashes: u8,
    /// The maximum number of commits.
    pub writes: u8,
    /// The maximum number of electorate changes. Changes made by an election do not count.
    pub changes: u8,
    /// Whether the search is fast enough to run by default.
    pub affordable: bool,
    pub rules: Rules,
    pub world: EnvironmentRules,
}

impl Bound {
    fn new(name: &'static str, members: usize, epochs: u8) -> Self {
        Self {
            name,
            members,
            epochs,
            acks: 1,
            when_short: WhenShort::Continue,
            crashes: 1,
            writes: 1,
            changes: 1,
            affordable: false,
            rules: Rules::default(),
            world: EnvironmentRules::default(),
        }
    }

    /// All bounds, ordered by the number of members.
    pub fn all() -> Vec<Self> {
        let new = Self::new;
        vec![
            Self { crashes: 0, changes: 0, ..new("tiny", 2, 2) },
            new("two", 2, 2),
            Self { affordable: true, ..new("two-three", 2, 3) },
            Self { crashes: 0, changes: 0, ..new("three", 3, 2) },
            Self { changes: 0, affordable: true, ..new("three-crash", 3, 2) },
            Self { crashes: 0, affordable: true, ..new("three-change", 3, 2) },
            new("three-both", 3, 2),
            Self { crashes: 0, changes: 0, ..new("three-three", 3, 3) },
            Self { changes: 0, when_short: WhenShort::Block, ..new("three-block", 3, 2) },
            Self { changes: 0, acks: 2, ..new("three-two-acks", 3, 2) },
        ]
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|bound| bound.name == name)
    }

    pub fn settings(&self) -> Settings {
        let mut settings = Settings::new(MemberIndex::first(self.members).map(MemberIndex::name));
        settings.acks = u32::from(self.acks);
        settings.when_short = self.when_short;
        settings
    }
}
