//! Runs the program that a kubeconfig names under `exec`.
//!
//! kube would run it three times, and its errors repeat the program's arguments, variables and output.

use std::io::IsTerminal as _;
use std::process::Stdio;

use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
struct ExecCredential {
    status: IssuedCredential,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct IssuedCredential {
    pub(super) token: Option<String>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
    pub(super) expiration_timestamp: Option<Timestamp>,
}

pub(super) async fn fetch_credential(program: &ExecConfig) -> Result<IssuedCredential> {
    let name = program.command.as_ref().context("exec in the kubeconfig has no command")?;
    // Piped input is meant for psql.
    let interactive =
        program.interactive_mode != Some(ExecInteractiveMode::Never) && std::io::stdin().is_terminal();
    let mut request = json!({"apiVersion": program.api_version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
    if let Some(cluster) = &program.cluster {
        request["spec"]["cluster"] = json!(cluster);
    }
    let child = tokio::process::Command::new(name)
        .args(program.args.iter().flatten())
        .envs(program.env.iter().flatten().filter_map(|it| it.get("name").zip(it.get("value"))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .spawn();
    let subject = format!("the kubeconfig's credential program {name}");
    let hint = program.install_hint.as_deref().unwrap_or("install it, or correct its name");
    let child = child.map_err(|error| anyhow!("cannot start {subject}: {error}; {hint}"))?;
    let output = child.wait_with_output().await?;
    ensure!(
        output.status.success(),
        "{subject} has failed ({}); you may have to log in again",
        output.status
    );
    let answer: Option<ExecCredential> =
        serde_json::from_slice(&output.stdout).ok().or_else(|| serde_yaml::from_slice(&output.stdout).ok());
    let mut issued = answer.map_or_default(|it| it.status);
    for text in [&mut issued.token, &mut issued.client_certificate_data, &mut issued.client_key_data] {
        text.take_if(|it| it.is_empty());
    }
    ensure!(
        issued.token.is_some() || issued.client_key_data.is_some(),
        "{subject} has printed no valid ExecCredential; check its arguments"
    );
    Ok(issued)
}
