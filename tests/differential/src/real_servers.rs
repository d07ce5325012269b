//! Runs real PostgreSQL servers and applies operations to them, so that they can be compared with the
//! simulator's model of PostgreSQL.
//!
//! An operation returns once PostgreSQL has received it, and the module `observation` checks its effect
//! later. Operations must treat a server as an agent does, with no extra steps to protect the server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use ha::{Incarnation, Names, Timeline};
use postgres::Binaries;
use postgres::wal::timeline_history::planted_files;
use rustix::process::Signal;

use crate::client::TransactionClient;
use crate::operation::{Model, Operation};
use crate::relay::Relay;
use crate::server::{RealServer, STEP_TIMEOUT};

#[derive(Debug)]
pub struct RealServers {
    pub(crate) servers: Vec<RealServer>,
    pub(crate) clients: BTreeMap<u32, TransactionClient>,
    pub(crate) incarnations: Vec<Incarnation>,
    /// Standbys stream through these TCP relays, so that a link can be cut: `relays[standby][upstream]`.
    relays: Vec<Vec<Relay>>,
    cut: Vec<(usize, usize)>,
    /// For each server, whether it was started as a primary or promoted.
    primaries: Vec<bool>,
}

/// Creates the template data directory. Every server starts with a copy of it.
pub async fn template(binaries: &Binaries, root: &Path) -> Result<PathBuf> {
    let data = root.join("template");
    let mut server = {
        let path = data.display().to_string();
        let words = ["--auth=trust", "--username=postgres", "--wal-segsize=1", "--no-sync", "-D", &path];
        let made = root.join("empty");
        std::fs::create_dir(&made).context("making a directory")?;
        let server = RealServer::new(binaries, root, &made, 99)?;
        server.program("initdb", &words).await?;
        std::fs::remove_dir(server.layout.data()).context("removing a directory")?;
        crate::server::copy_directory(&data, &server.layout.data())?;
        server.layout.prepare().context("preparing a directory")?;
        server
    };
    server.start(false)?;
    server.wait_for("SELECT true").await?;
    server.execute("CREATE TABLE t (id int NOT NULL, written pg_lsn)").await?;
    server.stop(Signal::INT).await?;
    Ok(server.layout.data())
}

impl RealServers {
    /// Starts server 0 as a primary without synchronous standbys, and all other servers as its standbys.
    pub async fn new(binaries: &Binaries, template: &Path, root: &Path, model: &Model) -> Result<Self> {
        let count = model.servers.count();
        let servers = (0..count).map(|m| RealServer::new(binaries, root, template, m));
        let servers = servers.collect::<Result<Vec<_>>>()?;
        let mut relays = Vec::new();
        for _ in 0..count {
            let mut row = Vec::new();
            for server in &servers {
                row.push(Relay::new(server.layout.socket()).await?);
            }
            relays.push(row);
        }
        let incarnations = (0..count).map(|m| model.servers.incarnation(m)).collect();
        let (clients, primaries) = (BTreeMap::new(), vec![false; count]);
        let mut real = Self { servers, clients, incarnations, relays, cut: Vec::new(), primaries };
        real.start_primary(0, String::new())?;
        for m in 1..count {
            real.start_standby(m, Some(0))?;
        }
        Ok(real)
    }

    /// Returns the server that standby `m` reaches through the relay on `port`.
    pub(crate) fn server_behind_port(&self, m: usize, port: u16) -> Option<usize> {
        self.relays.get(m)?.iter().position(|relay| relay.port() == port)
    }

    fn server(&mut self, m: usize) -> Result<&mut RealServer> {
        self.servers.get_mut(m).with_context(|| format!("there is no server {m}"))
    }

    /// Opens each relay that leads to a primary, unless its link is cut. Closes all other relays.
    fn route(&self) {
        for (from, row) in self.relays.iter().enumerate() {
            for (to, relay) in row.iter().enumerate() {
                let cut = self.cut.contains(&(from.min(to), from.max(to)));
                relay.set_open(!cut && self.primaries.get(to) == Some(&true));
            }
        }
    }

    fn set_primary(&mut self, m: usize, primary: bool) {
        if let Some(known) = self.primaries.get_mut(m) {
            *known = primary;
        }
        self.route();
    }

    fn conninfo(&self, m: usize, of: Option<usize>) -> String {
        let relay = of.and_then(|of| self.relays.get(m)?.get(of));
        let name = self.incarnations.get(m).map(|incarnation| ha::types::application_name(*incarnation));
        match (relay, name) {
            (Some(relay), Some(name)) => format!(
                "host=127.0.0.1 port={} user=postgres application_name={name} sslmode=disable gssencmode=disable",
                relay.port()
            ),
            _ => String::new(),
        }
    }

