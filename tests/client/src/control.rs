//! The HTTP endpoints of a running test client. Tests call them through the pod proxy of the API server.
//!
//! The client runs writers and readers, which log each attempt, and observers, which each poll one member.
//!
//! - `/healthz` answers while the client runs.
//! - `/summary?from=&to=` returns the statistics of each writer and reader. Times are microseconds since
//!   1970.
//! - `/stop` stops all writers, readers and observers, and waits for their last attempts.
//! - `/report?host=&at=&with=&earlier=yes&format=text` checks all logs against the database. `host` and `at` are
//!   as for `/ask`. `with` lists the addresses of other clients whose logs are checked too. `earlier`
//!   adds this client's logs from before a restart.
//! - `/observed?from=&to=` returns the observers' results.
//! - `/ask?host=&at=` returns which server answers at `host`, and whether it is in recovery. `at` is an IP
//!   address to use instead of resolving `host`.
//! - `/log` returns all logs. `?workload=NAME` selects one workload. `?workload=any` selects the logs of all
//!   writers and readers, without those of observers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::arguments::check::with_end_time;
use crate::clock;
use crate::journal::{Journal, WriterLog};
use crate::observer::observation::{Observations, ObservedHost};
use crate::other_logs;
use crate::report::summary::{Summary, summarize};
use crate::report::{CheckReport, Logs};
use crate::session::{Connector, SessionTimeouts};

const MAX_HEAD_BYTES: usize = 8192;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How much the clocks of different machines may differ, in microseconds.
const SKEW: u64 = 1_000_000;
/// The number of statements in the longest kind of attempt, a transfer between accounts.
const MAX_STATEMENTS_PER_ATTEMPT: u32 = 5;

#[derive(Serialize)]
struct ServerInfo {
    server: Option<String>,
    in_recovery: bool,
    started: String,
    version: String,
    work_mem: String,
}

pub(crate) struct Control {
    /// The logs of writers and readers.
    pub(crate) journals: Vec<Arc<Journal>>,
    pub(crate) observers: Vec<Arc<Observations>>,
    pub(crate) connector: Arc<Connector>,
    /// Sending `true` stops all writers, readers and observers.
    pub(crate) stop: watch::Sender<bool>,
}

