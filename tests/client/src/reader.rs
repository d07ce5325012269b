//! The reader periodically queries the database, and logs which server answers and whether it is in recovery.
//! Each query uses a new connection, because an open connection stays with its server when routing changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::attempt::{LoggedAttempt, ServerReply, column};
use crate::clock;
use crate::journal::Journal;
use crate::outcome::{AttemptOutcome, Failure};
use crate::session::Connector;

const SQL: &str = "SELECT host(inet_server_addr()), pg_is_in_recovery(), inet_server_port()";

pub(crate) struct PeriodicReader {
    pub(crate) connector: Arc<Connector>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) every: Duration,
}

impl PeriodicReader {
    /// Reads until `stop` is true. Fails only when the journal cannot be written.
    pub(crate) async fn run(self, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        let mut n = 0;
        while !*stop.borrow() {
            n += 1;
            let start = Instant::now();
            let began = clock::now();
            let mut attempt = LoggedAttempt::ended_now(n, began, self.ask().await);
            // A read changes nothing, so its outcome is never unknown.
            if attempt.outcome != AttemptOutcome::Ok {
                attempt.outcome = AttemptOutcome::Error;
            }
            self.journal.add(attempt)?;
            sleep_until(start + self.every).await;
        }
        self.journal.finish()
    }

    async fn ask(&self) -> Result<ServerReply, Failure> {
        let session = self.connector.open().await.map_err(Failure::NotSent)?;
        let rows = session.run(SQL, &[]).await?;
        let Some(row) = rows.first() else { return Ok(ServerReply::default()) };
        Ok(ServerReply {
            server: column::<&str>(row, 0).and_then(|text| text.parse().ok()),
            in_recovery: column(row, 1),
            port: column::<i32>(row, 2).and_then(|port| u16::try_from(port).ok()),
            ..ServerReply::default()
        })
    }
}
