//! A client that keeps inserting rows through the Service `pgwrite`, and remembers which inserts were
//! acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::names::ports;
use postgres::{Layout, Session};
use tokio::task::JoinHandle;
use tokio_postgres::{Client, Config, NoTls};

use crate::api_server::FakeApiServer;
use crate::objects::WRITE_SLICE;

const WRITE_INTERVAL: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(5);

/// The attempted and the acknowledged inserts. Each attempt inserts a unique number and is never retried.
#[derive(Debug, Default)]
struct WriteLog {
    tried: i64,
    acknowledged: BTreeSet<i64>,
    acknowledged_at: Option<Instant>,
    longest_pause: Duration,
}

impl WriteLog {
    fn acknowledge(&mut self, number: i64) {
        self.acknowledged.insert(number);
        if let Some(before) = self.acknowledged_at.replace(Instant::now()) {
            self.longest_pause = self.longest_pause.max(before.elapsed());
        }
    }
}

pub(crate) struct RowWriter {
    log: Arc<Mutex<WriteLog>>,
    task: JoinHandle<()>,
}

impl Drop for RowWriter {
    fn drop(&mut self) {
        self.stop();
    }
}

impl RowWriter {
    pub(crate) fn start(api: FakeApiServer) -> Self {
        Self::start_at_any(vec![api])
    }

    /// Tries the clusters in turn, as a client with several hosts does.
    pub(crate) fn start_at_any(mut clusters: Vec<FakeApiServer>) -> Self {
        let log = Arc::new(Mutex::new(WriteLog::default()));
        let task_log = Arc::clone(&log);
        let task = tokio::spawn(async move {
            let mut session: Option<(Ipv4Addr, Client)> = None;
            loop {
                tokio::time::sleep(WRITE_INTERVAL).await;
                if session.is_none() || primary_address(&clusters[0]).is_none() {
                    clusters.rotate_left(1);
                }
                let Some(to) = primary_address(&clusters[0]) else { continue };
                if session.as_ref().is_none_or(|(at, client)| *at != to || client.is_closed()) {
                    session = tokio::time::timeout(TIMEOUT, open(to)).await.ok().flatten().map(|it| (to, it));
                }
                let Some((_, client)) = &session else { continue };
                let number = {
                    let mut log = task_log.lock().unwrap();
                    log.tried += 1;
                    log.tried
                };
                let insert = async { client.execute("INSERT INTO public.t VALUES ($1)", &[&number]).await };
                match tokio::time::timeout(TIMEOUT, insert).await {
                    Ok(Ok(_)) => task_log.lock().unwrap().acknowledge(number),
                    // After an error or timeout, the row may or may not be committed. Reconnect.
                    _ => session = None,
                }
            }
        });
        Self { log, task }
    }

    pub(crate) fn stop(&self) {
        self.task.abort();
    }

    pub(crate) fn acknowledged(&self) -> usize {
        self.log.lock().unwrap().acknowledged.len()
    }

    /// The longest time between two acknowledged inserts since the last call.
    pub(crate) fn take_longest_pause(&self) -> Duration {
        std::mem::take(&mut self.log.lock().unwrap().longest_pause)
    }

    /// Checks that the table holds every acknowledged row, no duplicates, and only rows that this client
    /// tried to insert. With `within`, the check is retried for that long, so that a standby can catch up.
    pub(crate) async fn verify_rows(&self, layout: &Layout, within: Option<Duration>) -> anyhow::Result<()> {
        let expected = self.log.lock().unwrap().acknowledged.clone();
        let start = Instant::now();
        loop {
            let outcome = self.compare(layout, &expected).await;
            if outcome.is_ok() || within.is_none_or(|within| start.elapsed() > within) {
                return outcome;
            }
            tokio::time::sleep(WRITE_INTERVAL * 4).await;
        }
    }

    async fn compare(&self, layout: &Layout, expected: &BTreeSet<i64>) -> anyhow::Result<()> {
        let session = Session::open_database(layout, "app", TIMEOUT).await?;
        let found = session.rows("read the rows", "SELECT i, count(*) FROM public.t GROUP BY i", &[]).await?;
        let found: BTreeMap<i64, i64> = found.iter().map(|row| (row.get(0), row.get(1))).collect();
        let tried = self.log.lock().unwrap().tried;
        let lost: Vec<&i64> = expected.iter().filter(|number| !found.contains_key(*number)).collect();
        anyhow::ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        let twice: Vec<_> = found.iter().filter(|(_, times)| **times != 1).collect();
        anyhow::ensure!(twice.is_empty(), "rows are there more than once: {twice:?}");
        let strange: Vec<_> = found.keys().filter(|number| **number < 1 || **number > tried).collect();
        anyhow::ensure!(strange.is_empty(), "rows that nobody wrote: {strange:?}");
        Ok(())
    }
}

pub(crate) fn primary_address(api: &FakeApiServer) -> Option<Ipv4Addr> {
    api.get("endpointslices", WRITE_SLICE)?["endpoints"][0]["addresses"][0].as_str()?.parse().ok()
}

async fn open(to: Ipv4Addr) -> Option<Client> {
    let mut config = Config::new();
    config.host(to.to_string()).port(ports::POSTGRES).user("app").dbname("app").connect_timeout(TIMEOUT);
    let (client, connection) = config.password("secret").connect(NoTls).await.ok()?;
    tokio::spawn(async move { drop(connection.await) });
    client.batch_execute("CREATE TABLE IF NOT EXISTS public.t (i int8 NOT NULL)").await.ok()?;
    Some(client)
}
