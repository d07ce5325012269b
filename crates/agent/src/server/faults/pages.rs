//! Keeps the promise's note of damaged pages up to date.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ha::{PageDamage, Promise};
use postgres::Session;
use postgres::files::volume::VolumeUsage;
use postgres::server::checksum_failures::last_failure;

use crate::server::local_server::LocalServer;

/// A user may have repaired the page, for example by rebuilding an index.
const FORGOTTEN_AFTER_SECONDS: i64 = 24 * 3600;
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Whether a second copy of the data fits on the volume.
#[derive(Debug, Default)]
pub(super) struct Room(AtomicBool);

impl Room {
    pub(super) fn suffices(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) async fn look_for_damage(server: &LocalServer, session: &Session) -> anyhow::Result<()> {
    let Some(last_failure) = last_failure(session).await?.filter(|at| is_recent(*at)) else { return Ok(()) };
    if server.promise.get().page_damage.is_none() {
        measure_room(server).await;
    }
    let note = move |promise: &mut Promise| {
        let clone_failed = promise.page_damage.is_some_and(|known| known.clone_failed);
        promise.page_damage = Some(PageDamage { last_failure, clone_failed });
    };
    server.promise.update(note).await.map(drop)
}

pub(super) async fn watch_damage(server: Arc<LocalServer>) {
    let forget_old = |promise: &mut Promise| {
        promise.page_damage.take_if(|damage| !is_recent(damage.last_failure));
    };
    loop {
        if server.promise.get().page_damage.is_some() {
            measure_room(&server).await;
            if let Err(error) = server.promise.update(forget_old).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "an old checksum failure could not be forgotten"
                );
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn is_recent(at: i64) -> bool {
    jiff::Timestamp::now().as_second().saturating_sub(at) < FORGOTTEN_AFTER_SECONDS
}

async fn measure_room(server: &LocalServer) {
    if let (Ok(usage), Some(space)) = (VolumeUsage::of(&server.layout).await, server.volume.space()) {
        server.faults.room.0.store(space.free > usage.room_for_clone(), Ordering::Relaxed);
    }
}