    fn start_primary(&mut self, m: usize, names: String) -> Result<()> {
        let server = self.server(m)?;
        server.names = names;
        server.conninfo = String::new();
        server.start(false)?;
        self.set_primary(m, true);
        Ok(())
    }

    fn start_standby(&mut self, m: usize, of: Option<usize>) -> Result<()> {
        let conninfo = self.conninfo(m, of);
        self.set_primary(m, false);
        let server = self.server(m)?;
        server.conninfo = conninfo;
        server.start(true)
    }

    /// Applies `operation` to the real servers. `model` is the state of the model before this operation.
    pub async fn apply(&mut self, operation: &Operation, model: &Model) -> Result<()> {
        let named = |names| rendered(&model.names(names));
        match operation {
            Operation::Write { row, on, weak } => {
                self.begin(*row, *on).await?;
                self.client(*row)?.commit(*row, *weak).await
            }
            Operation::Begin { row, on } => self.begin(*row, *on).await,
            Operation::Commit { row } => self.client(*row)?.commit(*row, false).await,
            Operation::Cancel { row } => self.signal_backend("pg_cancel_backend", *row).await,
            Operation::Terminate { row } => self.signal_backend("pg_terminate_backend", *row).await,
            Operation::Names { on, names } => {
                let server = self.server(*on)?;
                server.names = named(names);
                server.reload().await?;
                if server.checkpointer.is_some() {
                    return Ok(());
                }
                server.sync_with_checkpointer().await
            }
            Operation::Stop { m, fast } => {
                let stopped = self.server(*m)?.stop(if *fast { Signal::INT } else { Signal::QUIT }).await;
                self.set_primary(*m, false);
                stopped
            }
            Operation::Kill { m } => {
                self.server(*m)?.kill().await?;
                self.set_primary(*m, false);
                Ok(())
            }
            Operation::StartPrimary { m, names } => self.start_primary(*m, named(names)),
            Operation::StartStandby { m, of } => self.start_standby(*m, *of),
            Operation::Follow { m, of } => {
                let conninfo = self.conninfo(*m, Some(*of));
                let server = self.server(*m)?;
                server.conninfo = conninfo;
                server.reload().await
            }
            Operation::Detach { m } => self.detach(*m, model.servers.is_paused(*m)).await,
            Operation::Cut { a, b } => {
                self.cut.push((*a, *b));
                self.route();
                Ok(())
            }
            Operation::Mend { a, b } => {
                self.cut.retain(|cut| cut != &(*a, *b));
                self.route();
                Ok(())
            }
            Operation::Promote { m, above, names } => {
                if *above > 0 {
                    // `promote` will write history files that record where this server's WAL ends, so the WAL
                    // must stop growing. Stop streaming first, as an agent does (P11).
                    self.detach(*m, model.servers.is_paused(*m)).await?;
                }
                self.promote(*m, *above, named(names)).await?;
                self.set_primary(*m, true);
                Ok(())
            }
            Operation::Rewind { m, from } => self.rewind(*m, *from).await,
            Operation::Clone { m, from } => self.clone_from(*m, *from).await,
            Operation::Pause { m } => {
                let server = self.server(*m)?;
                server.execute("SELECT pg_wal_replay_pause()").await?;
                server.wait_for(PAUSED).await
            }
            Operation::Resume { m } => self.server(*m)?.execute("SELECT pg_wal_replay_resume()").await,
            Operation::Hold { m } => self.server(*m)?.hold_checkpointer().await,
            Operation::Release { m } => {
                let server = self.server(*m)?;
                server.release_checkpointer();
                server.sync_with_checkpointer().await
            }
            Operation::Freeze { m } => self.server(*m).map(|server| server.set_frozen(true)),
            Operation::Thaw { m } => self.server(*m).map(|server| server.set_frozen(false)),
        }
    }

    fn client(&mut self, row: u32) -> Result<&mut TransactionClient> {
        self.clients.get_mut(&row).with_context(|| format!("nobody writes row {row}"))
    }

    async fn begin(&mut self, row: u32, on: usize) -> Result<()> {
        let run = self.socket_directory(on)?;
        let client = tokio::time::timeout(STEP_TIMEOUT, TransactionClient::begin(row, on, &run)).await;
        self.clients.insert(row, client.context("a client gets no answer")??);
        Ok(())
    }

    async fn signal_backend(&mut self, function: &str, row: u32) -> Result<()> {
        let client = self.client(row)?;
        let (on, pid) = (client.on, client.pid);
        self.server(on)?.execute(&format!("SELECT {function}({pid})")).await
    }

