//! Runs the program of `tests/debezium`. It uses the host's Java on a node of the rig, and so needs no image.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Service;
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::world::{E2eWorld, rig_directory};

const START: &str = r#"cd "$1" && setsid --fork timeout 1h java -Xmx192m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC \
    -Djdk.net.hosts.file=hosts -cp "$2:$2/*" Consumer > output 2> log < /dev/null"#;

pub(super) struct Debezium {
    /// Its removal ends the program.
    directory: TempDir,
}

impl Debezium {
    pub(super) async fn start(
        world: &E2eWorld,
        cluster: &Cluster,
        node: &str,
        properties: &str,
    ) -> Result<Self> {
        let program = std::env::var("MATRIARCH_DEBEZIUM").context("MATRIARCH_DEBEZIUM is not set")?;
        let service = world.api::<Service>(&cluster.namespace).get(&cluster.write_service).await?;
        let address = service.spec.and_then(|spec| spec.cluster_ip).context("the Service has no address")?;
        let directory = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(rig_directory()?)?;
        // A node does not resolve the names of Services.
        fs::write(directory.path().join("hosts"), format!("{address} {}\n", cluster.write_host()))?;
        fs::write(directory.path().join("connector.properties"), properties)?;
        let home = directory.path().display().to_string();
        world.rig(&["shell", node, "sh", "-c", START, "sh", &home, &program]).await?;
        Ok(Self { directory })
    }

    /// Returns the rest of each printed line that starts with `word`.
    pub(super) fn printed(&self, word: &str) -> Result<Vec<String>> {
        let output = fs::read_to_string(self.directory.path().join("output"))?;
        let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.split_once(' '));
        Ok(lines.filter(|(first, _)| *first == word).map(|(_, rest)| rest.to_owned()).collect())
    }

    pub(super) fn end_of_log(&self) -> String {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        let mut lines: Vec<_> = log.lines().rev().filter(|line| !line.starts_with('\t')).take(60).collect();
        lines.reverse();
        lines.join("\n")
    }
}
