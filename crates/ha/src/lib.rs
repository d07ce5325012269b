//! The high-availability protocol of one PostgreSQL cluster, as a pure function.
//!
//! `decide` takes what one agent knows at one instant ([`View`]) and what it remembers ([`Memory`]). It
//! returns what to do now, why, and when to decide again. It uses no clock, no randomness and no I/O, so the
//! agent, the simulator and the model checker can run the same code.
//!
//! `decide` determines which member leads, when a member seals itself, which member may promote, and when a
//! leader must stop. State that was not observed is represented as `Unknown` and is never guessed.
//!
//! In comments, § numbers are sections of `docs/development/protocol.md`, and numbers with I, S, L, A, F or M
//! (such as I4) are its invariants. Numbers with P or K are entries in `docs/development/protocol-facts.md`.

pub mod action;
pub mod announcement;
pub mod decide;
pub mod decision;
pub mod decision_log;
pub mod election;
pub mod electorate;
pub mod logical;
pub mod lost_record;
pub mod memory;
pub mod promise;
pub mod record;
pub mod rules;
pub mod self_report;
pub mod settings;
pub mod site;
pub mod types;
pub mod upgrade;
pub mod view;
pub mod volume;
pub mod wait_reasons;

pub use action::{Action, FenceToken, Purpose, RouteAction, ServerAction, ServerActionKind, StopMode, Swap};
pub use announcement::{Announcement, Condition, Echo, SealReport, ServerDetails};
pub use decide::{MAX_SEAL_PATIENCE, PROXY_QUIET_TIMEOUT, decide, lags_for_switchover, names_for};
pub use decision::{Decision, Reason, Refusal};
pub use electorate::Electorate;
#[cfg(any(test, feature = "switchable-rules"))]
pub use electorate::satisfied;
pub use logical::{Logical, drops_own_slots, must_end_consumers};
pub use lost_record::{Kept, NotRebuilt, Unconfirmed};
pub use memory::Memory;
pub use promise::{Bootstrap, Promise};
pub use record::{BackupDirectory, DataLoss, Handover, HistoryEntry, LeaderId, Phase, Record, SwitchedOver};
pub use rules::{Rule, Rules};
pub use settings::{DurabilityMode, Forced, RequestedSwitchover, Settings, WhenShort};
pub use types::{Boot, Epoch, Incarnation, Instant, Lsn, MemberId, MemberName, Position, Timeline, Version};
pub use upgrade::{
    AttemptStep, ConvertedCopy, GiveUp, StoppedRun, Upgrade, UpgradeNews, UpgradeOffer, UpgradeProgress,
    UpgradeView, Upgraded,
};
pub use view::{
    Gate, Names, Peer, Postgres, Primary, RecordView, Role, Route, Spool, Standby, Stopped, Upstream, View,
    Walsender,
};
pub use volume::{Fault, PageDamage, VolumeNews, VolumeView};
pub use wait_reasons::Awaited;
