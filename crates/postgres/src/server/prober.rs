//! Observes the state of a running server over one long-lived session.
//!
//! A state that could not be observed is reported as `Unknown` with the reason, never as a default value.
//! Tested by `tests/servers/lifecycle.rs`.

use std::time::Duration;

use ha::{Lsn, Timeline};

use crate::failover::promote::timeline_of_wal_file;
use crate::files::layout::Layout;
use crate::replication::standbys::{WalsenderRow, walsenders};
use crate::server::replication_connection::{ReplicationConnection, ReplicationConnectionError};
use crate::server::session::{ConnectError, Session, SqlError, column, lsn_column};
use crate::wal::timeline_history;

/// The state of the server at one moment.
#[derive(Debug, Clone, PartialEq)]
pub enum Observation {
    /// No process listens on the socket. This does not prove that the server has stopped: backends can
    /// outlive a killed postmaster, and only the supervisor knows whether any still run (P7).
    NotListening,
    /// The server runs but does not accept connections.
    Starting {
        why: String,
    },
    Standby(Box<ObservedStandby>),
    Primary(Box<ObservedPrimary>),
    Unknown {
        why: String,
    },
}

/// A server in recovery that accepts connections. PostgreSQL accepts them only once the data is consistent.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedStandby {
    /// The start time of the postmaster in Unix microseconds, which identifies this run of PostgreSQL.
    pub started: i64,
    /// The replayed timeline.
    pub timeline: Timeline,
    /// The last WAL position that a walreceiver has flushed in this run of PostgreSQL, if any (P8).
    pub received: Option<Lsn>,
    /// The time since the walreceiver's last message from the upstream server, by the local clock. All
    /// received WAL is at least this old.
    pub heard_ago: Option<Duration>,
    pub replayed: Option<Lsn>,
    pub streaming: bool,
    /// The process id of the walreceiver, if there is one.
    pub receiver: Option<i32>,
    pub received_timeline: Option<Timeline>,
    /// The host name that the walreceiver connects to. The upstream server's certificate has the same name.
    pub upstream_host: Option<String>,
    pub has_upstream: bool,
    /// Whether replay is paused or about to pause.
    pub paused: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ObservedPrimary {
    /// The start time of the postmaster in Unix microseconds.
    pub started: i64,
    pub timeline: Timeline,
    /// The timeline in the control file. After a promotion, it changes only at the first checkpoint (P22).
    pub control_timeline: Timeline,
    pub flushed: Lsn,
    /// The result of `SHOW synchronous_standby_names`, which may not be in effect yet (§4 step 7a).
    pub names_shown: String,
    pub walsenders: Vec<WalsenderRow>,
}

#[derive(Debug)]
pub struct Prober {
    layout: Layout,
    session: Option<Session>,
    /// Connected only while the replay timeline has to be read.
    replication: ReplicationConnection,
    timeline: Option<Timeline>,
    /// The run of PostgreSQL that was seen to stream on the timeline that it replays, and that timeline.
    settled: Option<(i64, Timeline)>,
}

const QUERY: &str = "\
SELECT pg_is_in_recovery(),
       (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
       CASE WHEN pg_is_in_recovery() THEN pg_last_wal_receive_lsn()::text END,
       CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()::text END,
       CASE WHEN pg_is_in_recovery() THEN pg_get_wal_replay_pause_state() END,
       r.status = 'streaming',
       r.received_tli::bigint,
       r.sender_host,
       current_setting('primary_conninfo') <> '',
       CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_lsn()) END,
       (pg_control_checkpoint()).timeline_id::bigint,
       CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn()::text END,
       current_setting('synchronous_standby_names'),
       (extract(epoch FROM clock_timestamp() - r.last_msg_receipt_time) * 1000000)::bigint,
       r.pid
  FROM (VALUES (1)) AS one LEFT JOIN pg_stat_wal_receiver AS r ON true";

const WHAT: &str = "observe the server";

