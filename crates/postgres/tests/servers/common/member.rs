//! Starts, observes and stops the server of one test member.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha::Incarnation;
use postgres::command::controldata;
use postgres::command::waldump::WalReader;
use postgres::server::{
    Observation, ObservedStandby, Prober, StartCommand, postmaster_pid, remove_stale_files,
};
use postgres::settings::conninfo::UpstreamServer;
use postgres::settings::reload::reload;
use postgres::settings::{GateState, Hba, HbaLine, Protocol, ServerSettings, UserParameters};
use postgres::{Layout, catalog::roles, failover::standby_mode};
use rustix::process::Signal;

use super::lab::initdb;
use super::processes::children;
use super::{PgLab, TIMEOUT, send_signal, wait_for_child, wait_gone};

#[derive(Clone, Copy)]
pub(crate) enum ShutdownMode {
    Fast,
    Immediate,
}

pub(crate) struct PgMember {
    pub(crate) lab: Arc<PgLab>,
    pub(crate) layout: Layout,
    pub(crate) settings: ServerSettings,
    pub(crate) incarnation: Incarnation,
    server: Option<tokio::process::Child>,
    log: PathBuf,
}

impl PgMember {
    /// A member with an empty volume.
    pub(crate) fn new(lab: &Arc<PgLab>, number: u64) -> Self {
        let volume = lab.path().join(format!("v{number}"));
        let run = lab.path().join(format!("r{number}"));
        std::fs::create_dir(&volume).unwrap();
        std::fs::create_dir(&run).unwrap();
        let port = loopback::port().unwrap();
        let log = lab.path().join(format!("log{number}"));
        let layout = Layout::new(volume).with_socket(run, port);
        layout.prepare().unwrap();
        let incarnation = Incarnation(0x1000 + number);
        let mut protocol = Protocol::new(lab.binaries.major(), layout.clone(), incarnation, "pg");
        "127.0.0.1".clone_into(&mut protocol.listen_addresses);
        protocol.tls = Some(lab.server_tls.clone());
        protocol.commit_guard = Some(lab.commit_guard());
        let mut hba = Hba::closed();
        hba.gate = GateState::Open;
        hba.os_user = os_user();
        hba.user_lines = vec![HbaLine::new("host all all 127.0.0.1/32 scram-sha-256").unwrap()];
        let small = [("shared_buffers", "16MB"), ("max_worker_processes", "4"), ("wal_keep_size", "256MB")];
        let settings = ServerSettings { user: user_parameters(&small, &[]), protocol, hba };
        Self { lab: lab.clone(), layout, settings, incarnation, server: None, log }
    }

    /// The running primary of a new cluster. Its commits wait for a standby that does not exist.
    pub(crate) async fn primary(lab: &Arc<PgLab>, number: u64) -> Self {
        let mut member = Self::new(lab, number);
        member.initialize().await;
        member
    }

    /// Like [`Self::primary`], for tests of what PostgreSQL does by itself.
    pub(crate) async fn primary_without_guard(lab: &Arc<PgLab>, number: u64) -> Self {
        let mut member = Self::new(lab, number);
        member.settings.protocol.commit_guard = None;
        member.initialize().await;
        member
    }

    pub(crate) async fn initialize(&mut self) {
        self.start_empty().await;
        roles::ensure_member_group(&self.session().await).await.unwrap();
    }

    /// Starts a primary that has only what `initdb` creates.
    pub(crate) async fn start_empty(&mut self) {
        initdb(&self.lab.binaries, &self.layout).await;
        self.start_primary().await;
    }

    /// A primary whose WAL buffers are so small that it flushes a long WAL record in parts.
    pub(crate) async fn with_small_buffers(lab: &Arc<PgLab>, number: u64) -> Self {
        let mut member = Self::new(lab, number);
        let small = [
            ("wal_buffers", "64kB"),
            ("shared_buffers", "16MB"),
            ("wal_keep_size", "512MB"),
            ("max_worker_processes", "4"),
        ];
        member.settings.user = user_parameters(&small, &[]);
        member.initialize().await;
        member
    }

    pub(crate) async fn start_primary(&mut self) {
        standby_mode::prepare_primary_start(&self.layout).await.unwrap();
        self.settings.protocol.upstream = None;
        self.start().await;
    }

    pub(crate) async fn start_standby(&mut self, upstream: Option<UpstreamServer>) {
        standby_mode::prepare_standby_start(&self.layout).await.unwrap();
        self.settings.protocol.upstream = upstream;
        self.start().await;
    }

    /// Starts the server as a standby, without waiting for it to come up.
    pub(crate) async fn try_start_standby(&mut self) {
        standby_mode::prepare_standby_start(&self.layout).await.unwrap();
        self.spawn().await;
    }

    pub(crate) async fn try_start_standby_of(&mut self, leader: &Self) {
        self.settings.protocol.upstream = Some(leader.upstream());
        self.try_start_standby().await;
    }

    async fn start(&mut self) {
        self.spawn().await;
        let answers = |o: &Observation| matches!(o, Observation::Primary(_) | Observation::Standby(_));
        self.wait_for("an answer", answers).await;
    }

