//! Fails over between plain servers, without an election. This is the floor of the failover benchmark. It runs in
//! the client, whose open sessions reach the servers sooner than commands through the API server would.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::time::{Instant, sleep};
use tokio_postgres::types::FromSqlOwned;

use crate::session::{ClientSession, Connector};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);
const HAS_NO_STREAM: &str = "SELECT NOT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')";
const RECEIVED: &str = "SELECT (pg_last_wal_receive_lsn() - '0/0')::int8";

pub(crate) struct Promotion {
    connector: Arc<Connector>,
    primary: ClientSession,
    standbys: Vec<(IpAddr, ClientSession)>,
}

impl Promotion {
    /// `connector` must lead to the primary, and log in as a superuser.
    pub(crate) async fn prepare(connector: Arc<Connector>, addresses: &[IpAddr]) -> Result<Self> {
        let mut standbys = Vec::new();
        for address in addresses {
            let session = connector.at(&connector.target.host, *address).with_timeout(TIMEOUT).open().await?;
            ensure!(!value::<bool>(&session, HAS_NO_STREAM).await?, "{address} does not stream");
            standbys.push((*address, session));
        }
        Ok(Self { primary: connector.open().await?, connector, standbys })
    }

    /// Waits until the primary ends, and then leads standbys and writers to the standby that is ahead.
    pub(crate) async fn run(mut self) -> Result<()> {
        self.primary.wait_until_closed().await;
        let mut positions = Vec::new();
        for (index, (_, session)) in self.standbys.iter().enumerate() {
            poll(session, HAS_NO_STREAM).await?;
            positions.push((value::<i64>(session, RECEIVED).await?, index));
        }
        let (_, ahead) = positions.into_iter().max().context("there is no standby")?;
        let (address, successor) = self.standbys.swap_remove(ahead);
        value::<bool>(&successor, "SELECT pg_promote(false)").await?;
        for (_, session) in &self.standbys {
            let follow = format!("ALTER SYSTEM SET primary_conninfo = 'hostaddr={address}'");
            session.batch(&follow).await.map_err(|failure| anyhow!(failure.text()))?;
        }
        poll(&successor, "SELECT NOT pg_is_in_recovery()").await?;
        self.connector.redirect(address);
        for (_, session) in &self.standbys {
            value::<bool>(session, "SELECT pg_reload_conf()").await?;
        }
        Ok(())
    }
}

async fn value<T: FromSqlOwned>(session: &ClientSession, query: &str) -> Result<T> {
    let rows = session.run(query, &[]).await.map_err(|failure| anyhow!("{query}: {}", failure.text()))?;
    Ok(rows.first().context("no row")?.try_get(0)?)
}

async fn poll(session: &ClientSession, condition: &str) -> Result<()> {
    let began = Instant::now();
    while !value::<bool>(session, condition).await? {
        ensure!(began.elapsed() < TIMEOUT, "{condition} stays false");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
