//! Runs a program in a member's container, and collects what it prints.

use anyhow::{Context as _, Result};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::AttachParams;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::connection::Cluster;
use crate::rights::Right;

/// Returns standard output and standard error.
pub(crate) async fn run_in_pod(cluster: &Cluster, pod: &str, command: &[&str]) -> Result<(String, String)> {
    let parameters = AttachParams::default().container(names::CONTAINER);
    let mut program = Right("get and create pods/exec")
        .call(cluster.api::<Pod>().exec(pod, command.to_vec(), &parameters))
        .await?;
    tokio::try_join!(read_all(program.stdout()), read_all(program.stderr()))
}

async fn read_all(stream: Option<impl AsyncRead + Unpin>) -> Result<String> {
    let mut bytes = Vec::new();
    stream.context("Kubernetes has not attached the program's output")?.read_to_end(&mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
