//! The proxy's metrics. No label has text from a client.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use session::Occurrence;
use session::verdict::Verdict;
use telemetry::metrics::MetricsRegistry;

pub(crate) type Counters = Family<[(&'static str, &'static str); 1], Counter>;
pub(crate) type Gauges = Family<[(&'static str, &'static str); 1], Gauge>;

/// Counts as one in a gauge until it is dropped.
pub(crate) struct GaugeGuard(Gauge);

impl GaugeGuard {
    pub(crate) fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) sessions: Gauge,
    pub(crate) max_sessions: Gauge,
    pub(crate) waiting_logins: Gauge,
    pub(crate) pool_used: Gauge,
    pub(crate) pool_idle: Gauge,
    pub(crate) pool_waiting: Gauge,
    pub(crate) pinned: Gauges,
    pub(crate) at_risk: Gauges,
    pub(crate) not_carried: Counters,
    pub(crate) members_heard: Gauge,
    pub(crate) primary_open: Gauge,
    pub(crate) terminating: Gauge,
    pub(crate) certificates_stale: Gauge,
    pub(crate) primary_changes: Counter,
    pub(crate) server_login_failures: Counter,
    held: Counter,
    carried: Counter,
    run_again: Counter,
    state_reads: Counter,
    scans: Counter,
    scan_failures: Counter,
    commits: Counters,
    logins: Counters,
    errors: Counters,
    cancels: Counters,
}

impl Metrics {
    pub(crate) fn new() -> (Self, MetricsRegistry) {
        let mut all = MetricsRegistry::new("proxy", env!("CARGO_PKG_VERSION"));
        let metrics = Self {
            sessions: all.gauge("sessions", "clients that have logged in and are connected"),
            max_sessions: all.gauge("max_sessions", "the number of sessions at which logins are refused"),
            waiting_logins: all.gauge("waiting_logins", "logins that wait for the primary's agent"),
            pool_used: all.gauge("pool_used_connections", "connections of pools that sessions have"),
            pool_idle: all.gauge("pool_idle_connections", "connections of pools that are free"),
            pool_waiting: all.gauge("pool_waiting_sessions", "sessions that wait for a connection of a pool"),
            pinned: all.gauge("pinned_sessions", "pooled sessions that keep their connection, by reason"),
            at_risk: all.gauge("sessions_at_risk", "sessions that would end in a failover now, by reason"),
            not_carried: all
                .counter("sessions_not_carried", "sessions that ended with their server, by reason"),
            scans: all.counter("function_searches", "searches of a database's functions"),
            members_heard: all.gauge("members_heard", "members whose role events arrive"),
            primary_open: all
                .gauge("primary_open", "1 if the leader last said that its primary serves clients"),
            terminating: all.gauge("terminating", "1 if the proxy is ending its sessions in order to exit"),
            certificates_stale: all
                .gauge("certificates_stale", "1 if the mounted certificates cannot be used"),
            primary_changes: all
                .counter("primary_changes", "times that another or a restarted primary took over"),
            server_login_failures: all
                .counter("server_login_failures", "failed attempts to log in to PostgreSQL"),
            held: all.counter("requests_held", "requests that had to wait for a primary"),
            carried: all.counter("sessions_carried", "sessions that were restored on another primary"),
            run_again: all
                .counter("requests_run_again", "requests in flight that were sent to another primary"),
            state_reads: all.counter("state_reads", "times that a session's state was read from PostgreSQL"),
            scan_failures: all
                .counter("function_search_failures", "failed searches of a database's functions"),
            commits: all.counter("commits_in_doubt", "commits whose connection ended, by result"),
            logins: all.counter("logins", "logins of clients, by result"),
            errors: all.counter("errors", "errors that the proxy itself sent to sessions, by sqlstate"),
            cancels: all.counter("cancel_requests", "cancel requests, by result"),
        };
        (metrics, all)
    }

    pub(crate) fn count_login(&self, result: &'static str) {
        self.logins.get_or_create(&[("result", result)]).inc();
    }

    pub(crate) fn count_cancel(&self, result: &'static str) {
        self.cancels.get_or_create(&[("result", result)]).inc();
    }

    pub(crate) fn count(&self, occurrence: Occurrence) {
        match occurrence {
            Occurrence::Carried => self.carried.inc(),
            Occurrence::RanAgain => self.run_again.inc(),
            Occurrence::Judged(verdict) => {
                let result = match verdict {
                    Verdict::Committed => "committed",
                    Verdict::NotCommitted => "not_committed",
                    Verdict::Unknown => "unknown",
                };
                self.commits.get_or_create(&[("result", result)]).inc()
            }
            Occurrence::Held => self.held.inc(),
            Occurrence::Census => self.state_reads.inc(),
            Occurrence::Scan => self.scans.inc(),
            Occurrence::ScanFailed => self.scan_failures.inc(),
            Occurrence::Error(sqlstate) => self.errors.get_or_create(&[("sqlstate", sqlstate)]).inc(),
        };
    }
}
