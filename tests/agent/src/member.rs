//! Runs the pod of one member: a supervisor and its child processes, on one loopback address.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use api::PoolRole;
use api::names::ports;
use postgres::Layout;
use rustix::process::{Pid, Signal, kill_process};

use crate::next_image::NextImage;
use crate::objects::{CLUSTER, CLUSTER_UID, NAMESPACE};
use crate::released_agent::{self, ReleasedAgent};
use crate::{steps, under_test};

const COMMIT_GUARD: &str = "commit_guard.so";

pub struct LocalMember {
    pub name: String,
    pub address: Ipv4Addr,
    pub layout: Layout,
    root: PathBuf,
    directory: PathBuf,
    binaries: PathBuf,
    /// The address of the fake API server.
    api: String,
    /// Whether the agent reports its steps (actions with an outside effect) to the test.
    watched: bool,
    pool: Option<(String, PoolRole)>,
    next_image: OnceLock<NextImage>,
    released_agent: OnceLock<ReleasedAgent>,
    supervisor: Mutex<Option<Child>>,
}

impl LocalMember {
    /// Creates a member with an empty volume in the cluster's directory `root`.
    pub fn new(root: &Path, name: &str, address: Ipv4Addr, api: &str, binaries: &Path) -> Self {
        let directory = root.join(name);
        for part in ["volume", "tls", "run"] {
            fs::create_dir_all(directory.join(part)).unwrap();
        }
        fs::write(directory.join("kubeconfig"), kubeconfig(name, api)).unwrap();
        fs::write(directory.join(COMMIT_GUARD), guard::LIBRARY).unwrap();
        let layout =
            Layout::new(directory.join("volume")).with_socket(directory.join("run"), ports::POSTGRES);
        Self {
            name: name.to_owned(),
            address,
            layout,
            root: root.to_owned(),
            directory,
            binaries: binaries.to_owned(),
            api: api.to_owned(),
            watched: true,
            pool: None,
            next_image: OnceLock::new(),
            released_agent: OnceLock::new(),
            supervisor: Mutex::default(),
        }
    }

    /// Turns off the reporting of steps, so that the agent runs as in production.
    #[must_use]
    pub fn unwatched(mut self) -> Self {
        self.watched = false;
        self
    }

    /// Gives the pod the environment of a member of `pool`, from its next start on.
    pub fn join_pool(&mut self, pool: &str, role: PoolRole) {
        self.pool = Some((pool.to_owned(), role));
    }

    /// Gives the stopped container the image of the new major version.
    pub fn set_image(&self, image: &NextImage) {
        self.next_image.get_or_init(|| image.clone());
    }

    /// Gives the pod the agent of the last release, from its next start on. That agent reports no steps.
    pub fn use_released_agent(&self) {
        self.released_agent
            .get_or_init(|| ReleasedAgent::prepare(&self.directory, &self.name, &self.api).unwrap());
    }

    /// From PostgreSQL's next start on, a cancel ends a commit's wait, as under an agent of 0.2.0.
    pub fn remove_commit_guard(&self) {
        self.preload(&fs::read(self.binaries.join("../lib/auto_explain.so")).unwrap());
    }

    pub fn install_commit_guard(&self) {
        self.preload(guard::LIBRARY);
    }

    fn preload(&self, library: &[u8]) {
        // A running server keeps the file that it has loaded.
        let file = self.directory.join(COMMIT_GUARD);
        fs::remove_file(&file).unwrap();
        fs::write(file, library).unwrap();
    }

