//! Runs the code blocks of the manual's pages in a shell, as a reader would.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::world::E2eWorld;

/// Long enough for a command that waits for a restore.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// Wraps kubectl, with a timeout in `$seconds` and a namespace in `$namespace`.
///
/// With a wrong `jsonpath`, kubectl succeeds but prints nothing. grep turns that into a failure. The plugin's `status`
/// ends with 3 while a member comes back, or if the disk that the rig's default class shares is nearly full. That
/// stops no reader, so scenarios judge what it prints.
const KUBECTL: &str = r#"kubectl() {
    if [ "$1" = matriarch ]; then
        timeout "$seconds" "$MATRIARCH_PLUGIN" "$2" -n "$namespace" "${@:3}" || [ "$? $2" = "3 status" ]
    else
        timeout "$seconds" kubectl -n "$namespace" "$@" | grep .
    fi
}"#;

pub(crate) struct ManualWalkthrough {
    /// The blocks that are still unused. The first line of each block names its language, such as `yaml`.
    pub(crate) unread: Vec<&'static str>,
    /// Shell commands that point kubectl to the rig.
    environment: String,
    /// Variables that the pages expect the reader to have set.
    variables: Vec<(&'static str, String)>,
    directory: tempfile::TempDir,
}

impl ManualWalkthrough {
    pub(crate) async fn new(world: &E2eWorld, pages: &[&'static str]) -> Result<Self> {
        let unread = pages.iter().flat_map(|page| page.split("```").skip(1).step_by(2)).collect();
        Ok(Self {
            unread,
            environment: world.rig(&["env"]).await?,
            variables: Vec::new(),
            directory: tempfile::tempdir()?,
        })
    }

    pub(crate) fn set(&mut self, variable: &'static str, value: &str) {
        self.variables.push((variable, value.to_owned()));
    }

    /// Writes a file that the pages expect in the reader's directory.
    pub(crate) fn write(&self, name: &str, content: &str) -> Result<()> {
        std::fs::write(self.directory.path().join(name), content).with_context(|| format!("write {name}"))
    }

    pub(crate) fn take_block(&mut self, words: &str) -> Result<&'static str> {
        let index = self.unread.iter().position(|block| block.contains(words));
        let block = self.unread.remove(index.with_context(|| format!("no page has a block with {words}"))?);
        Ok(block.split_once('\n').unwrap_or_default().1)
    }

    pub(crate) fn yaml(&mut self, words: &str) -> Result<Value> {
        Ok(serde_yaml::from_str(self.take_block(words)?)?)
    }

    /// Runs the first unread block that contains `words`, with kubectl in `namespace`. Returns its output.
    pub(crate) async fn run(&mut self, namespace: &str, words: &str) -> Result<String> {
        self.run_after("", namespace, words).await
    }

    /// Like [`Self::run`], after the shell commands `first`. They do what the page's text asks of the reader.
    pub(crate) async fn run_after(&mut self, first: &str, namespace: &str, words: &str) -> Result<String> {
        let block = self.take_block(words)?;
        let kubectl =
            format!("readonly seconds={} namespace={namespace}\n{KUBECTL}", COMMAND_TIMEOUT.as_secs());
        let mut shell = tokio::process::Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &format!("{}\n{kubectl}\n{first}\n{block}", self.environment)]);
        let output = shell
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .output()
            .await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stdout = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{block}{}: {stderr}{stdout}", output.status);
        Ok(stdout.into_owned())
    }
}
