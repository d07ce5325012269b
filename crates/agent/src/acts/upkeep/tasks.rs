//! The table of upkeep tasks, and the pauses between their starts.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::{Instant, ServerAction, StopMode};

use Pause::{Always, InRun};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trigger {
    OnChange,
    /// The task repeats although nothing has changed.
    Periodic,
}

/// The minimum time between two starts of a task.
#[derive(Debug, Clone, Copy)]
enum Pause {
    Always(Duration),
    /// The pause ends with the run of PostgreSQL (`ServerFacts::run`).
    InRun(Duration),
}

const NO_PAUSE: Pause = Always(Duration::ZERO);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

struct TaskRow {
    name: &'static str,
    trigger: Trigger,
    pause: Pause,
    activity: &'static str,
}

macro_rules! tasks {
    ($($(#[$doc:meta])* $task:ident: $name:literal, $trigger:ident, $pause:expr, $activity:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Upkeep {
            $($(#[$doc])* $task,)*
        }

        impl Upkeep {
            fn row(self) -> TaskRow {
                match self {
                    $(Self::$task => {
                        TaskRow { name: $name, trigger: Trigger::$trigger, pause: $pause, activity: $activity }
                    })*
                }
            }
        }
    };
}

tasks! {
    /// Find the end of the WAL of a standby that has no upstream.
    EndOfLog: "end-of-log", OnChange, NO_PAUSE, "finding the end of the WAL";
    /// Load the newest parameters and certificates.
    Configure: "configure", OnChange, NO_PAUSE, "reloading the configuration";
    /// Write the first checkpoint of a timeline. Until then, no member can rewind to this primary (P22).
    Checkpoint: "first-checkpoint", OnChange, InRun(secs(300)), "the first checkpoint after the promotion";
    /// Apply the passwords in the Secrets, after a Secret has changed or PostgreSQL has started.
    Passwords: "passwords", OnChange, Always(secs(5)), "applying the passwords";
    /// Restart PostgreSQL to apply parameters that need a restart: at the operator's request, or because a
    /// passive member cannot replay without them.
    Restart: "restart", OnChange, NO_PAUSE, "restarting PostgreSQL";
    /// End the queries that block the replay of a reporting member.
    BlockedReplay: "unblock-replay", OnChange, Always(Duration::from_millis(500)),
        "ending the queries that block replay";
    /// Find out why the replay of a standby is paused.
    PausedReplay: "check-pause", Periodic, Always(secs(10)), "checking why replay is paused";
    /// Maintain the other members' replication slots.
    Slots: "slots", Periodic, InRun(secs(10)), "maintaining the replication slots";
    /// Open a standby's gate for readers. A former leader waits until `pgwrite` stops sending it writers.
    Readers: "admit-readers", OnChange, NO_PAUSE, "admitting read-only clients";
    /// Close this standby's gate if it is the successor in a switchover, so that its promotion is faster.
    Succession: "succession", OnChange, NO_PAUSE, "disconnecting clients before a switchover";
    /// Follow changes of the teams' rights, and end the sessions of roles that have lost their access.
    Access: "access", Periodic, InRun(secs(2)), "checking which databases teams may enter";
    /// Inspect the server for problems that the user should know about.
    Inspect: "inspect", Periodic, Always(secs(15)), "checking the server's settings";
    /// Apply the PostgresRole and PostgresDatabase resources.
    Databases: "databases", Periodic, NO_PAUSE, "applying PostgresRoles and PostgresDatabases";
}

impl Upkeep {
    pub(crate) fn name(self) -> &'static str {
        self.row().name
    }

    /// What the task does, for users. It fits into "… fails".
    pub(crate) fn activity(self) -> &'static str {
        self.row().activity
    }

    pub(crate) fn is_periodic(self) -> bool {
        self.row().trigger == Trigger::Periodic
    }

    /// Returns the protocol actions from which the driver computes this task's urgency.
    ///
    /// The driver runs one act or task at a time, and a more urgent one replaces the one that is running.
    /// A restart stops PostgreSQL, so it is as urgent as a fast stop. All other tasks return an empty list,
    /// which has the lowest urgency. So any action of the protocol can interrupt them.
    pub(crate) fn as_urgent_as(self) -> Vec<ServerAction> {
        match self {
            Self::Restart => vec![ServerAction::Stop { mode: StopMode::Fast }],
            _ => Vec::new(),
        }
    }
}

/// The run of PostgreSQL and the time in which each task was last started.
#[derive(Debug, Default)]
pub(crate) struct UpkeepTimes(BTreeMap<Upkeep, (u64, Instant)>);

impl UpkeepTimes {
    pub(crate) fn set_started(&mut self, task: Upkeep, run: u64, now: Instant) {
        self.0.insert(task, (run, now));
    }

    pub(super) fn last_start(&self, task: Upkeep) -> Option<Instant> {
        self.0.get(&task).map(|(_, at)| *at)
    }

    pub(super) fn may_start(&self, task: Upkeep, run: u64, now: Instant) -> bool {
        self.0.get(&task).is_none_or(|&(last_run, at)| match task.row().pause {
            Always(pause) => now.since(at) >= pause,
            InRun(pause) => last_run != run || now.since(at) >= pause,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_pauses_end_with_the_run() {
        let (mut times, start) = (UpkeepTimes::default(), Instant(0));
        for (task, seconds, ends_with_run) in [(Upkeep::Slots, 10, true), (Upkeep::Inspect, 15, false)] {
            assert!(times.may_start(task, 1, start));
            times.set_started(task, 1, start);
            assert!(!times.may_start(task, 1, start.after(secs(seconds - 1))));
            assert!(times.may_start(task, 1, start.after(secs(seconds))));
            assert_eq!(times.may_start(task, 2, start), ends_with_run);
        }
    }
}
