//! Finds the faults of this member's volume (§12).

pub(crate) mod pages;
pub(crate) mod probes;
pub(crate) mod wal;

use std::sync::Arc;
use std::time::Duration;

use ha::{Instant, Postgres, VolumeView};

use super::local_server::LocalServer;

#[derive(Debug, Default)]
pub(crate) struct VolumeFaults {
    pub(crate) probes: probes::Probes,
    pub(crate) wal: wal::WalWatch,
    room: pages::Room,
}

impl VolumeFaults {
    pub(crate) fn observe(&self, postgres: &Postgres, timeout: Duration, now: Instant) -> VolumeView {
        VolumeView {
            suspects_wal: self.wal.is_suspect(),
            has_room: self.room.suffices(),
            ..self.probes.judge(postgres, timeout, now)
        }
    }
}

pub(crate) fn start(server: &Arc<LocalServer>) -> std::io::Result<()> {
    tokio::spawn(wal::watch_replay(Arc::clone(server)));
    tokio::spawn(pages::watch_damage(Arc::clone(server)));
    probes::start(Arc::clone(server))
}
