//! Observes a standby that rejects connections, by its files and processes (P29).
//!
//! Most servers accept connections a moment after their start, so this is only used for one that does not. Must never
//! report a directory that may be inconsistent: nothing is known of its log.

use std::time::Duration;

use ha::{Instant, Position, Standby};
use postgres::command::controldata::{self, ControlData};
use postgres::command::waldump::WalReader;
use postgres::rejecting_standby;

use crate::clock;
use crate::driver::context::Context;

/// How long a server that was started may take to answer.
const USUAL_START: Duration = Duration::from_secs(3);
/// Time between two reads of the control file, each of which runs a program.
const PERIOD: Duration = Duration::from_secs(5);
const CONTROL: Duration = Duration::from_secs(10);

/// Remembers what the files have shown of the standby since PostgreSQL was started.
#[derive(Debug, Default)]
pub(super) struct RejectingStandby {
    run: u64,
    /// Since when it does not answer.
    since: Option<Instant>,
    /// The server before this one rejected connections, too, so this one is observed without waiting.
    rejected_before: bool,
    read_at: Option<Instant>,
    /// The timeline that its log is on, and how far it reaches at least.
    reached: Option<Position>,
}

impl RejectingStandby {
    /// To be called when the server accepts connections or has ended.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// The state of a standby that runs and rejects connections; none while nothing is known of its log.
    pub(super) async fn observe(&mut self, context: &Context) -> anyhow::Result<Option<Standby>> {
        let (facts, now) = (context.server_facts.get(), clock::now());
        if self.run != facts.run {
            let rejected_before = self.reached.is_some();
            *self = Self { run: facts.run, rejected_before, ..Self::default() };
        }
        let since = *self.since.get_or_insert(now);
        let is_early = !self.rejected_before && now.since(since) < USUAL_START;
        if is_early || !context.layout.standby_signal().exists() {
            return Ok(None);
        }
        let is_rewound = context.promise.get().catching_up.is_some();
        if self.read_at.is_none_or(|at| now.since(at) >= PERIOD) {
            self.read_at = Some(now);
            context.server_facts.update(|facts| facts.rewound_wal_end = None);
            let control = controldata::read(&context.binaries()?, &context.layout.data(), CONTROL).await?;
            if is_rewound {
                measure_rewound_wal(context, &control, facts.run).await?;
            } else {
                self.reached = (!control.backup_pending).then(|| reached(&control)).max(self.reached);
            }
        }
        if is_rewound {
            return Ok(None);
        }
        self.reached = facts.end.max(self.reached);
        let Some(Position { timeline, lsn }) = self.reached else { return Ok(None) };
        let receives = rejecting_standby::has_walreceiver(&context.layout, &context.config.cluster)?;
        let detached = facts.detached && facts.upstream.is_none() && !receives;
        Ok(Some(Standby {
            timeline,
            streaming: receives && facts.upstream.is_some(),
            upstream: facts.upstream,
            received: Some(lsn),
            received_at: None,
            replayed: None,
            end: facts.end.filter(|_| detached),
            gate: facts.gate,
            answers: false,
        }))
    }
}

/// Notes where the WAL files of a rewound directory end, unless it streams. The protocol compares that with the WAL
/// that the leader still has.
async fn measure_rewound_wal(context: &Context, control: &ControlData, run: u64) -> anyhow::Result<()> {
    let reader = WalReader::new(&context.binaries()?, &context.layout.data(), control.segment);
    let streams = rejecting_standby::has_walreceiver(&context.layout, &context.config.cluster)?;
    let end = if streams { None } else { reader.end_around(reached(control), CONTROL).await? };
    context.server_facts.update(|facts| facts.rewound_wal_end = end.filter(|_| facts.run == run));
    Ok(())
}

/// How far recovery has come at least.
fn reached(control: &ControlData) -> Position {
    let lsn = control.minimum_recovery_end.map_or(control.redo, |minimum| minimum.lsn.max(control.redo));
    Position { timeline: control.reached(), lsn }
}
