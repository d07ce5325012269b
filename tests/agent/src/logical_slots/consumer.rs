//! A consumer that knows nothing of failovers: `pg_recvlogical`, started again at `pgwrite` whenever it ends.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use tokio::process::Command;
use tokio::task::JoinHandle;

use crate::test_cluster::{TestCluster, postgres_binaries};
use crate::writer::primary_address;

const OPTIONS: &str = "--dbname=app --username=feed --no-password --slot=feed --start --no-loop \
    --option=proto_version=1 --option=publication_names=feed --fsync-interval=1 --status-interval=1";
/// How `pgoutput` begins a new row with one short value. The last byte of the value's length follows.
const NEW_ROW: &[u8] = b"N\0\x01t\0\0\0";

pub(crate) struct SlotConsumer {
    changes: PathBuf,
    errors: PathBuf,
    task: JoinHandle<()>,
}

impl SlotConsumer {
    /// Like some real consumers, it makes its slot anew if that is missing.
    pub(crate) fn start(cluster: &TestCluster) -> Result<Self> {
        let (changes, errors) = (cluster.root().join("changes"), cluster.root().join("consumer-errors"));
        let program = postgres_binaries().directory().join("pg_recvlogical");
        let (api, file, log) = (cluster.api.clone(), changes.clone(), File::create(&errors)?);
        let task = tokio::spawn(async move {
            loop {
                if let Some(address) = primary_address(&api) {
                    let mut command = Command::new(&program);
                    command.args(OPTIONS.split(' ')).args([
                        "--create-slot",
                        "--if-not-exists",
                        "--plugin=pgoutput",
                    ]);
                    command.arg(format!("--host={address}")).arg("--file").arg(&file);
                    command.env_clear().env("PGSSLMODE", "disable").stderr(log.try_clone().unwrap());
                    command.kill_on_drop(true).status().await.unwrap();
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
        Ok(Self { changes, errors, task })
    }

    pub(crate) fn rows(&self) -> BTreeSet<i64> {
        let changes = fs::read(&self.changes).unwrap_or_default();
        let row_at = |at: usize| {
            let (length, rest) = changes.get(at..)?.strip_prefix(NEW_ROW)?.split_first()?;
            str::from_utf8(rest.get(..usize::from(*length))?).ok()?.parse::<i64>().ok()
        };
        (0..changes.len()).filter_map(row_at).collect()
    }

    pub(super) fn errors(&self) -> String {
        fs::read_to_string(&self.errors).unwrap_or_default()
    }
}

impl Drop for SlotConsumer {
    fn drop(&mut self) {
        self.task.abort();
        let errors = self.errors();
        println!("the consumer's errors: {:#?}", errors.lines().collect::<BTreeSet<_>>());
    }
}
