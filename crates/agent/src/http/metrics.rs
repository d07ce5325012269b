//! The agent's metrics, `matriarch_agent_…`.
//!
//! Labels have few values: a verb, a kind, an outcome; never the name of an object, except for the few members'.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

use api::BackupStatus;
use ha::{Gate, Lsn, Postgres, RecordView, View};
use jiff::Timestamp;
use postgres::volume::VolumeSpace;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use telemetry::metrics::Metrics;

use super::findings::Findings;

/// The verb of a request to the API server.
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

/// How a request has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum RequestOutcome {
    /// 2xx.
    Ok,
    /// 409.
    Conflict,
    /// Any other answer.
    Refused,
    /// No answer: a timeout, a broken connection.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    verb: Verb,
    kind: &'static str,
    outcome: RequestOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RepositoryLabels {
    repository: String,
}

/// Gauges that only the leader of a cluster with backups has.
#[derive(Debug, Clone, Default)]
struct BackupGauges {
    finished: Family<RepositoryLabels, Gauge>,
    duration: Family<RepositoryLabels, Gauge>,
    size: Family<RepositoryLabels, Gauge>,
    archived: Family<RepositoryLabels, Gauge>,
    /// The repositories that have values now.
    shown: Arc<Mutex<Vec<String>>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DecisionLabels {
    acted: &'static str,
}

/// The agent's counters and gauges. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AgentMetrics {
    registry: Arc<Metrics>,
    epoch: Gauge,
    timeline: Gauge,
    leader: Gauge,
    sealed: Gauge,
    streaming: Gauge,
    lag: Gauge,
    peers: Gauge,
    lowered: Gauge,
    foreign: Gauge,
    diverged: Gauge,
    volume_size: Gauge,
    volume_free: Gauge,
    refused: Gauge,
    backup: BackupGauges,
    decisions: Family<DecisionLabels, Counter>,
    requests: Family<RequestLabels, Counter>,
    starts: Counter<u64, AtomicU64>,
    elections: Counter<u64, AtomicU64>,
}

