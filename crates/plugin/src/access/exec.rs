//! Runs a program in a member's container, and collects what it prints.

use anyhow::{Context as _, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::AttachParams;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::connection::Cluster;
use crate::rights::Right;

/// The session is the superuser's, so nothing that a database's owner can set or create may affect it.
const CONNINFO: &str = "user=postgres dbname=postgres application_name=kubectl-matriarch client_encoding=UTF8 \
    options='-c search_path=pg_catalog,pg_temp -c statement_timeout=3s -c default_transaction_read_only=on'";

/// Returns what psql prints for a query that only reads.
pub(crate) async fn query(cluster: &Cluster, pod: &str, query: &str) -> Result<String> {
    let command =
        ["psql", "--no-psqlrc", "--tuples-only", "--no-align", "--dbname", CONNINFO, "--command", query];
    let (output, errors) = run_in_pod(cluster, pod, &command).await?;
    ensure!(!output.trim().is_empty(), "psql has failed on {pod}: {}", errors.trim());
    Ok(output)
}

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
