//! Runs the sidecar `matriarch-elector` as a process and queries it over HTTP. The test binaries `api_server`
//! and `sidecar` both include this file, and each adds its own `Sidecar::start`.

#![allow(dead_code, reason = "each test binary uses a part of these helpers")]

use std::collections::BTreeMap;
use std::io::{BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{POLL_INTERVAL, WAIT_TIMEOUT};

#[derive(Debug)]
pub(crate) struct SidecarResponse {
    pub(crate) code: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

impl SidecarResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// A running sidecar. Dropping this value kills the process.
pub(crate) struct Sidecar {
    child: Child,
    directory: TempDir,
    pub(crate) address: SocketAddr,
}

pub(crate) fn command(kubeconfig: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_matriarch-elector"));
    command.arg("--kubeconfig").arg(kubeconfig).args(arguments).stdin(Stdio::null());
    for variable in ["POD_NAME", "POD_UID", "POD_IP", "NODE_NAME", "RUST_LOG", "MATRIARCH_LOG", "KUBECONFIG"]
    {
        command.env_remove(variable);
    }
    command
}

impl Sidecar {
    /// Starts `command` with its output in `directory`, and waits until it logs its listening address.
    pub(crate) fn spawn(mut command: Command, directory: TempDir) -> Self {
        let file = |name: &str| std::fs::File::create(directory.path().join(name)).unwrap();
        let child = command.stdout(file("out")).stderr(file("log")).spawn().unwrap();
        // Build the `Sidecar` before waiting for its address, so that `Drop` kills the process on a panic.
        let mut sidecar = Self { child, directory, address: SocketAddr::from(([127, 0, 0, 1], 0)) };
        let start = Instant::now();
        loop {
            let running = sidecar.child.try_wait().unwrap().is_none();
            let address = sidecar.log().lines().find_map(|line| {
                let line: Value = serde_json::from_str(line).ok()?;
                line["answers"].as_str()?.parse().ok()
            });
            if let Some(address) = address {
                sidecar.address = address;
                return sidecar;
            }
            assert!(running && start.elapsed() < WAIT_TIMEOUT, "the sidecar does not listen");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap()
    }

    pub(crate) fn stdout(&self) -> String {
        std::fs::read_to_string(self.path("out")).unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> SidecarResponse {
        send_request(self.address, "GET", path)
    }

    pub(crate) fn post(&self, path: &str) -> SidecarResponse {
        send_request(self.address, "POST", path)
    }

    pub(crate) fn status(&self) -> Value {
        self.get("/status").json()
    }

    pub(crate) fn leads(&self) -> bool {
        self.status()["isLeader"] == true
    }

    /// The leader's name as reported at `/`. That path is compatible with Kubernetes' old `leader-elector`.
    pub(crate) fn name(&self) -> String {
        self.get("/").json()["name"].as_str().unwrap().to_owned()
    }

    pub(crate) fn until(&self, what: &str, wanted: impl Fn(&Self) -> bool) {
        let start = Instant::now();
        while !wanted(self) {
            assert!(start.elapsed() < WAIT_TIMEOUT, "{what}: {}", self.status());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn until_status(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        loop {
            let status = self.status();
            if wanted(&status) {
                return status;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "{what}: {status}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until this sidecar leads, and returns its epoch.
    pub(crate) fn until_leads(&self) -> u64 {
        self.until_status("leads", |status| status["isLeader"] == true)["epoch"].as_u64().unwrap()
    }

    pub(crate) fn until_candidates(&self, count: usize) {
        self.until_status("knows all candidates", |status| {
            status["candidates"].as_array().unwrap().len() == count
        });
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(crate) fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        until("the sidecar exits", || self.child.try_wait().unwrap().is_some());
        self.wait()
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.wait();
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a request and returns the connection without reading the response.
pub(crate) fn open_request(address: SocketAddr, method: &str, path: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    BufReader::new(stream)
}

pub(crate) fn send_request(address: SocketAddr, method: &str, path: &str) -> SidecarResponse {
    let mut text = String::new();
    open_request(address, method, path).read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let mut lines = head.lines();
    let code = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let headers = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        .collect();
    SidecarResponse { code, headers, body: body.to_owned() }
}

pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}
