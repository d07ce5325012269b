//! The agent's metrics, `matriarch_agent_…`.
//!
//! Each label has only a few possible values. The only values that users choose are the names of their
//! backup repositories, pools and logical slots.

use std::sync::Arc;

use api::health::Reason;
use api::{BackupStatus, LogicalSlotStatus};
use ha::{Gate, Lsn, MemberName, Postgres, RecordView, View};
use jiff::Timestamp;
use parking_lot::Mutex;
use postgres::files::volume::VolumeSpace;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use telemetry::metrics::MetricsRegistry;

use crate::member::findings::Findings;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum RequestOutcome {
    Ok,
    Conflict,
    /// Any status other than 2xx or 409.
    Refused,
    /// No answer, because of a timeout or a broken connection.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    verb: Verb,
    kind: &'static str,
    outcome: RequestOutcome,
}

/// The name and value of a metric's only label.
type OneLabel = [(&'static str, String); 1];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SlotLabels {
    slot: String,
    database: String,
}

impl SlotLabels {
    fn of(slot: &LogicalSlotStatus) -> Self {
        Self { slot: slot.name.clone(), database: slot.database.clone().unwrap_or_default() }
    }
}

#[derive(Debug, Clone)]
struct SlotGauges {
    active: Family<SlotLabels, Gauge>,
    retained: Family<SlotLabels, Gauge>,
    ready: Family<SlotLabels, Gauge>,
    lost: Family<SlotLabels, Gauge>,
    /// The slots for which the gauges currently have values.
    shown: Arc<Mutex<Vec<SlotLabels>>>,
}

impl SlotGauges {
    fn register(metrics: &mut MetricsRegistry) -> Self {
        Self {
            active: metrics.gauge(
                "logical_slot_active",
                "the leader, by slot and database: 1 while a consumer uses the slot",
            ),
            retained: metrics.gauge(
                "logical_slot_retained_bytes",
                "the leader, by slot and database: WAL that the slot keeps",
            ),
            ready: metrics.gauge(
                "logical_slot_ready_members",
                "the leader, by slot and database: standbys that could serve the slot",
            ),
            lost: metrics.gauge(
                "logical_slot_lost",
                "the leader, by slot and database: 1 from the slot's loss until it is dropped",
            ),
            shown: Arc::default(),
        }
    }
}

/// Gauges for backups. They have values only on the leader, and only if the cluster has backups.
#[derive(Debug, Clone, Default)]
struct BackupGauges {
    finished: Family<OneLabel, Gauge>,
    duration: Family<OneLabel, Gauge>,
    size: Family<OneLabel, Gauge>,
    archived: Family<OneLabel, Gauge>,
    lag: Family<OneLabel, Gauge>,
    /// The repositories for which the gauges currently have values.
    shown: Arc<Mutex<Vec<String>>>,
}

/// The agent's counters and gauges. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AgentMetrics {
    epoch: Gauge,
    timeline: Gauge,
    leader: Gauge,
    sealed: Gauge,
    streaming: Gauge,
    lag: Gauge,
    commit_stall: Gauge,
    volume_fault: Family<OneLabel, Gauge>,
    awaited: Family<OneLabel, Gauge>,
    /// The members for which `awaited` currently has a value.
    shown_awaited: Arc<Mutex<Vec<MemberName>>>,
    peers: Gauge,
    warnings: Family<OneLabel, Gauge>,
    lowered: Gauge,
    foreign: Gauge,
    diverged: Gauge,
    failed_queries: Gauge,
    volume_size: Gauge,
    volume_free: Gauge,
    refused: Gauge,
    replay_delay: Family<OneLabel, Gauge>,
    backup: BackupGauges,
    slots: SlotGauges,
    decisions: Family<OneLabel, Counter>,
    requests: Family<RequestLabels, Counter>,
    starts: Counter,
    elections: Counter,
    dropped_log_lines: Counter,
    registry: Arc<MetricsRegistry>,
}

