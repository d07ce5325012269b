//! One member. Its view is its whole state, apart from the log.

use std::collections::{BTreeMap, BTreeSet};

use ha::site::{Feed, Notices, SiteOrders, SiteView};
use ha::{
    Boot, Gate, Incarnation, Instant, MemberId, MemberName, Memory, Names, Postgres, Primary, Promise,
    RecordView, Role, Route, Rules, Settings, Standby, Stopped, Timeline, UpgradeView, View, VolumeView,
};

use super::log::{Mark, SiteLog};

pub(super) struct SiteMember {
    pub(super) view: View,
    pub(super) memory: Memory,
    pub(super) orders: SiteOrders,
    pub(super) log: SiteLog,
    /// The last commit of this primary, until it is acknowledged.
    pub(super) commit: Option<Mark>,
    /// By the index of the store.
    pub(super) listings: BTreeMap<usize, (Instant, Vec<Notices>)>,
    pub(super) down_until: Instant,
    pub(super) cut_until: Instant,
    pub(super) without_api_until: Instant,
}

impl SiteMember {
    pub(super) fn new(
        name: MemberName,
        site: SiteView,
        settings: Settings,
        number: u64,
        rules: Rules,
    ) -> Self {
        let view = View {
            pod_uid: String::new(),
            node: String::new(),
            member: MemberId { name, incarnation: Incarnation(number) },
            boot: Boot(number),
            holds_volume_lock: true,
            terminating: false,
            settings,
            record: RecordView::Unknown { why: String::new() },
            promise: Promise::new(Incarnation(number), &site.name),
            postgres: Postgres::Absent,
            peers: BTreeMap::new(),
            route: Route::Elsewhere,
            swapping: false,
            promoting: false,
            promotion_moved_at: None,
            rewound_wal_end: None,
            checkpoints_pending: false,
            role: Role::Regular,
            spool: None,
            held: false,
            logical: None,
            upgrade: UpgradeView::default(),
            volume: VolumeView::default(),
            site: Some(Box::new(site)),
        };
        let (orders, log, listings, never) = Default::default();
        Self {
            view,
            memory: Memory::with_rules(rules),
            orders,
            log,
            commit: None,
            listings,
            down_until: never,
            cut_until: never,
            without_api_until: never,
        }
    }

    pub(super) fn site(&mut self) -> &mut SiteView {
        self.view.site.get_or_insert_default()
    }

    pub(super) fn restart_agent(&mut self, rules: Rules) {
        let SiteView { name, major, creates_data, is_supported, .. } = std::mem::take(self.site());
        *self.site() = SiteView { name, major, creates_data, is_supported, ..SiteView::default() };
        self.memory = Memory::with_rules(rules).resumed(self.memory.lease_from());
        (self.view.record, self.view.swapping) = (RecordView::Unknown { why: String::new() }, false);
        (self.listings, self.view.peers, self.orders) = Default::default();
    }

    pub(super) fn crash(&mut self, until: Instant, rules: Rules) {
        self.stop(false);
        self.memory = Memory::default();
        self.restart_agent(rules);
        (self.view.boot, self.down_until) = (Boot(self.view.boot.0.wrapping_add(1)), until);
    }

    pub(super) fn stop(&mut self, clean: bool) {
        match self.view.postgres {
            Postgres::Primary(_) => self.set_stopped(false, clean),
            Postgres::Standby(_) => self.set_stopped(true, clean),
            _ => {}
        }
    }

    pub(super) fn set_stopped(&mut self, was_standby: bool, clean: bool) {
        let end = self.log.end();
        self.view.postgres = Postgres::Stopped(Stopped {
            timeline: end.timeline,
            was_standby,
            clean,
            end: (clean && !was_standby).then_some(end),
        });
        (self.site().feed, self.commit) = (Feed::Idle, None);
    }

    /// Also for a seal, after which the standby has no upstream and knows its end.
    pub(super) fn run_as_standby(&mut self) {
        let end = self.log.end();
        self.site().forks = Some((end.timeline, self.log.forks()));
        self.view.postgres = Postgres::Standby(Standby {
            timeline: end.timeline,
            upstream: None,
            streaming: false,
            received: None,
            received_at: None,
            replayed: Some(end.lsn),
            end: Some(end),
            gate: Gate::Open,
            answers: true,
        });
    }

    pub(super) fn run_as_primary(&mut self, timeline: Timeline, names: Names, id: u64) {
        self.log.write(id, timeline);
        let flushed = self.log.end().lsn;
        self.view.postgres = Postgres::Primary(Box::new(Primary {
            timeline,
            control_timeline: timeline,
            gate: Gate::Closed,
            names,
            flushed,
            first_record: flushed,
            fence_xid: Some(1),
            walsenders: BTreeMap::new(),
            prepared: BTreeSet::new(),
            provisioned: true,
            wal_begins: None,
        }));
    }

    /// Call this when a standby's log has grown.
    pub(super) fn replay(&mut self) {
        if let Postgres::Standby(standby) = &mut self.view.postgres {
            (standby.timeline, standby.replayed, standby.end) =
                (self.log.end().timeline, Some(self.log.end().lsn), None);
        }
    }

    pub(super) fn serves(&self) -> bool {
        matches!(&self.view.postgres, Postgres::Primary(primary) if primary.gate == Gate::Open)
    }
}