impl Default for AgentMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl AgentMetrics {
    pub fn new() -> Self {
        let mut metrics = Metrics::new("agent", env!("CARGO_PKG_VERSION"));
        let agent = metrics.registry_mut().sub_registry_with_prefix("agent");
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            agent.register(name, help, gauge.clone());
            gauge
        };
        let epoch = gauge("epoch", "the record's epoch as last seen");
        let timeline = gauge("timeline", "PostgreSQL's timeline; 0 when unknown");
        let leader = gauge("is_leader", "1 while out of recovery with an open gate");
        let sealed = gauge("sealed", "1 while sealed above the record's epoch");
        let streaming =
            gauge("streaming", "a standby: 1 while its walreceiver streams; a leader: standbys streaming");
        let lag = gauge(
            "lag_bytes",
            "a standby: received and not replayed; a leader: its slowest streaming standby",
        );
        let peers = gauge("peers_heard", "members heard on the peer channel within the detection time");
        let lowered =
            gauge("durability_lowered", "the leader: roles and databases with a lower synchronous_commit");
        let foreign = gauge("settings_foreign", "settings of the protocol that somebody else had changed");
        let diverged =
            gauge("diverged_wal_bytes", "diverged WAL that is kept aside until its directory is deleted");
        let volume_size = gauge("volume_size_bytes", "size of the member's volume; 0 when unknown");
        let volume_free = gauge("volume_free_bytes", "what is left of it");
        let refused = gauge("identity_refused", "1 while the API server refuses this pod's identity");
        let backup = BackupGauges::default();
        for (name, help, gauge) in [
            (
                "last_backup_timestamp_seconds",
                "the leader: when the last backup was complete",
                &backup.finished,
            ),
            ("last_backup_duration_seconds", "the leader: how long it took", &backup.duration),
            ("last_backup_size_bytes", "the leader: size of the database in it", &backup.size),
            (
                "archived_until_timestamp_seconds",
                "the leader: everything that was written before is in the archive",
                &backup.archived,
            ),
        ] {
            agent.register(name, help, gauge.clone());
        }
        let (decisions, requests) = (Family::default(), Family::default());
        let (starts, elections) = (Counter::default(), Counter::default());
        agent.register(
            "decisions",
            "turns of the driver, by whether there was something to do",
            decisions.clone(),
        );
        agent.register("api_requests", "requests to the API server", requests.clone());
        agent.register("postgres_starts", "starts of PostgreSQL", starts.clone());
        agent.register("elections_won", "elections won by this member", elections.clone());
        let registry = Arc::new(metrics);
        Self {
            registry,
            epoch,
            timeline,
            leader,
            sealed,
            streaming,
            lag,
            peers,
            lowered,
            foreign,
            diverged,
            volume_size,
            volume_free,
            refused,
            backup,
            decisions,
            requests,
            starts,
            elections,
        }
    }

    /// A request to the API server ended; `kind` is the object's kind.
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

    /// Sets the gauges of each repository. `backups` is `None` unless this member leads, which removes them.
    pub fn observe_backups(
        &self,
        backups: Option<&BackupStatus>,
        archived_until: impl Fn(&str) -> Option<Timestamp>,
    ) {
        let BackupGauges { finished, duration, size, archived, shown } = &self.backup;
        let repositories = backups.map(|status| &status.repositories[..]).unwrap_or_default();
        let names = || repositories.iter().map(|repository| &repository.name);
        let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
        if !names().eq(&*shown) {
            [finished, duration, size, archived].into_iter().for_each(Family::clear);
            *shown = names().cloned().collect();
        }
        for repository in repositories {
            let labels = RepositoryLabels { repository: repository.name.clone() };
            let last = repository.backups.as_ref().and_then(|backups| backups.last());
            for (gauge, value) in [
                (finished, repository.last_backup.as_ref().map(|last| last.finished_at.0.as_second())),
                (duration, last.map(|last| signed(last.duration.as_std().as_secs()))),
                (size, last.map(|last| last.size)),
                (archived, archived_until(&repository.name).map(Timestamp::as_second)),
            ] {
                if let Some(value) = value {
                    gauge.get_or_create(&labels).set(value);
                } else {
                    gauge.remove(&labels);
                }
            }
        }
    }

    pub fn count_postgres_start(&self) {
        self.starts.inc();
    }

    pub fn count_won_election(&self) {
        self.elections.inc();
    }

    /// The text of `/metrics`.
    pub fn text(&self) -> Result<String, std::fmt::Error> {
        self.registry.text()
    }

    pub(super) fn observe_findings(&self, findings: &Findings) {
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.lowered.set(count(findings.lowered_durability.len()));
        self.foreign.set(count(findings.foreign_settings.len()));
        self.diverged.set(signed(findings.diverged_wal.iter().map(|kept| kept.bytes).sum()));
    }

    pub(super) fn count_decision(&self, acted: bool) {
        let acted = if acted { "true" } else { "false" };
        self.decisions.get_or_create(&DecisionLabels { acted }).inc();
    }

    pub(super) fn observe(&self, view: &View) {
        let recorded = match &view.record {
            RecordView::Known { record, .. } => Some(record.epoch),
            _ => None,
        };
        if let Some(epoch) = recorded {
            self.epoch.set(signed(epoch.0));
            self.sealed.set(i64::from(view.promise.sealed_below > epoch));
        }
        let (timeline, leads, streaming, lag) = match &view.postgres {
            Postgres::Primary(primary) => {
                let streaming = primary.walsenders.values().filter(|walsender| walsender.streaming);
                let slowest = streaming.clone().filter_map(|walsender| walsender.flushed).min();
                let lag = slowest.map_or(0, |slowest| behind(primary.flushed, slowest));
                let count = i64::try_from(streaming.count()).unwrap_or(i64::MAX);
                (primary.timeline.0, primary.gate == Gate::Open, count, lag)
            }
            Postgres::Standby(standby) => {
                let lag = standby.received.zip(standby.replayed).map_or(0, |(to, from)| behind(to, from));
                (standby.timeline.0, false, i64::from(standby.streaming), lag)
            }
            Postgres::Stopped(stopped) => (stopped.timeline.0, false, 0, 0),
            _ => (0, false, 0, 0),
        };
        self.timeline.set(i64::from(timeline));
        self.leader.set(i64::from(leads));
        self.streaming.set(streaming);
        self.lag.set(lag);
        let now = crate::clock::now();
        let heard = view.peers.values().filter(|peer| now.since(peer.heard_at) < view.settings.detection);
        self.peers.set(i64::try_from(heard.count()).unwrap_or(i64::MAX));
    }
}

fn behind(ahead: Lsn, behind: Lsn) -> i64 {
    signed(ahead.0.saturating_sub(behind.0))
}

fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_with_backups_tells_of_them() {
        let metrics = AgentMetrics::new();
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
        metrics.observe_backups(Some(&status), |_| Some(until));
        let text = values();
        for line in [
            "matriarch_agent_last_backup_timestamp_seconds 1798070490",
            "matriarch_agent_last_backup_duration_seconds 90",
            "matriarch_agent_last_backup_size_bytes 5000",
            "matriarch_agent_archived_until_timestamp_seconds 1798074000",
        ] {
            assert!(text.iter().any(|there| there == line), "{line}: {text:?}");
        }
        metrics.observe_backups(None, |_| Some(until));
        let told = |line: &String| line.contains("_backup_") || line.contains("_archived_");
        assert!(!values().iter().any(told), "{:?}", values());
    }
}
