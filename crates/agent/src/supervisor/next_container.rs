//! The container `next`, which runs the programs of the new major version during an upgrade.
//!
//! It shares volumes with the container `postgres`, but neither programs nor PIDs. So each side runs the programs
//! of its own image, and they talk over Unix sockets:
//!
//! | module | runs in | job |
//! |---|---|---|
//! | `client` | the agent | opens one connection for each new program |
//! | `init` | `next`, as PID 1 | starts a keeper for each connection |
//! | `keeper` | `next` | runs the program, and kills all its processes when the connection ends |
//! | `forwarder` | `next` | stands in for an old program that `pg_upgrade` calls |
//! | `old_programs` | the agent | answers the forwarders |

mod client;
mod forwarder;
mod init;
mod keeper;
mod messages;
mod old_programs;
mod pg_ctl;
mod program_lock;

use std::path::PathBuf;

use crate::configuration::agent_config::Directories;

pub use client::{NextContainer, NextError, NextSession};
pub use forwarder::run_if_forwarder;
pub use init::NextConfig;
pub(crate) use init::serve_agent;
pub use keeper::KeeperConfig;
pub(crate) use keeper::{KEEPER_COMMAND, keep_program};
pub use program_lock::ProgramsEnded;

/// Where the two containers meet.
#[derive(Debug, Clone)]
struct SharedPaths {
    /// On the memory volume with the keys. Sidecars may mount the directory of PostgreSQL's socket.
    directory: PathBuf,
    /// On the data volume, so that it also covers the programs of a former pod.
    lock: PathBuf,
}

impl SharedPaths {
    fn new(places: &Directories) -> Self {
        Self { directory: places.tls.join("next"), lock: places.state().join("upgrade.lock") }
    }

    fn version_socket(&self) -> PathBuf {
        self.directory.join("version")
    }

    fn program_socket(&self) -> PathBuf {
        self.directory.join("programs")
    }

    fn forwarders(&self) -> PathBuf {
        self.directory.join("old-bin")
    }
}