impl Default for AgentMetrics {
    fn default() -> Self {
        let mut metrics = MetricsRegistry::new("agent", env!("CARGO_PKG_VERSION"));
        Self {
            epoch: metrics.gauge("epoch", "the cluster's status.epoch, as this member last saw it"),
            timeline: metrics.gauge("timeline", "PostgreSQL's timeline; 0 when unknown"),
            leader: metrics.gauge("is_leader", "1 while PostgreSQL runs as primary and admits clients"),
            sealed: metrics.gauge("sealed", "1 while this member has stopped replication for an election"),
            streaming: metrics.gauge(
                "streaming",
                "a standby: 1 while its walreceiver streams; a leader: standbys streaming",
            ),
            lag: metrics.gauge(
                "lag_bytes",
                "a standby: received and not replayed; a leader: its slowest streaming standby",
            ),
            volume_fault: metrics.gauge("volume_fault", "1 while the volume has this fault"),
            commit_stall: metrics.gauge(
                "commit_stall_seconds",
                "the leader: for how long too few standbys have acknowledged WAL, so that commits wait",
            ),
            awaited: metrics.gauge(
                "election_awaits",
                "a candidate, by member: 1 while its election waits for that member without a limit",
            ),
            shown_awaited: Arc::default(),
            peers: metrics
                .gauge("peers_heard", "members heard on the peer channel within the detection time"),
            warnings: metrics.gauge("warnings", "by reason: how many warnings this member has"),
            lowered: metrics.gauge(
                "durability_lowered",
                "the leader: roles, databases and subscriptions whose commits a failover can lose",
            ),
            foreign: metrics.gauge(
                "settings_foreign",
                "replication parameters of the agent that somebody else had changed",
            ),
            diverged: metrics.gauge(
                "diverged_wal_bytes",
                "diverged WAL that is kept aside until its directory is deleted",
            ),
            failed_queries: metrics
                .gauge("failed_queries", "queries and files of spec.monitoring.queries that fail"),
            volume_size: metrics.gauge("volume_size_bytes", "size of the member's volume; 0 when unknown"),
            volume_free: metrics.gauge("volume_free_bytes", "free space on the member's volume"),
            refused: metrics.gauge("identity_refused", "1 while the API server refuses this pod's identity"),
            replay_delay: metrics.gauge(
                "replay_delay_seconds",
                "a shadow, by pool: the age of the moment that its data shows",
            ),
            backup: BackupGauges {
                finished: metrics.gauge(
                    "last_backup_timestamp_seconds",
                    "the leader, by repository: when the last backup was complete",
                ),
                duration: metrics.gauge(
                    "last_backup_duration_seconds",
                    "the leader, by repository: how long the last backup took",
                ),
                size: metrics.gauge(
                    "last_backup_size_bytes",
                    "the leader, by repository: size of the database in the last backup",
                ),
                archived: metrics.gauge(
                    "archived_until_timestamp_seconds",
                    "the leader, by repository: everything that was written before is in the archive",
                ),
                lag: metrics.gauge(
                    "archive_lag_seconds",
                    "the leader, by repository: how long the oldest finished segment has waited; 0 if none",
                ),
                shown: Arc::default(),
            },
            slots: SlotGauges::register(&mut metrics),
            decisions: metrics.counter(
                "decisions",
                "iterations of the agent's main loop, by acted: whether there was something to do",
            ),
            requests: metrics
                .counter("api_requests", "requests to the API server, by verb, kind and outcome"),
            starts: metrics.counter("postgres_starts", "starts of PostgreSQL"),
            elections: metrics.counter("elections_won", "elections won by this member"),
            dropped_log_lines: metrics
                .counter("dropped_log_lines", "lines that are missing from the member's log"),
            registry: Arc::new(metrics),
        }
    }
}

impl AgentMetrics {
    pub fn count_request(&self, verb: Verb, kind: &'static str, outcome: RequestOutcome) {
        self.requests.get_or_create(&RequestLabels { verb, kind, outcome }).inc();
    }

    pub(super) fn identity_refused(&self, refused: bool) {
        self.refused.set(i64::from(refused));
    }

    pub fn observe_volume(&self, space: Option<VolumeSpace>) {
        if let Some(space) = space {
            self.volume_size.set(signed(space.size));
            self.volume_free.set(signed(space.free));
        }
    }