    async fn spawn(&mut self) {
        remove_stale_files(&self.layout).unwrap();
        self.settings.write(&self.layout).await.unwrap();
        let mut command = StartCommand::new(&self.lab.binaries, &self.layout).unwrap();
        if self.settings.protocol.commit_guard.is_some() {
            command = command.with_commit_guard(&self.layout);
        }
        let log = std::fs::File::options().create(true).append(true).open(&self.log).unwrap();
        let child = tokio::process::Command::new(&command.program)
            .args(&command.args)
            .env_clear()
            .envs(postgres::command::environment::server_environment(std::env::vars_os(), &command.program))
            .envs(self.lab.locales())
            .stdin(std::process::Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.server = Some(child);
    }

    pub(crate) async fn observe(&self) -> Observation {
        Prober::new(self.layout.clone()).observe(TIMEOUT).await
    }

    pub(crate) async fn wait_for(&self, what: &str, condition: impl Fn(&Observation) -> bool) -> Observation {
        let start = Instant::now();
        let mut prober = Prober::new(self.layout.clone());
        loop {
            let seen = prober.observe(TIMEOUT).await;
            if condition(&seen) {
                return seen;
            }
            assert!(
                start.elapsed() < TIMEOUT,
                "no {what} in {TIMEOUT:?}; last seen: {seen:?}\n{}",
                self.log()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn observe_standby(&self) -> ObservedStandby {
        match self.observe().await {
            Observation::Standby(seen) => *seen,
            other => panic!("no standby: {other:?}"),
        }
    }

    /// Asks the server to stop, without waiting for it.
    pub(crate) fn request_stop(&self, mode: ShutdownMode) {
        let signal = match mode {
            ShutdownMode::Fast => Signal::INT,
            ShutdownMode::Immediate => Signal::QUIT,
        };
        send_signal(postmaster_pid(&self.layout).unwrap(), signal);
    }

    pub(crate) async fn stop(&mut self, mode: ShutdownMode) {
        self.request_stop(mode);
        assert!(self.ends_within(TIMEOUT).await, "the server does not stop");
    }

    pub(crate) async fn ends_within(&mut self, timeout: Duration) -> bool {
        let ended = tokio::time::timeout(timeout, self.server.as_mut().unwrap().wait()).await.is_ok();
        if ended {
            self.server = None;
        }
        ended
    }

    pub(crate) async fn kill(&mut self) {
        let mut server = self.server.take().unwrap();
        let parent = server.id().unwrap();
        let children = children(parent);
        server.kill().await.unwrap();
        for pid in &children {
            send_signal(*pid, Signal::KILL);
        }
        // Wait for the children, because PostgreSQL refuses to start while they use the old shared memory.
        for pid in children {
            wait_gone(pid, TIMEOUT).await;
        }
    }

    pub(crate) async fn control(&self) -> controldata::ControlData {
        controldata::read(&self.lab.binaries, &self.layout.data(), TIMEOUT).await.unwrap()
    }

    pub(crate) async fn reader(&self) -> WalReader {
        WalReader::new(&self.lab.binaries, &self.layout.data(), self.control().await.segment)
    }

    pub(crate) async fn configure(&mut self, user: UserParameters) {
        self.settings.user = user;
        self.settings.write(&self.layout).await.unwrap();
        self.reload().await;
    }

    pub(crate) async fn reload_protocol(&self) {
        self.settings.write_protocol(&self.layout).await.unwrap();
        self.reload().await;
    }

    /// Appends a line to `postgresql.auto.conf` and reloads. The line overrides the rendered settings until
    /// they are written again.
    pub(crate) async fn override_setting(&self, line: &str) {
        let file = self.layout.data().join("postgresql.auto.conf");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, format!("{text}{line}\n")).unwrap();
        self.reload().await;
    }

    async fn reload(&self) {
        reload(&self.layout, &self.session().await, TIMEOUT).await.unwrap();
    }

    pub(crate) fn log(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }

    /// A client can learn of an event before the server logs it, for example of a failed TLS handshake.
    pub(crate) async fn wait_for_log(&self, text: &str) {
        super::wait_until(&format!("the log has {text:?}"), async || self.log().contains(text)).await;
    }

    /// The pid of the startup process. Works even if the server does not accept connections yet.
    pub(crate) async fn startup(&self) -> i32 {
        wait_for_child(self.pid(), "startup").await
    }

    pub(crate) fn pid(&self) -> u32 {
        self.server.as_ref().and_then(tokio::process::Child::id).unwrap()
    }

    /// The pid of the process with this `backend_type`, such as `checkpointer`.
    pub(crate) async fn process(&self, kind: &str) -> i32 {
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = $1";
        self.session().await.value("find a process", query, &[&kind]).await.unwrap()
    }
}

impl Drop for PgMember {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- log of {}:\n{}\n---", self.incarnation, self.log());
        }
        let Some(server) = &self.server else { return };
        let Some(pid) = server.id() else { return };
        for child in children(pid) {
            // A test may have frozen this child.
            send_signal(child, Signal::CONT);
            send_signal(child, Signal::KILL);
        }
        send_signal(i32::try_from(pid).unwrap(), Signal::KILL);
    }
}

pub(crate) fn user_parameters(parameters: &[(&str, &str)], preload: &[&str]) -> UserParameters {
    let parameters = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    UserParameters::new(parameters, preload.iter().map(|library| (*library).to_owned())).unwrap()
}

fn os_user() -> String {
    let uid = rustix::process::getuid().as_raw().to_string();
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap();
    let line = passwd.lines().find(|l| l.split(':').nth(2) == Some(&uid)).expect("a passwd entry (P26)");
    line.split(':').next().unwrap().to_owned()
}