    pub fn has_new_image(&self) -> bool {
        self.next_image.get().is_some()
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// The directory that stands in for the pod's in-memory volume with certificates and keys.
    pub fn tls(&self) -> PathBuf {
        self.directory.join("tls")
    }

    /// The pod's UID, which stays the same when the container restarts.
    pub fn uid(&self) -> String {
        format!("uid-of-{}", self.name)
    }

    pub fn start(&self) {
        self.start_with(&[]);
    }

    /// Starts the container with more environment variables, as a platform's webhook adds them.
    pub fn start_with(&self, variables: &[(&str, String)]) {
        if released_agent::is_wanted_everywhere() {
            self.use_released_agent();
        }
        let released_agent = self.released_agent.get();
        let at = |port: u16| format!("{}:{port}", self.address);
        let log = File::options().create(true).append(true).open(self.log_file()).unwrap();
        let steps = self.watched.then(|| (under_test::SOCKET, steps::socket(&self.root)));
        let pool = self.pool.iter().flat_map(|(pool, role)| {
            [("MATRIARCH_POOL", pool.as_str()), ("MATRIARCH_POOL_ROLE", role.as_str())]
        });
        let (mut command, binaries) = match self.next_image.get() {
            Some(image) => (image.command(&self.directory, &[]), image.binaries()),
            None if released_agent.is_some() => (ReleasedAgent::command(), self.binaries.clone()),
            None => (Command::new(std::env::current_exe().unwrap()), self.binaries.clone()),
        };
        let child = command
            .arg("supervise")
            // `Self::processes` identifies the container's processes by this working directory.
            .current_dir(&self.directory)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("RUST_LOG", std::env::var("RUST_LOG").unwrap_or_else(|_| "info".to_owned()))
            .env("POD_NAME", &self.name)
            .env("POD_NAMESPACE", NAMESPACE)
            .env("POD_UID", self.uid())
            .env("POD_IP", self.address.to_string())
            .env("NODE_NAME", format!("node-of-{}", self.name))
            .env("CLUSTER_NAME", CLUSTER)
            .env("CLUSTER_UID", CLUSTER_UID)
            .env("MATRIARCH_VOLUME", self.layout.volume())
            .env("MATRIARCH_TLS_DIR", self.tls())
            .env("MATRIARCH_SOCKET_DIR", self.layout.socket_directory())
            .env("MATRIARCH_PG_BIN", binaries)
            .env("MATRIARCH_COMMIT_GUARD", self.directory.join(COMMIT_GUARD))
            .env("MATRIARCH_PG_LISTEN", self.address.to_string())
            .env("MATRIARCH_LIVE_LISTEN", at(ports::LIVE))
            .env("MATRIARCH_HTTP_LISTEN", at(ports::HTTP))
            .env("MATRIARCH_PEER_LISTEN", at(ports::PEER))
            .env("KUBECONFIG", self.directory.join("kubeconfig"))
            .env("MATRIARCH_DECISION_LOG", self.decisions())
            .envs(steps)
            .envs(std::env::var_os(under_test::TRACE).map(|directory| (under_test::TRACE, directory)))
            .envs(pool)
            .envs(released_agent.into_iter().flat_map(ReleasedAgent::variables))
            .envs(variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let before = self.supervisor.lock().unwrap().replace(child);
        assert!(before.is_none(), "{} runs already", self.name);
    }

    pub fn supervisor(&self) -> Option<u32> {
        self.supervisor.lock().unwrap().as_ref().map(Child::id)
    }

    pub fn runs(&self) -> bool {
        self.supervisor.lock().unwrap().is_some()
    }

    /// Sends SIGTERM to the supervisor, as the kubelet does when the pod is deleted.
    pub fn terminate(&self) {
        let supervisor = self.supervisor.lock().unwrap().as_ref().map(Pid::from_child);
        kill_process(supervisor.expect("the container runs"), Signal::TERM).unwrap();
    }

    pub fn has_processes(&self) -> bool {
        !self.processes().is_empty()
    }

    /// Kills every process of the container, the supervisor first.
    pub fn kill(&self) {
        let Some(mut supervisor) = self.supervisor.lock().unwrap().take() else { return };
        let _ = supervisor.kill();
        supervisor.wait().unwrap();
        let start = Instant::now();
        loop {
            let left = self.processes();
            if left.is_empty() {
                return;
            }
            for pid in left.into_iter().filter_map(Pid::from_raw) {
                let _ = kill_process(pid, Signal::KILL);
            }
            assert!(start.elapsed() < Duration::from_secs(30), "{} does not die", self.name);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// The PID of this member's PostgreSQL process whose title contains `words`, such as `: checkpointer`.
    pub fn process(&self, words: &str) -> Option<i32> {
        let has_title = |pid: &i32| {
            let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let command = String::from_utf8_lossy(&command);
            command.starts_with("postgres: ") && command.contains(words)
        };
        self.processes().into_iter().find(has_title)
    }

    pub fn has_process_with(&self, argument: &str) -> bool {
        self.process_with(argument).is_some()
    }

    pub fn process_with(&self, argument: &str) -> Option<i32> {
        self.processes().into_iter().find(|pid| {
            let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.split(|byte| *byte == 0).any(|it| it == argument.as_bytes())
        })
    }

    /// The PID and the arguments of a program that the agent runs, such as `pg_receivewal`.
    pub fn program(&self, name: &str) -> Option<(i32, String)> {
        self.processes().into_iter().find_map(|pid| {
            let command =
                String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).ok()?).into_owned();
            let (program, arguments) = command.split_once('\0')?;
            program.ends_with(name).then(|| (pid, arguments.replace('\0', " ")))
        })
    }

    /// What a process list can show of the container.
    pub fn arguments_and_environments(&self) -> String {
        let files = self
            .processes()
            .into_iter()
            .flat_map(|pid| ["cmdline", "environ"].map(|file| format!("/proc/{pid}/{file}")));
        let bytes: Vec<u8> = files.filter_map(|file| fs::read(file).ok()).flatten().collect();
        String::from_utf8_lossy(&bytes).replace('\0', "\n")
    }

    /// Signals every process of PostgreSQL.
    pub fn signal_postgres(&self, signal: Signal) {
        let is_server =
            |pid: &i32| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|it| it == self.layout.data());
        for pid in self.processes().into_iter().filter(is_server).filter_map(Pid::from_raw) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills only the agent. Its supervisor starts another one.
    pub fn kill_agent(&self) {
        let is_agent = |pid: &i32| {
            let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.split(|&byte| byte == 0).nth(1) == Some(b"run")
        };
        let agent = self.processes().into_iter().find(is_agent).and_then(Pid::from_raw);
        kill_process(agent.expect("the agent runs"), Signal::KILL).unwrap();
    }

    pub fn processes(&self) -> Vec<i32> {
        let all = fs::read_dir("/proc").unwrap().flatten();
        let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        let image = self.next_image.get();
        let directory =
            image.map_or_else(|| self.directory.clone(), |it| it.path_from_outside(&self.directory));
        pids.filter(|pid| {
            fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(&directory))
        })
        .collect()
    }

    fn decisions(&self) -> PathBuf {
        self.directory.join("decisions.jsonl")
    }

    /// Replays the decision log of the latest agent process in the simulator. Fails if any decision differs.
    pub fn replay(&self) -> anyhow::Result<String> {
        let text = fs::read_to_string(self.decisions())?;
        // The last line may be half written.
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        sim::replay::replay(&text[..whole])
    }

    /// The supervisor's and the agent's last log lines. With `whole`, all lines, including PostgreSQL's.
    pub fn log(&self, whole: bool) -> String {
        let text = fs::read(self.log_file()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let is_shown = |line: &&str| whole || !line.contains(r#""logger":"postgres""#);
        let all: Vec<&str> = text.lines().filter(is_shown).collect();
        let from = if whole { 0 } else { all.len().saturating_sub(40) };
        all[from..].join("\n")
    }
}

impl Drop for LocalMember {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The bearer token is the member's name, so that the fake API server can identify the caller.
fn kubeconfig(name: &str, api: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: c\n\
         clusters: [{{name: c, cluster: {{server: \"http://{api}\"}}}}]\n\
         users: [{{name: u, user: {{token: {name}}}}}]\n\
         contexts: [{{name: c, context: {{cluster: c, user: u, namespace: {NAMESPACE}}}}}]\n"
    )
}
