//! Updates the findings: warnings about this member, such as lowered durability or a full volume.

use postgres::Layout;
use postgres::wal::diverged_wal::{self, KeptContents};
use tokio::sync::watch;

use crate::reporting::http::{DivergedWal, Findings};

/// Warnings for the user, such as a nearly full volume. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedFindings(watch::Sender<Findings>);

impl SharedFindings {
    pub(crate) fn get(&self) -> Findings {
        self.0.borrow().clone()
    }

    /// Unlike [`Self::update`], this logs no warning.
    pub(crate) fn set_used_bytes(&self, bytes: Option<u64>) {
        self.0.send_if_modified(|findings| std::mem::replace(&mut findings.used_bytes, bytes) != bytes);
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Findings)) {
        self.0.send_if_modified(|findings| {
            let before = findings.clone();
            change(findings);
            let changed = *findings != before;
            if changed {
                tracing::warn!(
                    lowered_durability = ?findings.lowered_durability,
                    foreign_settings = ?findings.foreign_settings,
                    passwords_differ = findings.passwords_differ,
                    diverged_wal = ?findings.diverged_wal,
                    volume = findings.volume,
                    outgrown = findings.outgrown,
                    failed_queries = ?findings.failed_queries,
                    proxy_port = findings.proxy_port,
                    collations = findings.collations,
                    many_savepoints = ?findings.many_savepoints,
                    "the warnings about this member have changed"
                );
            }
            changed
        });
    }

    /// Call this if the saved diverged WAL changes while PostgreSQL is stopped, because the periodic check in
    /// `inspect.rs` needs a running server.
    pub(crate) async fn update_diverged_wal(&self, layout: &Layout) -> anyhow::Result<()> {
        let diverged_wal = list_diverged_wal(layout).await?;
        self.update(|findings| findings.diverged_wal = diverged_wal);
        Ok(())
    }
}

/// Lists the diverged WAL that rewinds and clones have saved on the volume.
pub(crate) async fn list_diverged_wal(layout: &Layout) -> anyhow::Result<Vec<DivergedWal>> {
    let describe = |kept: diverged_wal::KeptDirectory| {
        let (fork, complete) = match &kept.contents {
            KeptContents::Log(manifest) => (manifest.fork, Some(manifest.is_complete())),
            KeptContents::Replaced => (None, Some(true)),
            KeptContents::Unknown { .. } => (None, None),
        };
        let (path, fork) = (kept.path.display().to_string(), fork.map(|fork| fork.to_string()));
        DivergedWal { path, bytes: kept.bytes, fork, complete }
    };
    Ok(diverged_wal::list_kept(layout).await?.into_iter().map(describe).collect())
}
