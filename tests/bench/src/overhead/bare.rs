//! The bare pair: a primary and a standby without agents, as the baseline for the agents' overhead. They run
//! on copies of two members' volumes, at addresses of their own.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use postgres::command::environment::server_environment;
use postgres::server::{StartCommand, remove_stale_files};
use postgres::{Binaries, Layout};

use super::pair::{AgentPair, has_quorum};
use super::{HANG_TIMEOUT, POLL_INTERVAL};
use crate::process::last_log_lines;

struct BareServer {
    layout: Layout,
    address: Ipv4Addr,
    log: PathBuf,
    child: Child,
}

/// The running primary and standby. Dropping this kills both.
pub(super) struct BarePair {
    primary: BareServer,
    standby: BareServer,
}

impl BarePair {
    /// Copies the volumes of the stopped members and starts servers on the copies. Then waits until the
    /// standby is in the primary's synchronous quorum.
    ///
    /// `upstream` is the `primary_conninfo` that the standby member had before it was stopped.
    pub(super) async fn start(
        root: &Path,
        pair: &AgentPair,
        binaries: &Binaries,
        upstream: &str,
    ) -> Result<Self> {
        let (mut primary, mut standby) = (None, None);
        for member in &pair.members {
            ensure!(!member.runs(), "{} runs", member.name);
            let own = root.join("bare").join(&member.name);
            std::fs::create_dir_all(own.join("run")).context("make a directory")?;
            let copied = Command::new("/bin/cp")
                .arg("--archive")
                .args([member.layout.volume(), &own.join("volume")])
                .status()
                .context("copy a volume")?;
            ensure!(copied.success(), "a volume cannot be copied");
            let layout = Layout::new(own.join("volume")).with_socket(own.join("run"), member.layout.port());
            ensure!(!layout.wal().is_symlink(), "the WAL is elsewhere and was not copied");
            let is_standby = layout.standby_signal().exists();
            let address = copy_address(member.address);
            let server = BareServer::start(&own, layout, address, binaries, &copy_conninfo(upstream))?;
            *(if is_standby { &mut standby } else { &mut primary }) = Some(server);
        }
        let bare = Self {
            primary: primary.context("none of the copies is a primary")?,
            standby: standby.context("none of the copies is a standby")?,
        };
        let begun = Instant::now();
        loop {
            let why = match has_quorum(bare.primary()).await {
                Ok(true) => return Ok(bare),
                Ok(false) => "the standby is in no quorum".to_owned(),
                Err(error) => format!("{error:#}"),
            };
            let logs = || {
                let [primary, standby] = [&bare.primary, &bare.standby].map(|it| last_log_lines(&it.log));
                format!("{primary}\nthe standby:\n{standby}")
            };
            ensure!(begun.elapsed() < HANG_TIMEOUT, "the bare pair does not come up: {why}\n{}", logs());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn primary(&self) -> &Layout {
        &self.primary.layout
    }

    pub(super) fn address(&self) -> Ipv4Addr {
        self.primary.address
    }

    pub(super) fn standby(&self) -> &Layout {
        &self.standby.layout
    }
}

impl BareServer {
    /// Starts a server with the copied configuration. Overrides only its addresses and `primary_conninfo`.
    fn start(
        own: &Path,
        layout: Layout,
        address: Ipv4Addr,
        binaries: &Binaries,
        upstream: &str,
    ) -> Result<Self> {
        remove_stale_files(&layout).context("clear what an earlier life left")?;
        let command = StartCommand::new(binaries, &layout).context("start a bare server")?;
        let log = own.join("log");
        let file = File::options().create(true).append(true).open(&log).context("make a log")?;
        let child = Command::new(&command.program)
            .args(&command.args)
            .arg(format!("--listen_addresses={address}"))
            .arg(format!("--unix_socket_directories={}", layout.socket_directory().display()))
            .arg(format!("--primary_conninfo={upstream}"))
            .env_clear()
            .envs(server_environment(std::env::vars_os(), &command.program))
            .stdin(Stdio::null())
            .stdout(file.try_clone().context("make a log")?)
            .stderr(file)
            .spawn()
            .context("start a bare server")?;
        Ok(Self { layout, address, log, child })
    }
}

impl Drop for BareServer {
    fn drop(&mut self) {
        // The postmaster's children notice its death at once and exit.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The address of the bare server that runs on a member's copy: 127.1.1.1 becomes 127.1.2.1.
fn copy_address(member: Ipv4Addr) -> Ipv4Addr {
    let [a, b, c, d] = member.octets();
    Ipv4Addr::new(a, b, c + 1, d)
}

/// Rewrites `conninfo` to point to the bare primary instead of the primary with an agent. A bare server
/// lacks the service file of a member.
fn copy_conninfo(conninfo: &str) -> String {
    conninfo.replace("hostaddr='127.1.1.", "hostaddr='127.1.2.").replace(" service='matriarch_member'", "")
}
