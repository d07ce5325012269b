//! Gathers the view: everything that this agent knows, as the input of one decision.
//!
//! Gathering never blocks, because it only copies what other tasks have observed. Anything that those tasks
//! have not observed yet is marked as unknown in the view.

use std::time::Duration;

use api::{DurabilityMode, MemberSettings, PoolRole, WhenShort};
use ha::{MemberName, Postgres, Role, Route, Settings, UpgradeView, View, VolumeView};

use super::dispatch::Features;
use crate::acts::repair::catch_up;
use crate::acts::replication::logical_slots;
use crate::delayed;
use crate::major_upgrade::UpgradeContext;
use crate::member::Member;

/// In asynchronous mode, how long the leader may keep serving after a renewal of the Lease (§1).
const LEASE_DURATION: Duration = Duration::from_secs(15);

/// The parts of the view that only the main loop knows.
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the view")]
pub(super) struct LoopState {
    pub(super) postgres: Postgres,
    pub(super) volume: VolumeView,
    /// Where the Service `pgwrite` points.
    pub(super) route: Route,
    pub(super) swapping: bool,
    pub(super) promoting: bool,
    pub(super) terminating: bool,
    pub(super) checkpoints_pending: bool,
    pub(super) sealing: bool,
}

pub(super) fn gather(
    member: &Member,
    features: &Features,
    wanted: &MemberSettings,
    loop_state: LoopState,
) -> View {
    let (held, spool) = delayed::observe(&features.shadow);
    View {
        member: member.id(),
        pod_uid: member.config.pod_uid.clone(),
        boot: member.server.postmaster.boot(),
        node: member.config.node_name.clone(),
        holds_volume_lock: member.server.postmaster.holds_lock(),
        terminating: loop_state.terminating,
        settings: protocol_settings(wanted),
        record: member.record.get().view().clone(),
        promise: member.promise.get(),
        logical: logical_slots::observe(member, &loop_state.postgres),
        postgres: loop_state.postgres,
        peers: member.channel.heard(),
        route: loop_state.route,
        swapping: loop_state.swapping,
        promoting: loop_state.promoting,
        promotion_moved_at: member.act_progress.advanced_at().filter(|_| loop_state.promoting),
        rewound_wal_end: member.server.facts.get().rewound_wal_end,
        checkpoints_pending: loop_state.checkpoints_pending,
        sealing: loop_state.sealing,
        may_fetch_wal: catch_up::may_help(member, wanted),
        role: match member.config.pool_role {
            None | Some(PoolRole::Spare) => Role::Regular,
            Some(PoolRole::Reporting) => Role::Reporting,
            Some(PoolRole::Delayed) => Role::Shadow,
        },
        volume: loop_state.volume,
        spool,
        held,
        upgrade: observe_upgrade(&features.upgrade, wanted),
        site: None,
    }
}

fn observe_upgrade(context: &UpgradeContext, wanted: &MemberSettings) -> UpgradeView {
    let (state, record) = (context.state(), context.protocol.last_known_record());
    // The first search for the programs runs them, which a cluster without upgrades need not wait for.
    let matters = wanted.upgrade.is_some()
        || state.converted.is_some()
        || record
            .as_ref()
            .is_some_and(|record| record.attempted_upgrade.is_some() || record.upgraded.is_some());
    let major = matters.then(|| context.server.image_major(record.as_ref())).flatten();
    state.into_view(wanted.upgrade.as_ref(), major.map(|major| major.0))
}

fn protocol_settings(wanted: &MemberSettings) -> Settings {
    let members = || wanted.members.iter().map(|(name, plan)| (MemberName(name.clone()), plan));
    Settings {
        mode: match wanted.durability.mode {
            DurabilityMode::Quorum => ha::DurabilityMode::Quorum,
            DurabilityMode::Async => ha::DurabilityMode::Async,
        },
        acks: wanted.durability.acks,
        across_zones: wanted.durability.across_zones,
        awaits_spares: wanted.durability.awaits_spares,
        zones: members().filter_map(|(name, plan)| Some((name, plan.zone.clone()?))).collect(),
        when_short: match wanted.durability.when_short {
            WhenShort::Continue => ha::WhenShort::Continue,
            WhenShort::Block => ha::WhenShort::Block,
        },
        max_lag_bytes: wanted.durability.max_lag_bytes,
        detection: Duration::from_millis(wanted.failover.detection_ms),
        fence: Duration::from_millis(wanted.failover.fence_ms),
        shrink_after: Duration::from_millis(wanted.failover.shrink_after_ms),
        lease: LEASE_DURATION,
        priorities: members().map(|(name, plan)| (name, plan.priority)).collect(),
        electable: members().filter(|(_, plan)| plan.electable).map(|(name, _)| name).collect(),
        leaving: wanted.handover_away.iter().map(|name| MemberName(name.clone())).collect(),
        paused: wanted.paused,
        compares_logs: true,
        switchover: wanted.switchover.as_ref().map(|request| ha::RequestedSwitchover {
            epoch: ha::Epoch(request.epoch),
            to: request.to.clone().map(MemberName),
        }),
        forced: wanted.promote.as_ref().map(|promote| ha::Forced {
            member: MemberName(promote.member.clone()),
            epoch: ha::Epoch(promote.epoch),
        }),
    }
}
