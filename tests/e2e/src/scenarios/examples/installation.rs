//! Applies a manifest of `examples/applications`, changing only the names of its images and namespaces.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::{Fault, exec};
use crate::scenarios::failover::wait_for_next_epoch;
use crate::wait;
use crate::world::E2eWorld;

pub(super) const POSTGIS: &str = "rig.test/postgis:18";
const SILENCE_TIMEOUT: Duration = Duration::from_secs(210);
/// An application that keeps crashing also keeps logging.
const CRASH_LOOP_TIMEOUT: Duration = Duration::from_secs(1000);

pub(super) struct Installation<'a> {
    world: &'a E2eWorld,
    pub(super) cluster: Cluster,
    /// The namespace of the application's pods.
    pub(super) namespace: String,
    manifest: String,
}

impl<'a> Installation<'a> {
    pub(super) async fn begin(world: &'a E2eWorld, name: &str) -> Result<Self> {
        let text = std::fs::read_to_string(world.tree.join(format!("examples/applications/{name}.yaml")))?;
        let platform = world.namespace(name).await?;
        let namespace =
            if text.contains("team-a") { world.namespace("team").await? } else { platform.clone() };
        let mut manifest = text
            .replace("platform", &platform)
            .replace("team-a", &namespace)
            .replace("registry.example.com/postgis:18", POSTGIS);
        for image in text.lines().filter_map(|line| line.trim_start().strip_prefix("image: ")) {
            manifest = manifest.replace(image, "rig.test/applications:1");
        }
        let first: Value = serde_yaml::from_str(manifest.split("\n---\n").next().context("no cluster")?)?;
        let installation =
            Self { world, cluster: Cluster::apply(world, &platform, first).await?, namespace, manifest };
        installation.apply(&installation.manifest).await?;
        installation.cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
        Ok(installation)
    }

    pub(super) async fn apply(&self, manifest: &str) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, manifest)?;
        self.world.rig(&["kubectl", "apply", "-f", &file.path().to_string_lossy()]).await.map(drop)
    }

    pub(super) async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.world.rig(&[&["kubectl", "--namespace", &self.namespace], arguments].concat()).await
    }

    /// Goes on while the application's log grows, because a JVM on a busy machine starts for many minutes.
    pub(super) async fn wait_for(&self, object: &str, condition: &str) -> Result<()> {
        let condition = format!("--for=condition={condition}");
        let check = async || Ok(Ok(self.kubectl(&["wait", object, &condition, "--timeout=15s"]).await?));
        let (began, mut last_log) = (Instant::now(), None);
        while let Err(error) = wait::until(object, SILENCE_TIMEOUT, check).await {
            let arguments = ["logs", object, "--all-containers", "--ignore-errors", "--tail=30"];
            let log = self.kubectl(&arguments).await.unwrap_or_default();
            if last_log.as_ref() == Some(&log) || began.elapsed() > CRASH_LOOP_TIMEOUT {
                self.world.say(log);
                return Err(error.context(format!("after {:.0?} in all", began.elapsed())));
            }
            last_log = Some(log);
        }
        Ok(())
    }

    /// Kills the primary's postmaster.
    pub(super) async fn fail_over(&self) -> Result<()> {
        let Self { world, cluster, .. } = self;
        let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
        Fault::Postmaster.inject(world, cluster, before.leader_pod()?).await?;
        wait_for_next_epoch(world, cluster, &before).await?;
        cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await.map(drop)
    }

    /// Lets the Job load `first`, and after a failover `second`. That applies the whole manifest again.
    pub(super) async fn load_twice(&self, job: &str) -> Result<()> {
        self.wait_for(job, "Complete").await?;
        self.fail_over().await?;
        self.kubectl(&["delete", job, "configmap/input"]).await?;
        self.apply(&self.manifest.replace("first", "second")).await?;
        self.wait_for(job, "Complete").await
    }

    /// Waits until psql's answer or error contains `words`. `login` is a database of the superuser, or a URI.
    pub(super) async fn expect(&self, login: &str, query: &str, words: &str) -> Result<()> {
        let Self { world, cluster, .. } = self;
        wait::until(&format!("{query} gives {words}"), HEAL_TIMEOUT, async || {
            let command = ["sh", "-c", r#"psql -U postgres -XAt -d "$0" -c "$1" 2>&1 || true"#, login, query];
            let answer = exec(world, &cluster.namespace, &cluster.leader(world).await?, &command).await?;
            wait::when(answer.contains(words), || answer)
        })
        .await
    }
}