    /// Stops streaming, as an agent does for a seal: empties `primary_conninfo`, pauses replay twice, and
    /// ends the WAL receivers.
    ///
    /// The pauses prove that the startup process has loaded the empty setting. With the old setting, it would
    /// start a new receiver. The startup process checks for SIGHUP before it confirms a pause. One pause
    /// would not be enough, because its check may have run just before the signal arrived (P13).
    async fn detach(&mut self, m: usize, paused: bool) -> Result<()> {
        let server = self.server(m)?;
        server.conninfo = String::new();
        server.reload().await?;
        if paused {
            // A paused startup process starts no WAL receiver, and reloads its settings before it resumes.
            return server.end_receivers().await;
        }
        for _ in 0..2 {
            server.execute("SELECT pg_wal_replay_resume(), pg_wal_replay_pause()").await?;
            server.wait_for(PAUSED).await?;
        }
        server.end_receivers().await?;
        server.execute("SELECT pg_wal_replay_resume()").await
    }

    async fn promote(&mut self, m: usize, above: u32, names: String) -> Result<()> {
        let server = self.server(m)?;
        server.names = names;
        server.reload().await?;
        if above > 0 {
            // Read the WAL to find its end, as an agent does. A server that has just started may misreport
            // how much WAL it has received, in either direction (P8, P11).
            let end = server.end_of_log().await?;
            let wal = server.layout.wal();
            let mut target = end.timeline.0 + above + 1;
            while wal.join(format!("{target:08X}.history")).exists() {
                target += 1;
            }
            let planned = planted_files::plan(&wal, end.timeline, Timeline(target))?;
            planted_files::write(&wal, end, &planned)?;
            if above.is_multiple_of(2) {
                // At this point an agent rereads the record, which takes time. Meanwhile the startup process
                // may find the new history files. Simulate that delay in half of the cases.
                tokio::time::sleep(TIMELINE_DISCOVERY_DELAY).await;
            }
        }
        server.release_writer();
        server.execute("SELECT pg_promote(false)").await?;
        server.wait_for("SELECT NOT pg_is_in_recovery()").await?;
        server.hold_writer().await?;
        server.sync_with_checkpointer().await
    }

    async fn rewind(&mut self, m: usize, from: usize) -> Result<()> {
        let source = format!("host={} user=postgres dbname=postgres", self.socket_directory(from)?.display());
        let server = self.server(m)?;
        let signal = server.layout.standby_signal();
        if signal.exists() {
            std::fs::remove_file(signal).context("removing standby.signal")?;
        }
        server.configure()?;
        let data = server.layout.data().display().to_string();
        let words = ["--target-pgdata", &data, "--no-sync", &format!("--source-server={source}")];
        server.program("pg_rewind", &words).await.map(|_| ())
    }

    async fn clone_from(&mut self, m: usize, from: usize) -> Result<()> {
        let source = self.socket_directory(from)?.display().to_string();
        let server = self.server(m)?;
        let data = server.layout.data();
        std::fs::remove_dir_all(&data).context("removing a directory")?;
        let data = data.display().to_string();
        let words = ["-D", &data, "-h", &source, "-U", "postgres", "-c", "fast", "-X", "stream", "--no-sync"];
        server.program("pg_basebackup", &words).await.map(|_| ())
    }

    fn socket_directory(&mut self, m: usize) -> Result<PathBuf> {
        Ok(self.server(m)?.layout.socket_directory().to_owned())
    }

    /// Returns the last lines of every server's log file.
    pub fn logs(&self) -> String {
        let one = |(m, server): (usize, &RealServer)| format!("--- log of {m}\n{}\n", server.log());
        self.servers.iter().enumerate().map(one).collect()
    }
}

/// Long enough for the startup process to search for new timelines several times. It searches once per
/// `wal_retrieve_retry_interval`.
const TIMELINE_DISCOVERY_DELAY: Duration = Duration::from_millis(400);
const PAUSED: &str = "SELECT pg_get_wal_replay_pause_state() = 'paused'";

/// Renders the value of `synchronous_standby_names`.
fn rendered(names: &Names) -> String {
    match names {
        Names::Alone => String::new(),
        Names::Quorum { members, acks } => {
            let names: Vec<String> =
                members.iter().map(|m| format!("\"{}\"", ha::types::application_name(*m))).collect();
            format!("ANY {acks} ({})", names.join(", "))
        }
        Names::Unknown | Names::Placeholder => "ANY 1 (stranger)".to_owned(),
    }
}
