//! An S3 server on loopback, whose bucket is a directory that the tests can inspect and damage.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::SystemTime;

use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::api_server::FakeApiServer;
use crate::objects::{CLUSTER_UID, put_secret};
use crate::test_cluster::until;

pub(super) const SECRET: &str = "store";
pub(super) const ACCESS_KEY: &str = "matriarch";
/// The secret key of the store, and the passphrase of every repository.
pub(super) const KEY: &str = "only-for-tests";

pub(super) struct Store {
    directory: PathBuf,
    port: u16,
    server: Mutex<Option<Child>>,
}

impl Store {
    /// Creates a stopped store with an empty bucket, and the Secret for its clients.
    pub(super) fn new(directory: PathBuf, port: u16, api: &FakeApiServer) -> Self {
        fs::create_dir_all(directory.join("data/backups")).unwrap();
        let authority = pki::Authority::create(SECRET, Timestamp::now()).unwrap();
        let leaf = pki::Leaf::server(vec!["localhost".to_owned()]);
        let server = authority.issue(&leaf, Timestamp::now()).unwrap();
        fs::write(directory.join("tls.crt"), server.certificate_pem()).unwrap();
        fs::write(directory.join("tls.key"), server.key_pem()).unwrap();
        let secret = [
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", KEY),
            ("passphrase", KEY),
            ("ca.crt", authority.certificate_pem()),
        ];
        put_secret(api, SECRET, &secret);
        Self { directory, port, server: Mutex::default() }
    }

    /// Creates another stopped server that clients reach with the same Secret. Servers with the same
    /// `directory` serve the same bucket.
    pub(super) fn with_same_secret(&self, directory: PathBuf, port: u16) -> Self {
        let other = Self { directory, port, server: Mutex::default() };
        fs::create_dir_all(other.bucket()).unwrap();
        for (from, to) in self.tls_files().into_iter().zip(other.tls_files()) {
            fs::write(to, fs::read(from).unwrap()).unwrap();
        }
        other
    }

    /// The files with the server's certificate and key.
    pub(super) fn tls_files(&self) -> [PathBuf; 2] {
        ["tls.crt", "tls.key"].map(|name| self.directory.join(name))
    }

    pub(super) async fn start(&self) -> anyhow::Result<()> {
        let [certificate, key] = self.tls_files();
        self.start_with(&["--cert".into(), certificate, "--key".into(), key]).await
    }

    pub(super) async fn start_without_tls(&self) -> anyhow::Result<()> {
        self.start_with(&[]).await
    }

    async fn start_with(&self, options: &[PathBuf]) -> anyhow::Result<()> {
        let address = format!("127.0.0.1:{}", self.port);
        let server = Command::new(std::env::var("MATRIARCH_S3_SERVER")?)
            .args(["--quiet", "--port", &address, "--access-log"])
            .arg(self.access_log())
            .args(options)
            .arg("posix")
            .arg(self.directory.join("data"))
            .env_clear()
            .envs([("ROOT_ACCESS_KEY", ACCESS_KEY), ("ROOT_SECRET_KEY", KEY)])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        *self.server.lock().unwrap() = Some(server);
        let listens = || std::net::TcpStream::connect(&address).map(drop).map_err(|error| error.to_string());
        until("the store listens", listens).await
    }

    fn access_log(&self) -> PathBuf {
        self.directory.join(format!("requests-{}.log", self.port))
    }

    /// One line for each request that the server has answered, in the format of S3's access log.
    pub(super) fn requests(&self) -> Vec<String> {
        fs::read_to_string(self.access_log()).unwrap().lines().map(str::to_owned).collect()
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Makes the server accept connections, but answer nothing.
    pub(super) fn hang(&self) {
        self.signal(Signal::STOP);
    }

    /// Makes the server answer again, whether it is stopped or hangs.
    pub(super) async fn resume(&self) -> anyhow::Result<()> {
        let is_stopped = self.server.lock().unwrap().is_none();
        if is_stopped {
            return self.start().await;
        }
        self.signal(Signal::CONT);
        Ok(())
    }

    pub(super) fn stop(&self) {
        if let Some(mut server) = self.server.lock().unwrap().take() {
            server.kill().unwrap();
            server.wait().unwrap();
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.server.lock().unwrap().as_ref().unwrap()), signal).unwrap();
    }

    /// An entry for `spec.backup.repositories`.
    pub(super) fn repository(&self, prefix: &str) -> Value {
        json!({"name": "main", "encryptionSecret": SECRET, "s3": {
            "bucket": "backups", "endpoint": format!("localhost:{}", self.port), "prefix": prefix,
            "pathStyle": true, "credentialsSecret": SECRET, "caSecret": SECRET,
        }})
    }

    pub(super) fn bucket(&self) -> PathBuf {
        self.directory.join("data/backups")
    }

    /// The cluster's directory below `prefix`.
    pub(super) fn path(&self, prefix: &str) -> PathBuf {
        self.bucket().join(prefix).join(CLUSTER_UID)
    }

    /// All files of the cluster below `prefix`, with the time at which each was written.
    pub(super) fn files(&self, prefix: &str) -> BTreeMap<PathBuf, SystemTime> {
        let mut files = BTreeMap::new();
        collect_files(&self.path(prefix), &mut files);
        files
    }

    /// The file below `prefix` whose name begins with `name`.
    pub(super) fn find(&self, prefix: &str, name: &str) -> Result<PathBuf, String> {
        let is_named = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(name);
        self.files(prefix).into_keys().find(is_named).ok_or_else(|| format!("the store lacks {name}"))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(super) fn collect_files(directory: &Path, files: &mut BTreeMap<PathBuf, SystemTime>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => collect_files(&entry.path(), files),
            Ok(metadata) => drop(files.insert(entry.path(), metadata.modified().unwrap())),
            Err(_) => {}
        }
    }
}
