//! Describes one operation or fault that a round can draw.

use anyhow::Result;
use futures::future::LocalBoxFuture;

use super::Life;
use super::dice::Dice;
use super::expected::Expected;

pub(crate) struct Entry {
    /// The name in `--only`, in the steps file and in the counts.
    pub(crate) name: &'static str,
    pub(crate) kind: EntryKind,
    /// The draw asks this. A second entry is asked again when it fires, because the first may have
    /// changed the expected state.
    pub(crate) may_be_drawn: fn(&Expected) -> bool,
    /// What the manual announces for this entry. The judges accept that in its round.
    pub(crate) allows: &'static [Allowance],
    /// The steps of this operation on which a second entry may fire.
    pub(crate) shows: &'static [Sign],
    /// Does it, and updates the expected state. An error fails the run.
    ///
    /// An operation returns when it is over, or when only the judges' wait for the manifest remains.
    /// A fault returns when it has lasted long enough, and the round then ends it.
    pub(crate) run: for<'a> fn(&'a Life<'a>, Dice) -> LocalBoxFuture<'a, Result<Effect>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    Operation,
    Fault,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    Taken,
    /// The product has refused, with this reason. Only the other entry of a round can justify that.
    Refused(String),
    /// There was nothing to act on, for this reason.
    Missed(String),
}

/// Something that must not happen in a round without a fault, unless the manual announces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Allowance {
    /// The primary changes in a planned way, or restarts in place.
    Switchover,
    /// A member copies the database.
    Clone,
    /// All members stop, and elect a leader when they return.
    Downtime,
    /// Another PostgresCluster object takes the place of this one.
    NewCluster,
    /// The subscriber's slot is lost, and the manual's remedy is due.
    LostSlot,
}

/// A step of an operation that a user can observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Sign {
    /// The record names a leader in a new epoch.
    Promotion,
    /// The pod of a member begins to terminate.
    PodTerminates,
    /// The container of a new member's pod runs, so a start, a clone or a restore begins.
    PodStarts,
    /// A PostgresBackup is running.
    BackupRuns,
    /// The operation has called [`Life::reach_milestone`], for a step that only it can observe.
    Milestone,
}

/// Pairs that are never drawn: each of `these` with each of `those`, in either order. `*` is every entry.
pub(crate) struct NeverDrawn {
    pub(crate) these: &'static [&'static str],
    pub(crate) those: &'static [&'static str],
    #[allow(dead_code, reason = "only people and a unit test read it")]
    pub(crate) excuse: Excuse,
}

#[allow(dead_code, reason = "only people and a unit test read it, and at best no fault is known")]
pub(crate) enum Excuse {
    /// A unit test checks that this page below `docs` has the sentence.
    Manual { page: &'static str, sentence: &'static str },
    /// A fault of the product that is not mended yet.
    KnownFault(&'static str),
}