impl Control {
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let control = self.clone();
                    tokio::spawn(async move {
                        match timeout(REQUEST_TIMEOUT, control.answer(stream)).await {
                            Ok(Ok(())) => {}
                            Ok(Err(error)) => eprintln!("request: {error:#}"),
                            Err(_) => eprintln!("request: took longer than {REQUEST_TIMEOUT:?}"),
                        }
                    });
                }
                Err(error) => {
                    eprintln!("accept: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn answer(&self, mut stream: TcpStream) -> Result<()> {
        let mut head = Vec::new();
        while !head.windows(4).any(|window| window == b"\r\n\r\n") {
            anyhow::ensure!(head.len() < MAX_HEAD_BYTES, "the request's head is too long");
            let n = stream.read_buf(&mut head).await?;
            anyhow::ensure!(n > 0, "the request ended within its head");
        }
        let head = String::from_utf8_lossy(&head);
        let target = head.split_whitespace().nth(1).context("the request has no target")?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<&str, &str> = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
        let (status, body) = match self.route(path, &query).await {
            Ok(Some(body)) => ("200 OK", body),
            Ok(None) => ("404 Not Found", b"{\"error\":\"no such page\"}".to_vec()),
            Err(error) => {
                ("500 Internal Server Error", json(&BTreeMap::from([("error", format!("{error:#}"))]))?)
            }
        };
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(&body).await?;
        stream.shutdown().await?;
        Ok(())
    }

    async fn route(&self, path: &str, query: &BTreeMap<&str, &str>) -> Result<Option<Vec<u8>>> {
        let time = |key: &str| query.get(key).map(|text| text.parse::<u64>().context("a time")).transpose();
        Ok(Some(match path {
            "/healthz" => b"\"ok\"".to_vec(),
            "/summary" => json(&self.summaries(time("from")?, time("to")?))?,
            "/stop" => {
                self.stop().await?;
                json(&self.summaries(None, None))?
            }
            "/report" => {
                let mut others = Vec::new();
                for address in query.get("with").iter().flat_map(|with| with.split(',')) {
                    if !address.is_empty() {
                        others.extend(other_logs::fetch(address).await?);
                    }
                }
                if query.contains_key("earlier") {
                    others.extend(other_logs::earlier(&self.journals)?);
                }
                let report = self.report(self.connector_for(query)?, others).await?;
                if query.get("format") == Some(&"text") {
                    format!("{report}\n").into_bytes()
                } else {
                    json(&report)?
                }
            }
            "/observed" => json(&self.observed(time("from")?, time("to")?))?,
            "/ask" => json(&self.ask(self.connector_for(query)?).await?)?,
            "/log" => self.lines(query.get("workload").copied()).await?,
            _ => return Ok(None),
        }))
    }

    fn connector_for(&self, query: &BTreeMap<&str, &str>) -> Result<Option<Connector>> {
        let at = query.get("at").copied().map(str::parse).transpose().context("`at` is no address")?;
        Ok(query.get("host").map(|host| match at {
            Some(address) => self.connector.at(host, address),
            None => self.connector.through(host),
        }))
    }

    async fn ask(&self, through: Option<Connector>) -> Result<ServerInfo> {
        let session = through.as_ref().unwrap_or(&self.connector).open().await?;
        let sql = "SELECT host(inet_server_addr()), pg_is_in_recovery(), pg_postmaster_start_time()::text, \
                   current_setting('server_version'), current_setting('work_mem')";
        let rows = session.run(sql, &[]).await.map_err(|failure| anyhow::anyhow!("{}", failure.text()))?;
        let row = rows.first().context("no row")?;
        Ok(ServerInfo {
            server: row.try_get(0)?,
            in_recovery: row.try_get(1)?,
            started: row.try_get(2)?,
            version: row.try_get(3)?,
            work_mem: row.try_get(4)?,
        })
    }

    async fn lines(&self, workload: Option<&str>) -> Result<Vec<u8>> {
        let wanted = |journal: &&Arc<Journal>| {
            workload.is_none_or(|workload| ["any", journal.identity.workload.word()].contains(&workload))
        };
        let journals = self.journals.iter().filter(wanted).map(|journal| &journal.path);
        let observers = self.observers.iter().filter(|_| workload.is_none()).map(|observer| &observer.path);
        let mut all = Vec::new();
        for path in journals.chain(observers) {
            all.extend(tokio::fs::read(path).await?);
        }
        Ok(all)
    }

    pub(crate) async fn stop(&self) -> Result<()> {
        self.stop.send_replace(true);
        self.wait_for_logs().await
    }

    /// Summarizes the attempts that ended between `from` and `to`, without querying the database.
    pub(crate) fn summaries(&self, from: Option<u64>, to: Option<u64>) -> Vec<Summary> {
        let summary = |journal: &Arc<Journal>| {
            let until = to.unwrap_or(u64::MAX).min(journal.ended().unwrap_or_else(clock::now));
            journal.with_attempts(|attempts| summarize(&journal.identity, attempts, from.unwrap_or(0), until))
        };
        self.journals.iter().map(summary).collect()
    }

    fn observed(&self, from: Option<u64>, to: Option<u64>) -> Vec<ObservedHost> {
        let (from, to) = (from.unwrap_or(0), to.unwrap_or(u64::MAX));
        self.observers.iter().map(|observer| observer.observed(from, to)).collect()
    }

    async fn report(&self, through: Option<Connector>, others: Vec<WriterLog>) -> Result<CheckReport> {
        let connector = through.as_ref().unwrap_or(&self.connector);
        let log = |journal: &Arc<Journal>| (journal.log(), journal.ended().unwrap_or_else(clock::now));
        let mut journals: Vec<(WriterLog, u64)> = self.journals.iter().map(log).collect();
        // Without `others`, all logs come from this process and share its clock, so there is no skew.
        let skew = if others.is_empty() { 0 } else { SKEW };
        journals.extend(others.into_iter().map(with_end_time));
        Logs::new(journals, self.observed(None, None), skew).judge(connector).await
    }

    /// Waits until every log is finished. The deadline leaves enough time for one last attempt to time out.
    async fn wait_for_logs(&self) -> Result<()> {
        let SessionTimeouts { connect, statement } = self.connector.timeouts;
        let longest_attempt = connect + statement * MAX_STATEMENTS_PER_ATTEMPT;
        let deadline = Instant::now() + longest_attempt + Duration::from_secs(2);
        let unfinished = || {
            self.journals.iter().any(|journal| journal.ended().is_none())
                || self.observers.iter().any(|observer| !observer.ended())
        };
        while unfinished() {
            anyhow::ensure!(Instant::now() < deadline, "a writer did not stop in time");
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

fn json<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}
