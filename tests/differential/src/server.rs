//! Runs one real PostgreSQL server, so that a test can compare it with the simulator's model of PostgreSQL.
//!
//! The settings are simple and fixed, because the test is about PostgreSQL and not about the agent's
//! configuration.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ha::Position;
use postgres::command::waldump::WalReader;
use postgres::failover::seal::find_end_of_wal;
use postgres::replication::conflicts::Suspects::AllSessions;
use postgres::server::replication_connection::ReplicationConnection;
use postgres::wal::SegmentSize;
use postgres::{Binaries, Layout, Session};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

/// The timeout of every step. It is generous because it only has to catch a hang.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct RealServer {
    pub(crate) binaries: Binaries,
    pub(crate) layout: Layout,
    /// `synchronous_standby_names`.
    pub(crate) names: String,
    /// `primary_conninfo`.
    pub(crate) conninfo: String,
    pub(crate) frozen: bool,
    pub(crate) session: Option<tokio_postgres::Client>,
    log: PathBuf,
    child: Option<Child>,
    /// The PID of the background writer, while it is suspended.
    writer: Option<i32>,
    /// The PID of the checkpointer, while it is suspended.
    pub(crate) checkpointer: Option<i32>,
}

const SETTINGS: &str = "\
listen_addresses = ''
shared_buffers = 16MB
max_connections = 60
wal_log_hints = on
wal_keep_size = 256MB
max_wal_size = 2GB
checkpoint_timeout = 1d
autovacuum = off
wal_sender_timeout = 5s
wal_receiver_timeout = 5s
wal_retrieve_retry_interval = 100ms
wal_receiver_status_interval = 1s
restart_after_crash = off
lc_messages = C
log_checkpoints = off
";

impl RealServer {
    pub(crate) fn new(binaries: &Binaries, root: &Path, template: &Path, m: usize) -> Result<Self> {
        let (volume, run) = (root.join(format!("v{m}")), root.join(format!("r{m}")));
        std::fs::create_dir(&volume).context("making a volume")?;
        std::fs::create_dir(&run).context("making a socket's directory")?;
        let layout = Layout::new(volume).with_socket(run, postgres::files::layout::PORT);
        copy_directory(template, &layout.data())?;
        layout.prepare().context("preparing a directory")?;
        Ok(Self {
            binaries: binaries.clone(),
            layout,
            names: String::new(),
            conninfo: String::new(),
            frozen: false,
            session: None,
            log: root.join(format!("log{m}")),
            child: None,
            writer: None,
            checkpointer: None,
        })
    }

    pub(crate) fn configure(&self) -> Result<()> {
        let mut text = SETTINGS.to_owned();
        let value = |value: &str| value.replace('\'', "''");
        writeln!(text, "unix_socket_directories = '{}'", self.layout.socket_directory().display())?;
        writeln!(text, "synchronous_standby_names = '{}'", value(&self.names))?;
        writeln!(text, "primary_conninfo = '{}'", value(&self.conninfo))?;
        std::fs::write(self.layout.data().join("postgresql.conf"), text).context("writing settings")?;
        // A base backup or a rewind may have copied this file from another server.
        std::fs::write(self.layout.data().join("postgresql.auto.conf"), "").context("writing settings")
    }

