//! Runs `kubectl matriarch` as a user who has only one of Kubernetes' default roles in one namespace.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::api::PostParams;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::wait;
use crate::world::{E2eWorld, rig_directory};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(400);

pub(crate) struct PluginUser {
    /// The working directory, which holds the kubeconfig.
    pub(crate) home: tempfile::TempDir,
    path: OsString,
}

impl PluginUser {
    pub(crate) async fn new(world: &E2eWorld, namespace: &str, role: &str) -> Result<Self> {
        let (name, post) = (format!("user-{}", world.next_number()), PostParams::default());
        let accounts = world.api::<ServiceAccount>(namespace);
        accounts.create(&post, &serde_json::from_value(json!({"metadata": {"name": name}}))?).await?;
        let binding = json!({
            "metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
        });
        world.api::<RoleBinding>(namespace).create(&post, &serde_json::from_value(binding)?).await?;
        let issued = accounts.create_token_request(&name, &post, &TokenRequest::default()).await?;

        let rig = rig_directory()?;
        let mut config: Value = serde_yaml::from_str(&std::fs::read_to_string(rig.join("kubeconfig"))?)?;
        config["users"][0]["user"] = json!({"token": issued.status.context("no token was issued")?.token});
        config["contexts"][0]["context"]["namespace"] = json!(namespace);
        let home = tempfile::tempdir()?;
        std::fs::write(home.path().join("kubeconfig"), config.to_string())?;

        let plugin =
            PathBuf::from(std::env::var_os("MATRIARCH_PLUGIN").context("MATRIARCH_PLUGIN is not set")?);
        for link in ["kubectl-matriarch", "kubectl_complete-matriarch"] {
            std::os::unix::fs::symlink(&plugin, home.path().join(link))?;
        }
        let usual = std::env::var_os("PATH").unwrap_or_default();
        let directories =
            [home.path().to_owned(), rig.join("bin")].into_iter().chain(std::env::split_paths(&usual));
        let user = Self { path: std::env::join_paths(directories)?, home };
        wait::until("the role is in effect", Duration::from_secs(30), async || {
            let output =
                user.command("kubectl").args(["auth", "can-i", "list", "postgresclusters"]).output().await?;
            wait::when(output.status.success(), || format!("{output:?}"))
        })
        .await?;
        Ok(user)
    }

    /// Any program, in this user's environment.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("PATH", &self.path).env("KUBECONFIG", self.home.path().join("kubeconfig"));
        command.current_dir(&self.home).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs the plugin, which must end with `code`. Returns its standard output, and then its standard error.
    pub(crate) async fn expect(&self, code: i32, arguments: &[&str]) -> Result<String> {
        let output = self.command("kubectl").arg("matriarch").args(arguments).output();
        let output = tokio::time::timeout(COMMAND_TIMEOUT, output)
            .await
            .with_context(|| format!("{arguments:?}"))??;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code),
            "{arguments:?}: {} instead of {code}: {text}",
            output.status
        );
        ensure!(!text.contains('\u{1b}'), "{arguments:?} has written colours into a pipe: {text}");
        Ok(text.trim().to_owned())
    }

    /// Like [`Self::expect`] for arguments without spaces, and the output must contain `words`.
    pub(crate) async fn expect_words(&self, code: i32, arguments: &str, words: &str) -> Result<String> {
        let text = self.expect(code, &arguments.split(' ').collect::<Vec<_>>()).await?;
        ensure!(text.contains(words), "{arguments} does not say {words:?}: {text}");
        Ok(text)
    }

    pub(crate) async fn json(&self, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.expect(0, &[command, "pg", "-o", "json"]).await?)?)
    }

    /// Runs a statement with `psql` and these options of the plugin.
    pub(crate) async fn sql(&self, options: &[&str], statement: &str) -> Result<String> {
        self.expect(0, &[&["psql"], options, &["--", "-XqAtc", statement]].concat()).await
    }

    /// Starts the plugin without waiting for it.
    pub(crate) fn start(&self, arguments: &[&str]) -> Result<Background> {
        let output = tempfile::NamedTempFile::new()?;
        let mut command = self.command("kubectl");
        command.arg("matriarch").args(arguments).stdout(output.as_file().try_clone()?);
        Ok(Background { child: command.stderr(output.as_file().try_clone()?).spawn()?, output })
    }
}

pub(crate) struct Background {
    child: Child,
    output: tempfile::NamedTempFile,
}

impl Background {
    /// Waits until the output contains `words`, and returns all of it.
    pub(crate) async fn wait_for(&self, words: &str) -> Result<String> {
        let path: &Path = self.output.path();
        wait::until(&format!("the plugin prints {words:?}"), Duration::from_secs(90), async || {
            let text = std::fs::read_to_string(path)?;
            Ok(if text.contains(words) { Ok(text) } else { Err(text) })
        })
        .await
    }

    /// Kills the plugin as soon as it has printed a line that `known` lacks, and adds its lines to `known`. Returns the
    /// exit code if it has ended by itself.
    pub(crate) async fn kill_after_new_line(&mut self, known: &mut Vec<String>) -> Result<Option<i32>> {
        let new_lines = |path: &Path| {
            let text = std::fs::read_to_string(path)?;
            let whole = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
            anyhow::Ok(
                whole
                    .filter(|line| !known.iter().any(|it| it == line))
                    .map(str::to_owned)
                    .collect::<Vec<_>>(),
            )
        };
        wait::until("the plugin prints a new line", COMMAND_TIMEOUT, async || {
            let has_ended = self.child.try_wait()?.is_some();
            wait::when(has_ended || !new_lines(self.output.path())?.is_empty(), || {
                format!("{:?}", known.last())
            })
        })
        .await?;
        // The plugin pauses for longer between two steps, so this only lets it exit after its last line.
        let ended = tokio::time::timeout(Duration::from_millis(150), self.child.wait()).await;
        if ended.is_err() {
            self.child.kill().await?;
        }
        let printed = new_lines(self.output.path())?;
        known.extend(printed);
        Ok(self.child.wait().await?.code())
    }

    /// Presses Ctrl-C, and returns the exit code.
    pub(crate) async fn interrupt(&mut self) -> Result<Option<i32>> {
        let pid = self.child.id().context("the plugin has ended")?.to_string();
        ensure!(Command::new("kill").args(["-INT", &pid]).status().await?.success());
        Ok(tokio::time::timeout(Duration::from_secs(10), self.child.wait()).await??.code())
    }
}
