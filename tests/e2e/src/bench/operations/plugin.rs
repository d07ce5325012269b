//! Runs the plugin of the commit whose round it is, and times its reading commands.

use std::future::ready;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::catalog::{Group, READINGS};
use super::round::Round;
use crate::plugin::PluginUser;

/// The second code means that the command has done its work, and has found something that needs attention.
const ACCEPTED_CODES: [Option<i32>; 2] = [Some(0), Some(3)];

pub(super) struct Plugin {
    user: PluginUser,
    program: String,
}

impl Plugin {
    pub(super) async fn new(round: &Round<'_>, namespace: &str) -> Result<Self> {
        let variable = format!("MATRIARCH_PLUGIN_{}", round.peer.name());
        let program = std::env::var(&variable)
            .with_context(|| format!("{variable} is not set; run this by `cargo xtask bench operations`"))?;
        Ok(Self { user: Box::pin(PluginUser::new(round.world, namespace, "edit")).await?, program })
    }

    /// Returns all output. Each line of standard error is also a step.
    pub(super) async fn run(&self, round: &Round<'_>, arguments: &[&str]) -> Result<String> {
        let mut command = self.user.command(&self.program);
        let mut child = command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut lines =
            BufReader::new(child.stderr.take().context("the plugin has no standard error")?).lines();
        let follow = async {
            let mut notes = Vec::new();
            while let Some(line) = lines.next_line().await? {
                round.note(format!("the plugin says {line}"));
                notes.push(line);
            }
            std::io::Result::Ok(notes.join("\n"))
        };
        let both = Box::pin(futures::future::try_join(follow, child.wait_with_output()));
        let (notes, output) =
            tokio::time::timeout(round.timeout(), both).await.with_context(|| format!("{arguments:?}"))??;
        let text = format!("{}{notes}", String::from_utf8_lossy(&output.stdout));
        ensure!(ACCEPTED_CODES.contains(&output.status.code()), "{arguments:?}: {}: {text}", output.status);
        Ok(text)
    }
}

pub(super) async fn measure_readings(round: &Round<'_>, namespace: &str, group: Group) -> Result<()> {
    let wanted: Vec<_> =
        READINGS.iter().filter(|it| it.operation.group == group && round.wants(it.operation)).collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let plugin = Plugin::new(round, namespace).await?;
    for reading in wanted {
        let work = async {
            let text = plugin.run(round, reading.arguments).await?;
            ensure!(text.contains(reading.words), "{:?} is missing in: {text}", reading.words);
            anyhow::Ok(())
        };
        // A failure is recorded, and leaves the cluster fit for the next operation.
        let _ = round.measure(reading.operation, namespace, work, ready(Ok(()))).await;
    }
    Ok(())
}
