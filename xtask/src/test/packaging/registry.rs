//! A registry of images and charts on loopback.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use crate::cache::Cache;
use crate::command::{self, Server};
use crate::{checkout, packages};

pub(super) struct LocalRegistry {
    address: SocketAddr,
    program: PathBuf,
    servers: Vec<Server>,
    home: tempfile::TempDir,
}

impl LocalRegistry {
    pub(super) fn start(cache: &Cache) -> Result<Self> {
        let home = tempfile::tempdir_in(cache.root()).context("making a directory for a registry")?;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let storage = json!({"filesystem": {"rootdirectory": home.path().join("storage")}});
        let settings = json!({"version": "0.1", "http": {"addr": address}, "storage": storage});
        fs::write(home.path().join("config.json"), settings.to_string())
            .context("configuring the registry")?;
        let program = packages::unpacked_program(cache, "docker-registry")?;
        let mut registry = Self { address, program, servers: Vec::new(), home };
        registry.serve(Command::new(&registry.program))?;
        let failure = "the registry does not listen";
        command::wait_until(Duration::from_secs(30), Duration::from_millis(100), failure, || {
            Ok(TcpStream::connect(address).is_ok())
        })?;
        Ok(registry)
    }

    /// What the manual calls `REGISTRY`.
    pub(super) fn prefix(&self) -> String {
        format!("{}/team", self.address)
    }

    /// The rig's first node cannot reach the host, so this serves the same files on its own loopback too.
    pub(super) fn serve_in_node(&mut self) -> Result<()> {
        let mut in_node = checkout::xtask(["rig", "shell", "1"])?;
        in_node.arg(&self.program);
        self.serve(in_node)
    }

    fn serve(&mut self, mut program: Command) -> Result<()> {
        program.arg("serve").arg(self.home.path().join("config.json"));
        let server = program.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.servers.push(Server(server.context("starting a registry")?));
        Ok(())
    }
}