    /// Sets the gauges of each repository. Members other than the leader pass `None` to remove the gauges.
    pub fn observe_backups(
        &self,
        backups: Option<&BackupStatus>,
        archived_until: impl Fn(&str) -> Option<Timestamp>,
        archive_lag: impl Fn(&str) -> Option<std::time::Duration>,
    ) {
        let BackupGauges { finished, duration, size, archived, lag, shown } = &self.backup;
        let repositories = backups.map_or_default(|status| &status.repositories[..]);
        let names = || repositories.iter().map(|repository| &repository.name);
        let mut shown = shown.lock();
        if !names().eq(&*shown) {
            [finished, duration, size, archived, lag].into_iter().for_each(Family::clear);
            *shown = names().cloned().collect();
        }
        for repository in repositories {
            let labels = [("repository", repository.name.clone())];
            let last = repository.backups.as_ref().and_then(|backups| backups.last());
            for (gauge, value) in [
                (finished, repository.last_backup.as_ref().map(|last| last.finished_at.0.as_second())),
                (duration, last.map(|last| signed(last.duration.as_std().as_secs()))),
                (size, last.map(|last| last.size)),
                (archived, archived_until(&repository.name).map(Timestamp::as_second)),
                (lag, archive_lag(&repository.name).map(|lag| signed(lag.as_secs()))),
            ] {
                if let Some(value) = value {
                    gauge.get_or_create(&labels).set(value);
                } else {
                    gauge.remove(&labels);
                }
            }
        }
    }

    pub fn observe_logical_slots(&self, slots: &[LogicalSlotStatus]) {
        let SlotGauges { active, retained, ready, lost, shown } = &self.slots;
        let current: Vec<_> = slots.iter().map(SlotLabels::of).collect();
        let mut shown = shown.lock();
        if *shown != current {
            [active, retained, ready, lost].into_iter().for_each(Family::clear);
            *shown = current;
        }
        for (slot, labels) in slots.iter().zip(shown.iter()) {
            active.get_or_create(labels).set(i64::from(slot.active));
            ready.get_or_create(labels).set(signed(slot.ready_members.len()));
            lost.get_or_create(labels).set(i64::from(slot.lost.is_some()));
            if let Some(bytes) = slot.retained_bytes {
                retained.get_or_create(labels).set(bytes);
            } else {
                retained.remove(labels);
            }
        }
    }

    /// The delay has no value while it is unknown.
    pub fn observe_shadow(&self, pool: &str, is_streaming: bool, replayed_until: Option<Timestamp>) {
        self.streaming.set(i64::from(is_streaming));
        match replayed_until.map(|until| Timestamp::now().duration_since(until).as_secs().max(0)) {
            Some(delay) => {
                self.replay_delay.get_or_create(&[("pool", pool.to_owned())]).set(delay);
            }
            None => self.replay_delay.clear(),
        }
    }

    pub fn observe_volume_fault(&self, found: Option<ha::Fault>) {
        for fault in ha::Fault::ALL {
            self.volume_fault
                .get_or_create(&[("fault", format!("{fault:?}"))])
                .set((found == Some(fault)).into());
        }
    }

    pub fn observe_awaited_members(&self, members: &[MemberName]) {
        let mut shown = self.shown_awaited.lock();
        if *shown != members {
            self.awaited.clear();
            for member in members {
                self.awaited.get_or_create(&[("member", member.0.clone())]).set(1);
            }
            *shown = members.to_vec();
        }
    }

    pub fn observe_commit_stall(&self, lasted: std::time::Duration) {
        self.commit_stall.set(signed(lasted.as_secs()));
    }

    pub fn observe_dropped_log_lines(&self, total: u64) {
        self.dropped_log_lines.inc_by(total.saturating_sub(self.dropped_log_lines.get()));
    }

    pub fn count_postgres_start(&self) {
        self.starts.inc();
    }

    pub fn count_won_election(&self) {
        self.elections.inc();
    }

    pub fn text(&self) -> Result<String, std::fmt::Error> {
        self.registry.text()
    }

    pub(super) fn observe_findings(&self, before: &Findings, findings: &Findings) {
        let count = |reason| signed(findings.warnings.messages(reason).count());
        let label = |reason: Reason| [("reason", reason.to_string())];
        for ended in before.warnings.reasons().filter(|reason| count(*reason) == 0) {
            self.warnings.remove(&label(ended));
        }
        for reason in findings.warnings.reasons() {
            self.warnings.get_or_create(&label(reason)).set(count(reason));
        }
        self.lowered.set(count(Reason::DurabilityLowered));
        self.failed_queries.set(count(Reason::MonitoringQueryFailed));
        self.foreign.set(count(Reason::SettingsChanged));
        self.diverged.set(signed(findings.diverged_wal.iter().map(|kept| kept.bytes).sum::<u64>()));
    }

