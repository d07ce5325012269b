//! One member. Its view holds the state of its server and of its promise.

use std::collections::{BTreeMap, BTreeSet};

use ha::site::{Feed, Notices, SiteOrders, SiteView};
use ha::{
    Boot, Gate, Incarnation, Instant, MemberId, MemberName, Memory, Names, Postgres, Primary, Promise,
    RecordView, Role, Route, Rules, Settings, Standby, Stopped, Timeline, UpgradeView, View, VolumeView,
};

use super::agent::Tasks;
use super::log::{Mark, SiteLog};
use super::stores::Point;
use super::volume::Volume;

pub(super) struct SiteMember {
    pub(super) view: View,
    pub(super) memory: Memory,
    pub(super) orders: SiteOrders,
    pub(super) log: SiteLog,
    /// The last commit of this primary, until it is acknowledged.
    pub(super) commit: Option<Mark>,
    pub(super) tasks: Tasks,
    pub(super) volume: Volume,
    /// Its settings have no `site`, so its decisions do not see that part of the view.
    pub(super) lacks_site: bool,
    /// What the remaining stores held when it learnt that `spec.site` is removed. Only the checks read this.
    pub(super) notices_at_removal: Vec<Notices>,
    pub(super) lost_wal_at: Option<Instant>,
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
            sealing: false,
            may_fetch_wal: false,
            role: Role::Regular,
            spool: None,
            held: false,
            logical: None,
            upgrade: UpgradeView::default(),
            volume: VolumeView::default(),
            site: Some(Box::new(site)),
        };
        Self {
            view,
            memory: Memory::with_rules(rules),
            orders: SiteOrders::default(),
            log: SiteLog::default(),
            commit: None,
            tasks: Tasks::default(),
            volume: Volume::default(),
            lacks_site: false,
            lost_wal_at: None,
            notices_at_removal: Vec::new(),
            down_until: Instant(0),
            cut_until: Instant(0),
            without_api_until: Instant(0),
        }
    }

    pub(super) fn site(&mut self) -> &mut SiteView {
        self.view.site.get_or_insert_default()
    }

    pub(super) fn restart_agent(&mut self, rules: Rules) {
        let SiteView { name, major, creates_data, request, skips_wait, departure, .. } =
            std::mem::take(self.site());
        *self.site() =
            SiteView { name, major, creates_data, request, skips_wait, departure, ..SiteView::default() };
        self.memory = Memory::with_rules(rules).resumed(self.memory.lease_from());
        self.view.record = RecordView::Unknown { why: String::new() };
        self.view.swapping = false;
        self.view.peers.clear();
        self.orders = SiteOrders::default();
        self.tasks = Tasks::default();
        self.volume.probes = None;
        self.break_off_restore();
    }

    pub(super) fn crash(&mut self, until: Instant, rules: Rules) {
        self.stop(false);
        self.memory = Memory::default();
        self.restart_agent(rules);
        self.view.boot = Boot(self.view.boot.0.wrapping_add(1));
        self.down_until = self.down_until.max(until);
    }

    /// A restore over the copy leaves no data directory if it does not end.
    pub(super) fn break_off_restore(&mut self) {
        if matches!(self.view.postgres, Postgres::Busy { .. }) {
            self.view.postgres = Postgres::Absent;
        }
    }

    /// Where the copy ends, if it is whole.
    pub(super) fn copy(&self) -> Option<Point> {
        let tenure = self.view.promise.tenure().filter(|_| self.view.promise.has_whole_copy())?;
        Some(Point { tenure: tenure.clone(), end: self.log.end() })
    }

    pub(super) fn knows_of_promotion(&self) -> bool {
        let request = self.view.site.as_ref().and_then(|it| it.request);
        request
            .zip(self.view.newest_record())
            .is_some_and(|(it, record)| record.admits_site_request(it.epoch) && record.is_standby_site())
    }

    /// Whether no fault keeps this member from taking over.
    pub(super) fn is_sound(&self, now: Instant) -> bool {
        self.down_until.max(self.cut_until).max(self.without_api_until) <= now
            && self.volume.works(now)
            && self.view.volume.fault.is_none()
            && self.view.promise.damaged_wal_end.is_none()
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
        self.site().feed = Feed::Idle;
        self.commit = None;
    }

    /// Starts the server. This also models a seal, after which the standby has no upstream and knows its end.
    pub(super) fn run_as_standby(&mut self) {
        let end = self.log.end();
        self.site().forks = Some((end.timeline, self.log.history().forks));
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
            standby.timeline = self.log.end().timeline;
            standby.replayed = Some(self.log.end().lsn);
            standby.end = None;
        }
    }

    pub(super) fn serves(&self) -> bool {
        matches!(&self.view.postgres, Postgres::Primary(primary) if primary.gate == Gate::Open)
    }
}
