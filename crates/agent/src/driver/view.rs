//! Everything this agent knows, gathered in one place for one decision.
//!
//! What was not observed stays unknown. This takes no time, because every part was observed by a task of its own and
//! is only copied here.

use std::collections::BTreeSet;
use std::time::Duration;

use api::{DurabilityMode, MemberSettings, WhenShort};
use ha::{MemberName, Postgres, Route, Settings, View};

use crate::driver::context::Context;

/// Asynchronous mode: how long a renewal gives authority (§1).
const LEASE: Duration = Duration::from_secs(15);

/// What only the main loop knows.
pub(crate) struct LoopState {
    pub(crate) postgres: Postgres,
    /// Where `pgwrite` points.
    pub(crate) route: Route,
    pub(crate) swapping: bool,
    pub(crate) promoting: bool,
    pub(crate) terminating: bool,
}

/// Gathers the view. None before the cluster's settings were read, because nothing may be decided without them.
pub(crate) fn gather(context: &Context, around: LoopState) -> Option<View> {
    let settings = context.cluster_config.get().settings?;
    Some(View {
        member: context.member(),
        pod_uid: context.config.pod_uid.clone(),
        boot: context.postmaster.boot(),
        node: context.config.node_name.clone(),
        holds_volume_lock: context.postmaster.holds_lock(),
        terminating: around.terminating,
        settings: protocol_settings(&settings),
        record: context.record.get().view().clone(),
        promise: context.promise.get(),
        postgres: around.postgres,
        peers: context.channel.heard(),
        route: around.route,
        swapping: around.swapping,
        promoting: around.promoting,
        promotion_moved_at: context.act_progress.moved_at().filter(|_| around.promoting),
        rewound_wal_end: context.server_facts.get().rewound_wal_end,
    })
}

/// The settings that the protocol needs.
pub(crate) fn protocol_settings(wanted: &MemberSettings) -> Settings {
    let electable: BTreeSet<MemberName> = wanted
        .members
        .iter()
        .filter(|(_, plan)| plan.electable)
        .map(|(name, _)| MemberName(name.clone()))
        .collect();
    Settings {
        mode: match wanted.durability.mode {
            DurabilityMode::Quorum => ha::DurabilityMode::Quorum,
            DurabilityMode::Async => ha::DurabilityMode::Async,
        },
        acks: wanted.durability.acks,
        when_short: match wanted.durability.when_short {
            WhenShort::Continue => ha::WhenShort::Continue,
            WhenShort::Block => ha::WhenShort::Block,
        },
        max_lag_bytes: wanted.durability.max_lag_bytes,
        detection: Duration::from_millis(wanted.failover.detection_ms),
        fence: Duration::from_millis(wanted.failover.fence_ms),
        shrink_after: Duration::from_millis(wanted.failover.shrink_after_ms),
        lease: LEASE,
        priorities: wanted
            .members
            .iter()
            .map(|(name, plan)| (MemberName(name.clone()), plan.priority))
            .collect(),
        electable,
        leaving: wanted.handover_away.iter().map(|name| MemberName(name.clone())).collect(),
        paused: wanted.paused,
        forced: wanted.promote.as_ref().map(|promote| ha::Forced {
            member: MemberName(promote.member.clone()),
            epoch: ha::Epoch(promote.epoch),
        }),
    }
}
