//! Runs the operator as a process, with the arguments and permissions that the Helm chart gives it.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use agent_tests::scratch::Scratch;
use anyhow::{Context, Result, bail, ensure};
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use operator_tests::world::{IDENTITY, KUBECONFIG, OperatorWorld};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Limits each wait for the operator. The timeout is generous because it only has to catch a hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The name of the Lease for the operator's own leader election. The Role and RoleBinding that grant access
/// to this Lease have the same name.
const LEASE: &str = "matriarch-operator";

pub(super) struct OperatorLauncher {
    program: PathBuf,
    namespace: String,
    directory: Scratch,
    kubeconfig: PathBuf,
}

impl OperatorLauncher {
    /// Writes the operator's kubeconfig and grants the permissions for leader election. `world` has already
    /// granted all other permissions.
    pub(super) async fn new(world: &OperatorWorld, program: &Path) -> Result<Self> {
        let directory = Scratch::new_in(&std::env::temp_dir(), "scale-").context("make a directory")?;
        let text = std::fs::read_to_string(std::env::var_os(KUBECONFIG).context("no API server is named")?);
        let mut file: Value = serde_yaml::from_str(&text.context("read the kubeconfig")?)?;
        for user in file["users"].as_array_mut().into_iter().flatten() {
            user["user"]["as"] = IDENTITY.into();
        }
        let kubeconfig = directory.path().join("kubeconfig");
        std::fs::write(&kubeconfig, file.to_string()).context("write a kubeconfig")?;
        allow_election(world).await?;
        let (program, namespace) = (program.to_owned(), world.namespace.clone());
        Ok(Self { program, namespace, directory, kubeconfig })
    }

    pub(super) fn program_bytes(&self) -> u64 {
        std::fs::metadata(&self.program).map_or_default(|it| it.len())
    }

    pub(super) fn start(&self) -> Result<MeasuredOperator> {
        let port = loopback::port().context("find a free port")?;
        let http = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let log = self.directory.path().join("log");
        let file = File::create(&log).context("make a log")?;
        let started = Instant::now();
        let child = Command::new(&self.program)
            .args(["run", "--agent-image", "registry.test/matriarch:1", "--identity", "measured"])
            .args(["--default-image", "17=registry.test/postgres:17.6"])
            .args(["--leader-election-namespace", &self.namespace, "--http", &http.to_string()])
            .env_clear()
            .env("KUBECONFIG", &self.kubeconfig)
            .stdin(Stdio::null())
            .stdout(file.try_clone().context("make a log")?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("start {}", self.program.display()))?;
        Ok(MeasuredOperator { child, http, started, log })
    }
}

/// A running operator process, which is killed on drop.
pub(super) struct MeasuredOperator {
    child: Child,
    http: SocketAddr,
    started: Instant,
    log: PathBuf,
}

impl Drop for MeasuredOperator {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl MeasuredOperator {
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) async fn metrics(&self) -> Result<OperatorMetrics> {
        let asked = tokio::time::timeout(HANG_TIMEOUT, async {
            let mut stream = TcpStream::connect(self.http).await?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
            let mut text = String::new();
            stream.read_to_string(&mut text).await.map(|_| text)
        });
        Ok(OperatorMetrics(asked.await.context("the operator does not answer")?.context("ask the operator")?))
    }

    /// Returns the time from the operator's start until it won its leader election.
    pub(super) async fn wait_until_leading(&self) -> Result<Duration> {
        self.until("to lead", HANG_TIMEOUT, |metrics| Ok(metrics.sum("matriarch_operator_leading", &[])? > 0))
            .await
    }