#[derive(Debug, thiserror::Error)]
enum ObserveError {
    #[error("no session")]
    Connect(#[from] ConnectError),
    #[error("no answer")]
    Sql(#[from] SqlError),
    #[error("no identity")]
    Identify(#[from] ReplicationConnectionError),
}

impl Prober {
    pub fn new(layout: Layout) -> Self {
        Self {
            replication: ReplicationConnection::new(&layout),
            layout,
            session: None,
            timeline: None,
            settled: None,
        }
    }

    /// Observes the server. If the existing session fails, tries once more with a new session. `timeout`
    /// applies to each connection attempt and each query, not to the whole call.
    pub async fn observe(&mut self, timeout: Duration) -> Observation {
        let had_session = self.session.is_some();
        let mut observed = self.observe_once(timeout).await;
        if had_session && matches!(observed, Err(ObserveError::Sql(_) | ObserveError::Identify(_))) {
            self.session = None;
            observed = self.observe_once(timeout).await;
        }
        observed.unwrap_or_else(|error| {
            self.session = None;
            match error {
                ObserveError::Connect(ConnectError::Refused(_)) => Observation::NotListening,
                ObserveError::Connect(ConnectError::Starting(why)) => Observation::Starting { why },
                other => Observation::Unknown { why: text::report(&other) },
            }
        })
    }

    pub async fn session(&mut self, timeout: Duration) -> Result<&Session, ConnectError> {
        let session = match self.session.take() {
            Some(session) if !session.is_closed() => session,
            _ => Session::open(&self.layout, timeout).await?,
        };
        Ok(self.session.insert(session))
    }

    async fn observe_once(&mut self, timeout: Duration) -> Result<Observation, ObserveError> {
        self.session(timeout).await?;
        let Some(session) = &self.session else {
            return Ok(Observation::Unknown { why: "no session".to_owned() });
        };
        let row = session.row(WHAT, QUERY, &[]).await?;
        let started = column(WHAT, &row, 1)?;
        if column::<bool>(WHAT, &row, 0)? {
            let streaming = column::<Option<bool>>(WHAT, &row, 5)?.unwrap_or(false);
            let received_timeline = column::<Option<i64>>(WHAT, &row, 6)?.map(timeline).transpose()?;
            // Replay may still be on an older timeline than the walreceiver, so the replay timeline needs its
            // own query. Skip that query if the walreceiver streams on the last known replay timeline.
            let replay = match self.timeline {
                Some(known) if streaming && received_timeline == Some(known) => {
                    self.replication.close();
                    if self.settled.replace((started, known)) != Some((started, known)) {
                        // Clients wait for the first observation after a promotion, so prepare its query now.
                        walsenders(session).await?;
                        walsenders(session).await?;
                    }
                    known
                }
                // A stream ends in every failover, when a new connection would delay the election.
                Some(known)
                    if self.settled == Some((started, known)) && !has_successor(session, known).await? =>
                {
                    known
                }
                _ => self.replication.identify_system(timeout).await?.timeline,
            };
            self.timeline = Some(replay);
            let pause: Option<String> = column(WHAT, &row, 4)?;
            return Ok(Observation::Standby(Box::new(ObservedStandby {
                started,
                timeline: replay,
                received: lsn_column(WHAT, &row, 2)?,
                // `micros` is negative if the clock was set back.
                heard_ago: column::<Option<i64>>(WHAT, &row, 13)?
                    .map(|micros| Duration::from_micros(u64::try_from(micros).unwrap_or(0))),
                replayed: lsn_column(WHAT, &row, 3)?,
                streaming,
                receiver: column(WHAT, &row, 14)?,
                received_timeline,
                upstream_host: column(WHAT, &row, 7)?,
                has_upstream: column(WHAT, &row, 8)?,
                paused: pause.is_some_and(|state| state != "not paused"),
            })));
        }
        self.timeline = None;
        self.replication.close();
        let writes =
            timeline_of_wal_file(WHAT, column::<Option<String>>(WHAT, &row, 9)?.unwrap_or_default())?;
        let flushed = lsn_column(WHAT, &row, 11)?
            .ok_or(SqlError::Answer { what: WHAT, value: "no flush position".to_owned() })?;
        Ok(Observation::Primary(Box::new(ObservedPrimary {
            started,
            timeline: writes,
            control_timeline: timeline(column(WHAT, &row, 10)?)?,
            flushed,
            names_shown: column(WHAT, &row, 12)?,
            walsenders: walsenders(session).await?,
        })))
    }
}

/// Replay leaves its target timeline only after it has found the next one's history file (P11).
async fn has_successor(session: &Session, timeline: Timeline) -> Result<bool, SqlError> {
    let file = format!("pg_wal/{}", timeline_history::file_name(Timeline(timeline.0.saturating_add(1))));
    session.value(WHAT, "SELECT (pg_stat_file($1, true)).size IS NOT NULL", &[&file]).await
}

fn timeline(value: i64) -> Result<Timeline, SqlError> {
    u32::try_from(value).map(Timeline).map_err(|_| SqlError::Answer { what: WHAT, value: value.to_string() })
}
