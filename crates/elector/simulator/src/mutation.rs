//! Mutations: deliberate bugs that each break one rule of the election. The simulator must detect every one.

use ha::{Rule, Rules};

use crate::world::WorldKind;

#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "a list of switches, one per rule, each named")]
pub struct ElectionMutation {
    pub name: &'static str,
    /// The rules that the candidates follow.
    pub rules: Rules,
    /// The kind of world whose faults expose this mutation.
    pub kind: WorldKind,
    /// After a renewal, a leader keeps acting for the Lease's whole TTL. This leaves no safety margin for
    /// clocks that run at different rates.
    pub no_margin: bool,
    /// Deadlines use the wall clock.
    pub wall_clock: bool,
    /// Candidates replace the Lease without a `resourceVersion`.
    pub without_version: bool,
    /// All candidates have the same identity.
    pub same_identity: bool,
}

impl ElectionMutation {
    fn of(name: &'static str) -> Self {
        Self {
            name,
            rules: Rules::default(),
            kind: WorldKind::Chaos,
            no_margin: false,
            wall_clock: false,
            without_version: false,
            same_identity: false,
        }
    }

    fn without(name: &'static str, rule: Rule) -> Self {
        let mut mutation = Self::of(name);
        mutation.rules.switch_off(rule);
        mutation
    }

    pub fn all() -> Vec<Self> {
        vec![
            Self::without("count-from-the-answer", Rule::FromRequest),
            Self::without("no-own-deadline", Rule::OwnDeadline),
            Self::without("followers-own-ttl", Rule::RecordTtl),
            Self::without("conflict-is-own-success", Rule::ConflictIsNoSuccess),
            Self { kind: WorldKind::Gentle, ..Self::without("conflict-is-loss", Rule::ConflictIsNoLoss) },
            Self::without("unknown-prolongs", Rule::UnknownProlongsNothing),
            Self::without("create-over-missing", Rule::MissingIsUnknown),
            Self::without("never-held-is-free", Rule::NeverHeldIsUnknown),
            Self::without("release-before-stop", Rule::StopBeforeRelease),
            Self::without("same-epoch", Rule::EpochGrows),
            Self::without("epochs-begin-at-one", Rule::EpochFromVersion),
            Self::without("old-epoch-after-a-lapse", Rule::NewTermNewEpoch),
            Self::without("timer-from-first-sight", Rule::TimerFromRenewal),
            Self { no_margin: true, ..Self::of("deadline-is-ttl") },
            Self { wall_clock: true, ..Self::of("wall-clock") },
            Self { without_version: true, ..Self::of("no-compare-and-swap") },
            Self { same_identity: true, ..Self::of("one-identity-for-two") },
        ]
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|mutation| mutation.name == name)
    }
}