    /// Returns the time from the operator's start until it has applied all objects. Counting StatefulSets is
    /// enough, because the operator applies each cluster's StatefulSet last.
    pub(super) async fn wait_until_applied(&self, clusters: u32) -> Result<Duration> {
        let timeout = HANG_TIMEOUT + Duration::from_secs(u64::from(clusters) * 2);
        self.until("to apply everything", timeout, |metrics| {
            let applied = [r#"verb="patch""#, r#"resource="statefulsets""#, r#"status="200""#];
            Ok(metrics.requests(&applied)? >= u64::from(clusters))
        })
        .await
    }

    async fn until(
        &self,
        what: &str,
        timeout: Duration,
        done: impl Fn(&OperatorMetrics) -> Result<bool>,
    ) -> Result<Duration> {
        loop {
            // Errors are expected until the operator listens and has registered all its metrics.
            let seen = self.metrics().await.and_then(|metrics| done(&metrics));
            if matches!(seen, Ok(true)) {
                return Ok(self.started.elapsed());
            }
            if self.started.elapsed() > timeout {
                bail!(
                    "the operator took longer than {timeout:?} {what} ({seen:?}); it said last:\n{}",
                    self.last_log_lines()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGTERM, so that the operator releases its Lease, and waits for it to exit.
    pub(super) async fn end(mut self) -> Result<()> {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw).context("a process without id")?;
        kill_process(pid, Signal::TERM).context("end the operator")?;
        let asked = Instant::now();
        while self.child.try_wait().context("wait for the operator")?.is_none() {
            ensure!(
                asked.elapsed() < HANG_TIMEOUT,
                "the operator does not end; it said last:\n{}",
                self.last_log_lines()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) fn last_log_lines(&self) -> String {
        crate::process::last_log_lines(&self.log)
    }
}

pub(super) struct OperatorMetrics(String);

impl OperatorMetrics {
    /// Sums the samples of the metric `name` that have all `labels`. A missing metric is an error, not zero.
    pub(super) fn sum(&self, name: &str, labels: &[&str]) -> Result<u64> {
        let of_name = |line: &&str| {
            let rest = line.strip_prefix(name);
            rest.is_some_and(|rest| rest.starts_with(['{', ' ']))
        };
        let mut lines = self.0.lines().filter(of_name).peekable();
        ensure!(lines.peek().is_some(), "the operator has no metric {name}");
        lines.filter(|line| labels.iter().all(|label| line.contains(label))).map(number).sum()
    }

    pub(super) fn requests(&self, labels: &[&str]) -> Result<u64> {
        self.sum("matriarch_operator_api_requests_total", labels)
    }

    pub(super) fn reconciliations(&self) -> Result<u64> {
        self.sum("matriarch_operator_reconciliations_total", &[])
    }
}

fn number(line: &str) -> Result<u64> {
    let number = line.rsplit_once(' ').and_then(|(_, number)| number.parse().ok());
    number.with_context(|| format!("no whole number: {line}"))
}

async fn allow_election(world: &OperatorWorld) -> Result<()> {
    let account = IDENTITY.rsplit(':').take(2).collect::<Vec<_>>();
    let [name, namespace] = account.as_slice() else { bail!("{IDENTITY} is no service account") };
    let objects = [
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": LEASE},
            "rules": [{"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "resourceNames": [LEASE],
                "verbs": ["get", "list", "watch", "update"]}]}),
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": LEASE},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": LEASE},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}]}),
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": LEASE}}),
    ];
    for object in objects {
        let text = |field: &str| object[field].as_str().unwrap_or_default();
        let (group, version) = text("apiVersion").rsplit_once('/').unwrap_or_default();
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, text("kind")));
        let api: Api<DynamicObject> =
            Api::namespaced_with(world.calls.client().clone(), &world.namespace, &resource);
        let applied = api.patch(LEASE, &PatchParams::apply("tests").force(), &Patch::Apply(&object)).await;
        applied.with_context(|| format!("apply the {}", text("kind")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_summed_by_name_and_labels() {
        let text = "matriarch_operator_leading 1\nmatriarch_operator_api_requests_total{verb=\"get\",status=\"200\"} 3\n\
                    matriarch_operator_api_requests_total{verb=\"patch\",status=\"200\"} 4\n# EOF\n";
        let metrics = OperatorMetrics(text.to_owned());
        let requests = |labels: &[&str]| metrics.requests(labels).unwrap();
        assert_eq!((requests(&[]), requests(&["verb=\"get\""]), requests(&["verb=\"list\""])), (7, 3, 0));
        assert_eq!(metrics.sum("matriarch_operator_leading", &[]).unwrap(), 1);
        assert!(metrics.sum("matriarch_operator", &[]).is_err(), "nothing of this name");
    }
}