    pub(super) fn count_decision(&self, acted: bool) {
        self.decisions.get_or_create(&[("acted", acted.to_string())]).inc();
    }

    pub(super) fn observe(&self, view: &View) {
        if let RecordView::Known { record, .. } = &view.record {
            self.epoch.set(signed(record.epoch.0));
            self.sealed.set(i64::from(view.promise.sealed_below > record.epoch));
        }
        let (timeline, leads, streaming, lag) = match &view.postgres {
            Postgres::Primary(primary) => {
                let streaming = primary.walsenders.values().filter(|walsender| walsender.streaming);
                let slowest = streaming.clone().filter_map(|walsender| walsender.flushed).min();
                let lag = slowest.map_or(0, |slowest| lag_bytes(primary.flushed, slowest));
                (primary.timeline.0, primary.gate == Gate::Open, signed(streaming.count()), lag)
            }
            Postgres::Standby(standby) => {
                let lag = standby.received.zip(standby.replayed).map_or(0, |(to, from)| lag_bytes(to, from));
                (standby.timeline.0, false, i64::from(standby.streaming), lag)
            }
            Postgres::Stopped(stopped) => (stopped.timeline.0, false, 0, 0),
            _ => (0, false, 0, 0),
        };
        self.timeline.set(i64::from(timeline));
        self.leader.set(i64::from(leads));
        if view.role != ha::Role::Shadow {
            self.streaming.set(streaming);
        }
        self.lag.set(lag);
        let now = crate::clock::now();
        let heard = view.peers.values().filter(|peer| now.since(peer.heard_at) < view.settings.detection);
        self.peers.set(signed(heard.count()));
    }
}

fn lag_bytes(ahead: Lsn, behind: Lsn) -> i64 {
    signed(ahead.0.saturating_sub(behind.0))
}

fn signed(n: impl TryInto<i64>) -> i64 {
    n.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logical_slot_has_gauges_until_it_is_dropped() {
        let metrics = AgentMetrics::default();
        let slot = serde_json::json!({"name": "feed", "database": "a\"b", "lost": "Invalidated"});
        metrics.observe_logical_slots(&[serde_json::from_value(slot).unwrap()]);
        let text = metrics.text().unwrap();
        assert!(
            text.contains(r#"matriarch_agent_logical_slot_lost{slot="feed",database="a\"b"} 1"#),
            "{text}"
        );
        assert!(!text.contains("retained_bytes{"), "{text}");
        metrics.observe_logical_slots(&[]);
        assert!(!metrics.text().unwrap().contains("feed"));
    }

    #[test]
    fn only_a_leader_with_backups_has_backup_gauges() {
        let metrics = AgentMetrics::default();
        let repository = serde_json::from_value(serde_json::json!({
            "name": "main",
            "lastBackup": {"name": "a", "finishedAt": "2026-12-24T00:01:30Z", "size": 5000, "engineVersion": "2.60.0"},
            "backups": [{
                "name": "a", "type": "full", "startedAt": "2026-12-24T00:00:00Z", "duration": "90s",
                "restorableFrom": "2026-12-24T00:01:31Z", "size": 5000, "storedSize": 70,
            }],
        }))
        .unwrap();
        let status = BackupStatus { repositories: vec![repository], ..BackupStatus::default() };
        let until = "2026-12-24T01:00:00Z".parse().unwrap();
        let values = || {
            let text = metrics.text().unwrap().replace(r#"{repository="main"}"#, "");
            text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>()
        };
        let lag = |_: &str| Some(std::time::Duration::from_secs(130));
        metrics.observe_backups(Some(&status), |_| Some(until), lag);
        let text = values();
        for line in [
            "matriarch_agent_last_backup_timestamp_seconds 1798070490",
            "matriarch_agent_last_backup_duration_seconds 90",
            "matriarch_agent_last_backup_size_bytes 5000",
            "matriarch_agent_archived_until_timestamp_seconds 1798074000",
            "matriarch_agent_archive_lag_seconds 130",
        ] {
            assert!(text.iter().any(|found| found == line), "{line}: {text:?}");
        }
        metrics.observe_backups(None, |_| Some(until), lag);
        let is_backup_gauge = |line: &String| line.contains("_backup_") || line.contains("_archive");
        assert!(!values().iter().any(is_backup_gauge), "{:?}", values());
    }
}
