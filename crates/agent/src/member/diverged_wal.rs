//! Lists the diverged WAL that rewinds and clones have saved on the volume, and warns of it.

use api::health::Reason;
use postgres::Layout;
use postgres::wal::diverged_wal::{KeptContents, KeptDirectory, list_kept};

use super::findings::{DivergedWal, SharedFindings};

impl SharedFindings {
    /// Call this if the saved diverged WAL changes while PostgreSQL is stopped, because the periodic check in
    /// `inspect.rs` needs a running server.
    pub(crate) async fn update_diverged_wal(&self, layout: &Layout) -> anyhow::Result<()> {
        let kept: Vec<_> = list_kept(layout).await?.iter().map(describe).collect();
        let warning =
            |it: &DivergedWal| format!("{} bytes of diverged WAL are kept in {}", it.bytes, it.path);
        self.set_all(Reason::DivergedWalKept, kept.iter().map(warning));
        self.update(|findings| findings.diverged_wal = kept);
        Ok(())
    }
}

fn describe(kept: &KeptDirectory) -> DivergedWal {
    let (fork, complete) = match &kept.contents {
        KeptContents::Log(manifest) => (manifest.fork, Some(manifest.is_complete())),
        KeptContents::Replaced => (None, Some(true)),
        KeptContents::Unknown { .. } => (None, None),
    };
    let (path, fork) = (kept.path.display().to_string(), fork.map(|fork| fork.to_string()));
    DivergedWal { path, bytes: kept.bytes, fork, complete }
}
