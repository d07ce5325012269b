//! Shows and discards the diverged WAL on the volume. The plugin runs these commands in the member's pod.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use api::diverged_wal::DivergedDirectory;
use postgres::wal::diverged_wal::summary::Summary;
use postgres::wal::diverged_wal::{self, KeptDirectory};
use postgres::{Binaries, Layout};

use crate::configuration::agent_config::AgentConfig;

pub(super) fn print_contents(config: &AgentConfig) -> anyhow::Result<()> {
    let layout = config.layout();
    let binaries = match &config.pg_bin {
        Some(directory) => Binaries::at(directory).context("no PostgreSQL server programs were found")?,
        None => Binaries::discover(Some(&layout.data()), None)?,
    };
    block_on(async {
        let mut all = Vec::new();
        for kept in diverged_wal::list_kept(&layout).await? {
            let (id, summary) = (id_of(&kept)?, Summary::of(&binaries, &kept).await);
            all.push(DivergedDirectory {
                id,
                path: kept.path.display().to_string(),
                bytes: kept.bytes,
                timeline: summary.fork.map(|fork| fork.timeline.0),
                fork: summary.fork.map(|fork| fork.lsn.to_string()),
                commits_found: summary.commits,
                two_phase_records_found: summary.two_phase_records,
                first_commit: summary.first_commit,
                last_commit: summary.last_commit,
                incomplete_because: summary.doubt.map(|doubt| telemetry::report(&doubt)),
            });
        }
        Ok(writeln!(std::io::stdout(), "{}", serde_json::to_string(&all)?)?)
    })
}

pub(super) fn discard(volume: &Path, id: &str) -> anyhow::Result<()> {
    let layout = Layout::new(volume);
    block_on(async {
        for kept in diverged_wal::list_kept(&layout).await? {
            if id_of(&kept)? == id {
                diverged_wal::discard(&layout, &kept).await?;
                return Ok(writeln!(std::io::stdout(), "{id}")?);
            }
        }
        bail!("the diverged WAL {id} is gone or has changed, so it was not deleted; look at it again")
    })
}

fn id_of(kept: &KeptDirectory) -> anyhow::Result<String> {
    let metadata = kept.path.metadata().with_context(|| format!("looking at {}", kept.path.display()))?;
    Ok(format!("{}@{}", kept.name, metadata.mtime()))
}

fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_that_was_shown_is_discarded() {
        let volume = tempfile::tempdir().unwrap();
        let paths = ["pgdata", "pgdata.diverged", "pgdata.diverged.2"].map(|name| volume.path().join(name));
        for path in &paths {
            std::fs::create_dir(path).unwrap();
            std::fs::File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        for wrong in ["", "pgdata@0", "../pgdata@0", "pgdata.diverged", "pgdata.diverged@1"] {
            assert!(discard(volume.path(), wrong).is_err(), "{wrong}");
        }
        discard(volume.path(), "pgdata.diverged@0").unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, false, true]);
    }
}
