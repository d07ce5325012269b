//! The loop's first step: collects what the watches, the probe and the running work show into a view.

use std::time::Duration;

use api::MemberSettings;
use ha::{Instant, Postgres, ServerActionKind, View, VolumeView};

use super::Driver;
use super::act_slot::SlotAct;
use super::view::{self, LoopState};
use crate::acts::upkeep::Upkeep;
use crate::protocol_state::reader::known_record;
use crate::sites;

impl Driver {
    pub(super) fn observe(&mut self, wanted: &MemberSettings, now: Instant) -> View {
        self.member_pods.watch_exactly(&wanted.members.keys().cloned().collect());
        self.member_pods.update_peer_addresses();
        self.routes.watch_write_slices(&wanted.services);
        let (postgres, timeout) =
            (self.corrected_postgres(), Duration::from_millis(wanted.failover.volume_timeout_ms));
        let volume = self.member.server.faults.observe(&postgres, timeout, now);
        let loop_state = LoopState {
            volume: VolumeView { was_proven: self.proof_note.was_found, ..volume },
            postgres,
            route: self.routes.route(),
            swapping: self.swap.is_some(),
            promoting: self.act_slot.may_be_promoting(self.probe.get().probed_at),
            terminating: *self.member.server.postmaster.terminating().borrow(),
            checkpoints_pending: self.switchover_checkpoints.are_pending(),
            sealing: self.act_slot.is_sealing_slowly(now),
        };
        let mut view = view::gather(&self.member, &self.features, wanted, loop_state);
        sites::add_to_view(&self.features.site, wanted, &mut view);
        // The act sets this itself, but its task may not have run yet.
        view.upgrade.needs_revert |= self.act_slot.busy_with() == Some(ServerActionKind::Convert);
        self.image_change.defer_termination(&mut view, &self.member.record, now);
        self.pod_termination.observe_route(&view, now);
        if view.terminating {
            let is_gone = self.member.server.postmaster.current_state().is_gone();
            self.pod_termination.observe_probe(&self.probe.get().postgres, is_gone, now);
        }
        self.member.route_drain.observe(self.routes.points_here(), leads(&view), now);
        if matches!(view.postgres, Postgres::Primary(_)) {
            self.member.route_drain.observe_primary();
        }
        view
    }

    /// Returns the last probe's result, corrected by the running act and by the supervisor's process state.
    fn corrected_postgres(&self) -> Postgres {
        if let Some(with) = self.act_slot.busy_with() {
            let progress = self.member.act_progress.text();
            return Postgres::Busy { with: progress.unwrap_or_else(|| with.activity().to_owned()) };
        }
        if self.probe.get().probed_at < self.features.upgrade.state().control_file_changed_at {
            return Postgres::Busy { with: "reading the control file".to_owned() };
        }
        let gone = self.member.server.postmaster.current_state().pid().is_none();
        let stopping = matches!(
            self.act_slot.running_act(),
            Some(
                SlotAct::Protocol(ServerActionKind::Stop | ServerActionKind::StopForUpgrade)
                    | SlotAct::Upkeep(Upkeep::Restart)
            )
        );
        match self.probe.get().postgres {
            // Hide `Stopped` until the act that stops PostgreSQL ends, because the next act must wait for it.
            Postgres::Stopped(_) if stopping => Postgres::Unknown { why: "it is being stopped".to_owned() },
            Postgres::Standby(_) | Postgres::Primary(_) | Postgres::Starting if gone => {
                Postgres::Unknown { why: "its processes have just ended".to_owned() }
            }
            // The server is stopping, but the probe may be older. There is no `Stopping`, so use `Starting`.
            Postgres::Standby(_) | Postgres::Primary(_) if self.member.server.facts.get().stopping => {
                Postgres::Starting
            }
            // PostgreSQL was started after the last probe.
            Postgres::Stopped(_) if self.act_slot.is_starting_postgres() || !gone => Postgres::Starting,
            seen => seen,
        }
    }
}

/// Whether the newest known record names this member as leader. `None` if no leader is known.
fn leads(view: &View) -> Option<bool> {
    known_record(view).filter(|record| record.leader.is_some()).map(|record| record.names(&view.member))
}
