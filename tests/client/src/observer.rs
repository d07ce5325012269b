//! Polls one member, and logs whether its port accepts connections, which role it reports, and its timeline.
//!
//! Each poll has a timeout, and each member has its own observer, so a hanging member does not delay the
//! polls of other members. An observer reuses its database session from poll to poll. After a failed poll it
//! opens a new session, because the old session may be stuck even though the server is healthy.

pub(crate) mod observation;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::attempt::column;
use crate::clock;
use crate::outcome::Failure;
use crate::session::{ClientSession, Connector};
use observation::{MemberSample, Observations, ObservedRole, PortState, SampleRun};

/// Selects the server's address, port, recovery state and timeline. For a standby, it takes the higher of two
/// timelines: that of the last restart point, and that of the minimum recovery point.
const SQL: &str = "SELECT pg_catalog.host(pg_catalog.inet_server_addr()), pg_catalog.inet_server_port(), recovery, \
     CASE WHEN recovery THEN (SELECT greatest(c.timeline_id, r.min_recovery_end_timeline) \
       FROM pg_catalog.pg_control_checkpoint() AS c, pg_catalog.pg_control_recovery() AS r) \
     ELSE ('x' || pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), 1, 8)) \
       ::pg_catalog.bit(32)::int4 END \
     FROM (SELECT pg_catalog.pg_is_in_recovery() AS recovery OFFSET 0) AS s";
/// The fallback query for a server that rejects the timeline functions in [`SQL`].
const SQL_WITHOUT_TIMELINE: &str = "SELECT pg_catalog.host(pg_catalog.inet_server_addr()), pg_catalog.inet_server_port(), \
     pg_catalog.pg_is_in_recovery(), NULL::int4";

pub(crate) struct MemberObserver {
    /// The connector's timeouts limit each poll.
    pub(crate) connector: Connector,
    pub(crate) log: Arc<Observations>,
    pub(crate) every: Duration,
}

impl MemberObserver {
    /// Observes until `stop` is true. Fails only if the log cannot be written.
    pub(crate) async fn run(self, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        let mut kept = None;
        let mut sql = SQL;
        while !*stop.borrow() {
            let start = Instant::now();
            let began = clock::now();
            let seen = self.poll(&mut kept, &mut sql).await;
            self.log.add(SampleRun::ended_now(began, seen))?;
            sleep_until(start + self.every).await;
        }
        self.log.finish()
    }

    async fn poll(&self, kept: &mut Option<ClientSession>, sql: &mut &'static str) -> MemberSample {
        let session = match self.connector.reuse_or_open(kept.take()).await {
            Ok(session) => session,
            Err(error) => return self.classify_connect_error(error).await,
        };
        match session.run(sql, &[]).await {
            Ok(rows) => {
                *kept = Some(session);
                rows.first().map_or_else(|| without_role(PortState::Up), parse_row)
            }
            // Some errors are temporary, such as one from a promotion during the query. But SQLSTATE class 42
            // (undefined or forbidden) or 0A (unsupported) means that the server cannot report its timeline.
            Err(Failure::Answered(error)) if error.as_db_error().is_some() => {
                let code = error.code().map(|code| code.code().to_owned());
                if code.as_deref().is_some_and(|code| code.starts_with("42") || code.starts_with("0A")) {
                    *sql = SQL_WITHOUT_TIMELINE;
                }
                MemberSample { code, ..without_role(PortState::Up) }
            }
            Err(_) => without_role(self.probe_port().await),
        }
    }

    async fn classify_connect_error(&self, error: anyhow::Error) -> MemberSample {
        match Failure::NotSent(error).code() {
            Some(code) => MemberSample { code: Some(code), ..without_role(PortState::Up) },
            None => without_role(self.probe_port().await),
        }
    }

    async fn probe_port(&self) -> PortState {
        let probe_port =
            async { Ok::<_, anyhow::Error>(TcpStream::connect(self.connector.address().await?).await) };
        match timeout(self.connector.timeouts.connect, probe_port).await {
            Err(_) => PortState::Timeout,
            Ok(Err(_)) => PortState::Unknown,
            Ok(Ok(Ok(_))) => PortState::Up,
            Ok(Ok(Err(error))) => match error.kind() {
                ErrorKind::ConnectionRefused => PortState::Refused,
                ErrorKind::TimedOut => PortState::Timeout,
                _ => PortState::Unknown,
            },
        }
    }
}

fn without_role(listener: PortState) -> MemberSample {
    MemberSample { listener, ..MemberSample::default() }
}

fn parse_row(row: &tokio_postgres::Row) -> MemberSample {
    MemberSample {
        listener: PortState::Up,
        role: match row.try_get(2) {
            Ok(true) => ObservedRole::Standby,
            Ok(false) => ObservedRole::Primary,
            Err(_) => ObservedRole::Unknown,
        },
        server: column::<&str>(row, 0).and_then(|text| text.parse().ok()),
        port: column::<i32>(row, 1).and_then(|port| u16::try_from(port).ok()),
        timeline: column(row, 3).map(i32::cast_unsigned),
        code: None,
    }
}
