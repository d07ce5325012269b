//! A `Bound` limits the size of the modeled cluster and the number of faults. The model checker searches
//! every state within those limits.

use ha::{Rules, Settings, WhenShort};

use crate::member_index::MemberIndex;
use crate::record::ModelRecord;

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
    /// The model supports up to three members.
    pub members: usize,
    /// How many of them are electable. A major upgrade does not wait for the others.
    pub electable: usize,
    /// The highest epoch that the search may reach. Epochs start at 1.
    pub epochs: u8,
    /// How many standbys must acknowledge a commit.
    pub acks: u8,
    /// Whether writes continue or wait while the leader has fewer than `acks` standbys.
    pub when_short: WhenShort,
    /// The maximum total number of crashes, whether of PostgreSQL, an agent or a pod.
    pub crashes: u8,
    /// Whether each crash is that of a pod whose volume also loses WAL (§12).
    pub loses_wal: bool,
    /// The maximum number of commits.
    pub writes: u8,
    /// The maximum number of electorate changes. Changes made by an election do not count.
    pub changes: u8,
    /// The maximum number of attempts at a major upgrade. If there are any, the search begins with one, and
    /// only a new system reaches the last epoch. The other bounds cover the rest.
    pub attempts: u8,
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
            electable: members,
            epochs,
            attempts: 0,
            acks: 1,
            when_short: WhenShort::Continue,
            crashes: 1,
            loses_wal: false,
            writes: 1,
            changes: 1,
            affordable: false,
            rules: Rules::default(),
            world: EnvironmentRules::default(),
        }
    }

    /// All bounds, ordered by the number of members, and those with major upgrades last.
    pub fn all() -> Vec<Self> {
        let new = Self::new;
        let upgrade = |name, members, epochs| Self { attempts: 1, changes: 0, ..new(name, members, epochs) };
        vec![
            Self { crashes: 0, changes: 0, ..new("tiny", 2, 2) },
            new("two", 2, 2),
            Self { affordable: true, ..new("two-three", 2, 3) },
            Self { loses_wal: true, affordable: true, ..new("two-short", 2, 3) },
            Self { crashes: 0, changes: 0, ..new("three", 3, 2) },
            Self { changes: 0, loses_wal: true, affordable: true, ..new("three-short", 3, 2) },
            Self { changes: 0, affordable: true, ..new("three-crash", 3, 2) },
            Self { crashes: 0, affordable: true, ..new("three-change", 3, 2) },
            new("three-both", 3, 2),
            Self { crashes: 0, changes: 0, ..new("three-three", 3, 3) },
            Self { changes: 0, when_short: WhenShort::Block, ..new("three-block", 3, 2) },
            Self { changes: 0, acks: 2, ..new("three-two-acks", 3, 2) },
            Self { attempts: 2, crashes: 2, affordable: true, ..upgrade("upgrade-one", 1, 5) },
            Self { crashes: 0, affordable: true, ..upgrade("upgrade-tiny", 2, 3) },
            upgrade("upgrade-two", 2, 3),
            Self { electable: 1, ..upgrade("upgrade-clone", 2, 3) },
            Self { attempts: 2, electable: 1, crashes: 0, ..upgrade("upgrade-again", 2, 5) },
            Self { crashes: 0, ..upgrade("upgrade-elect", 2, 4) },
            Self { crashes: 0, ..upgrade("upgrade-three", 3, 3) },
        ]
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|bound| bound.name == name)
    }

    /// Whether the search goes on to this record.
    pub fn includes(&self, record: &ModelRecord) -> bool {
        if self.attempts == 0 {
            return record.epoch <= self.epochs;
        }
        record.upgrades.attempts > 0 && record.epoch + u8::from(record.upgrades.major() == 0) <= self.epochs
    }

    pub fn settings(&self) -> Settings {
        let mut settings = Settings::new(MemberIndex::first(self.electable).map(MemberIndex::name));
        settings.acks = u32::from(self.acks);
        settings.when_short = self.when_short;
        settings
    }
}