    /// Does not wait until the server accepts connections.
    pub(crate) fn start(&mut self, standby: bool) -> Result<()> {
        let signal = self.layout.standby_signal();
        if standby {
            std::fs::write(&signal, "").context("writing standby.signal")?;
        } else if signal.exists() {
            std::fs::remove_file(&signal).context("removing standby.signal")?;
        }
        let pid = self.layout.data().join("postmaster.pid");
        if pid.exists() {
            std::fs::remove_file(pid).context("removing postmaster.pid")?;
        }
        self.configure()?;
        let log = std::fs::File::options().create(true).append(true).open(&self.log).context("a log")?;
        let child = Command::new(self.binaries.program("postgres"))
            .arg("-D")
            .arg(self.layout.data())
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("a log")?)
            .stderr(log)
            .spawn()
            .context("starting a server")?;
        self.child = Some(child);
        self.writer = None;
        self.checkpointer = None;
        Ok(())
    }

    /// Suspends the background writer, and waits until the WAL written so far is flushed. The background
    /// writer adds a WAL record (the list of running transactions) at unpredictable times. That record would
    /// make a primary's WAL differ from its standby's even if no client wrote anything.
    pub(crate) async fn hold_writer(&mut self) -> Result<()> {
        if self.writer.is_none() {
            self.writer = self.hold("background writer").await?;
            let start = Instant::now();
            let flushed =
                "SELECT pg_is_in_recovery() OR pg_current_wal_flush_lsn() >= pg_current_wal_insert_lsn()";
            // Give up after 1 s: at a WAL page boundary, the flush position stays below the insert position.
            while start.elapsed() < Duration::from_secs(1)
                && !self.session().await?.query_one(flushed, &[]).await?.try_get::<_, bool>(0)?
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    /// Resumes the background writer, because a suspended process can block a promotion on PostgreSQL 19.
    pub(crate) fn release_writer(&mut self) {
        send(self.writer.take(), Signal::CONT);
    }

    /// Suspends the checkpointer, so that a new `synchronous_standby_names` does not take effect (P5).
    pub(crate) async fn hold_checkpointer(&mut self) -> Result<()> {
        self.checkpointer = self.hold("checkpointer").await?;
        ensure!(self.checkpointer.is_some(), "there is no checkpointer");
        Ok(())
    }

    pub(crate) fn release_checkpointer(&mut self) {
        send(self.checkpointer.take(), Signal::CONT);
    }

    /// Sends SIGTERM to the WAL receiver and waits until it is gone, as an agent does when it seals.
    ///
    /// Normally the startup process ends the receiver when `primary_conninfo` becomes empty. But the caller
    /// has paused replay, and then the receiver keeps running. `pg_terminate_backend` cannot end a receiver
    /// either, so this function sends the signal itself.
    pub(crate) async fn end_receivers(&mut self) -> Result<()> {
        const QUERY: &str = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walreceiver'";
        let start = Instant::now();
        while let Some(row) = self.session().await?.query_opt(QUERY, &[]).await? {
            send(Some(row.try_get::<_, i32>(0)?), Signal::TERM);
            ensure!(start.elapsed() < STEP_TIMEOUT, "a walreceiver does not end");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Suspends the process of this `backend_type`, waits until it has stopped, and returns its PID.
    async fn hold(&mut self, kind: &str) -> Result<Option<i32>> {
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = $1";
        let row = self.session().await?.query_opt(query, &[&kind]).await?;
        let pid: Option<i32> = row.map(|row| row.try_get(0)).transpose()?;
        send(pid, Signal::STOP);
        let start = Instant::now();
        while pid.and_then(|pid| stat(pid.try_into().ok()?)).is_some_and(|(state, _)| state != 'T') {
            ensure!(start.elapsed() < STEP_TIMEOUT, "the {kind} does not stop");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(pid)
    }

    /// The end of the WAL of a standby that no longer streams, measured as an agent does.
    pub(crate) async fn end_of_log(&self) -> Result<Position> {
        let session = Session::open(&self.layout, STEP_TIMEOUT).await.context("opening a session")?;
        let segment = SegmentSize::new(1 << 20).context("a segment size")?;
        let reader = WalReader::new(&self.binaries, &self.layout.data(), segment);
        let mut connection = ReplicationConnection::new(&self.layout);
        Ok(find_end_of_wal(&self.layout, &session, &mut connection, &reader, "", AllSessions, STEP_TIMEOUT)
            .await?)
    }

    pub(crate) fn is_running(&mut self) -> bool {
        let ended = self.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
        if ended {
            self.child = None;
            self.session = None;
        }
        !ended
    }

    pub(crate) async fn stop(&mut self, signal: Signal) -> Result<()> {
        self.session = None;
        let Some(mut child) = self.child.take() else { bail!("it does not run") };
        send(child.id(), signal);
        self.release_writer();
        self.release_checkpointer();
        if let Ok(status) = tokio::time::timeout(STEP_TIMEOUT, child.wait()).await {
            return status.map(|_| ()).context("waiting for a server's end");
        }
        self.child = Some(child);
        bail!("it does not stop within {STEP_TIMEOUT:?}")
    }

    pub(crate) async fn kill(&mut self) -> Result<()> {
        self.session = None;
        self.frozen = false;
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let children = children(child.id());
        child.kill().await.context("killing a server")?;
        for pid in &children {
            send(Some(*pid), Signal::KILL);
        }
        // Wait for the children: PostgreSQL refuses to start while they still use the shared memory.
        let start = Instant::now();
        while children.iter().any(|pid| is_alive(*pid)) {
            ensure!(start.elapsed() < STEP_TIMEOUT, "a process survives SIGKILL");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }

    fn signal_all(&self, signal: Signal) {
        let postmaster = self.child.as_ref().and_then(Child::id);
        send(postmaster, signal);
        for pid in children(postmaster) {
            send(Some(pid), signal);
        }
        if signal == Signal::CONT {
            send(self.writer, Signal::STOP);
        }
    }

    pub(crate) fn set_frozen(&mut self, frozen: bool) {
        self.signal_all(if frozen { Signal::STOP } else { Signal::CONT });
        self.frozen = frozen;
    }

    /// Waits until a new `synchronous_standby_names` is in effect, which requires that the checkpointer has
    /// reloaded it (P5). Runs two checkpoints, because the first may have begun before the reload.
    pub(crate) async fn sync_with_checkpointer(&mut self) -> Result<()> {
        self.execute("CHECKPOINT").await?;
        self.execute("CHECKPOINT").await
    }

    /// Returns the test's own session, and reconnects if it was closed.
    pub(crate) async fn session(&mut self) -> Result<&tokio_postgres::Client, tokio_postgres::Error> {
        let session = match self.session.take() {
            Some(session) if !session.is_closed() => session,
            _ => crate::client::connect(self.layout.socket_directory(), "test", |_| ()).await?,
        };
        Ok(self.session.insert(session))
    }

    pub(crate) async fn execute(&mut self, sql: &str) -> Result<()> {
        let session = self.session().await.context("opening the test's session")?;
        let done = tokio::time::timeout(STEP_TIMEOUT, session.batch_execute(sql)).await;
        done.with_context(|| format!("no answer to {sql}"))?.with_context(|| sql.to_owned())
    }

    pub(crate) async fn wait_for(&mut self, sql: &str) -> Result<()> {
        let start = Instant::now();
        loop {
            if let Ok(session) = self.session().await
                && let Ok(row) = session.query_one(sql, &[]).await
                && row.try_get::<_, bool>(0).unwrap_or(false)
            {
                return Ok(());
            }
            ensure!(self.is_running(), "the server exited before this became true: {sql}");
            ensure!(start.elapsed() < STEP_TIMEOUT, "this does not come true: {sql}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Writes and reloads the settings. Returns once the postmaster has read them and signaled every child.
    pub(crate) async fn reload(&mut self) -> Result<()> {
        self.configure()?;
        let session = self.session().await.context("opening the test's session")?;
        let row = session.query_one("SELECT clock_timestamp()::text, pg_reload_conf()", &[]).await?;
        let before: String = row.try_get(0)?;
        let start = Instant::now();
        loop {
            // A new backend inherits the postmaster's `pg_conf_load_time`, so a recent value shows that the
            // reload has begun. The postmaster sends SIGHUP to all children before it forks again. So once a
            // second connection succeeds, every child has been signaled.
            self.session = None;
            let loaded = format!("SELECT pg_conf_load_time() >= '{before}'");
            if self.session().await?.query_one(&loaded, &[]).await?.try_get::<_, bool>(0)? {
                self.session = None;
                self.session().await?;
                return Ok(());
            }
            ensure!(start.elapsed() < STEP_TIMEOUT, "the settings are not read");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Runs a PostgreSQL program and returns its output. If it fails, the error contains the output.
    pub(crate) async fn program(&self, name: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(self.binaries.program(name));
        command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(STEP_TIMEOUT, command.output()).await.context("it does not end")?;
        let output = output.with_context(|| format!("running {name}"))?;
        let decode = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let all = decode(&output.stdout) + &decode(&output.stderr);
        ensure!(output.status.success(), "{name} {arguments:?} failed: {all}");
        Ok(all)
    }

    pub(crate) fn log(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let noise =
            ["waiting for WAL to become", "could not connect to", "probably means", "processing the req"];
        let lines = text.lines().filter(|line| !noise.iter().any(|noise| line.contains(noise)));
        let lines: Vec<&str> = lines.collect();
        lines.get(lines.len().saturating_sub(20)..).unwrap_or_default().join("\n")
    }
}

impl Drop for RealServer {
    fn drop(&mut self) {
        // SIGKILL also ends frozen processes.
        self.signal_all(Signal::KILL);
    }
}

fn send(pid: Option<impl TryInto<i32>>, signal: Signal) {
    if let Some(pid) = pid.and_then(|pid| pid.try_into().ok()).and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Returns the state letter and the parent PID of a process.
fn stat(pid: u32) -> Option<(char, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut words = stat.rsplit_once(')')?.1.split_whitespace();
    Some((words.next()?.chars().next()?, words.next()?.parse().ok()?))
}

fn is_alive(pid: u32) -> bool {
    stat(pid).is_some_and(|(state, _)| !matches!(state, 'Z' | 'X'))
}

fn children(parent: Option<u32>) -> Vec<u32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| parent.is_some() && stat(*pid).map(|(_, of)| of) == parent).collect()
}

pub(crate) fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir(to).with_context(|| format!("making {}", to.display()))?;
    for entry in std::fs::read_dir(from).with_context(|| format!("reading {}", from.display()))? {
        let entry = entry.context("reading a directory")?;
        let target = to.join(entry.file_name());
        if entry.file_type().context("reading a directory")?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target).context("copying a file")?;
        }
    }
    Ok(())
}
