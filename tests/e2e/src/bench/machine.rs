//! Describes the machine that runs a benchmark, because results from different machines are not comparable.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::world::E2eWorld;

/// A field is `None` if its value could not be determined.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Machine {
    pub(crate) cores: Option<usize>,
    /// The total memory, rounded down.
    pub(crate) memory_gib: Option<u64>,
    pub(crate) kernel: Option<String>,
    /// The version of the API server.
    pub(crate) kubernetes: Option<String>,
    pub(crate) commit: Option<String>,
}

impl Machine {
    pub(crate) async fn read(world: &E2eWorld) -> Self {
        let read = |file: &str| std::fs::read_to_string(file).ok();
        let memory = read("/proc/meminfo").and_then(|text| {
            let rest = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?.trim().to_owned();
            rest.trim_end_matches(" kB").parse::<u64>().ok()
        });
        Self {
            cores: std::thread::available_parallelism().ok().map(usize::from),
            memory_gib: memory.map(|kib| kib >> 20),
            kernel: read("/proc/sys/kernel/osrelease").map(|text| text.trim().to_owned()),
            kubernetes: world.client.apiserver_version().await.ok().map(|version| version.git_version),
            commit: commit(world),
        }
    }
}

/// Uncommitted changes of the code add their hash.
fn commit(world: &E2eWorld) -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).current_dir(&world.tree).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let commit = git(&["log", "-1", "--format=%h", "--abbrev=10", "--", ":!*.md", ":!tests/ledger.tsv"])?;
    let changes = git(&["diff", "HEAD", "--", ":!*.md", ":!tests/ledger.tsv"])?;
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&changes) >> 40;
    Some(if changes.is_empty() { commit } else { format!("{commit}+{hash:06x}") })
}
