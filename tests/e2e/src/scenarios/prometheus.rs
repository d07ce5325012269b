//! Runs Prometheus on loopback, with the chart's `PodMonitor`s and alerts. It reaches the pods through the API server.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::world::{E2eWorld, rig_directory};

/// Replaces the wait of every alert. It is shorter than each of them, so that more fires than in production.
const ALERT_WAIT: &str = "45s";

pub(crate) struct Prometheus {
    address: String,
    _processes: [Child; 2],
    _directory: tempfile::TempDir,
}

/// One of Debian's programs of the Prometheus project.
pub(crate) fn program(name: &str) -> Result<Command> {
    let directory =
        PathBuf::from(std::env::var_os("MATRIARCH_PROMETHEUS").context("MATRIARCH_PROMETHEUS is not set")?);
    let mut command = Command::new(directory.join(name));
    command.kill_on_drop(true);
    Ok(command)
}

pub(crate) fn free_port() -> Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}

impl Prometheus {
    pub(crate) async fn start(world: &E2eWorld) -> Result<Self> {
        let chart = world.tree.join("charts/matriarch-operator").display().to_string();
        let values = "--set=podMonitor.enabled=true,prometheusRule.enabled=true";
        let rendered = world.rig(&["helm", "template", "matriarch", &chart, values]).await?;
        let objects: Vec<Value> = serde_yaml::Deserializer::from_str(&rendered)
            .map(Value::deserialize)
            .collect::<Result<_, _>>()?;
        let mut rules =
            objects.iter().find(|it| it["kind"] == "PrometheusRule").context("there are no rules")?["spec"]
                .clone();
        for rule in rules["groups"][0]["rules"].as_array_mut().into_iter().flatten() {
            rule["for"] = json!(ALERT_WAIT);
        }
        let (proxy_port, address) = (free_port()?, format!("127.0.0.1:{}", free_port()?));
        let monitors = objects.iter().filter(|it| it["kind"] == "PodMonitor");
        let config = json!({
            "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": monitors.map(|it| scrape_job(it, proxy_port)).collect::<Vec<_>>(),
        });
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("rules.yaml"), rules.to_string())?;
        std::fs::write(directory.path().join("config.yaml"), config.to_string())?;
        let rig = rig_directory()?;
        let mut proxy = Command::new(rig.join("bin/kubectl"));
        proxy
            .env("KUBECONFIG", rig.join("kubeconfig"))
            .args(["proxy", "--reject-methods=^(POST|PUT|PATCH|DELETE)$"]);
        proxy
            .arg(format!("--port={proxy_port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        let mut server = program("prometheus")?;
        server.args(["--config.file=config.yaml", "--storage.tsdb.path=data", "--log.level=error"]);
        server.arg(format!("--web.listen-address={address}")).current_dir(&directory);
        Ok(Self { address, _processes: [proxy.spawn()?, server.spawn()?], _directory: directory })
    }

    pub(crate) async fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let mut promtool = program("promtool")?;
        promtool.args(["query", "instant", "--format=json", &format!("http://{}", self.address), expression]);
        let output = promtool.output().await?;
        ensure!(output.status.success(), "{expression}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The names of the alerts in the result of `expression`.
    pub(crate) async fn alerts(&self, expression: &str) -> Result<BTreeSet<String>> {
        Ok(self
            .query(expression)
            .await?
            .iter()
            .filter_map(|it| it["metric"]["alertname"].as_str().map(str::to_owned))
            .collect())
    }
}

/// Translates a `PodMonitor` as the Prometheus operator does.
fn scrape_job(monitor: &Value, proxy_port: u16) -> Value {
    const POD: &str = "__meta_kubernetes_pod";
    let (selector, endpoint) = (&monitor["spec"]["selector"], &monitor["spec"]["podMetricsEndpoints"][0]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let equal = selector["matchLabels"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", text(value)));
    let present = selector["matchExpressions"].as_array().into_iter().flatten().map(|it| text(&it["key"]));
    let mut steps = vec![
        json!({"source_labels": [format!("{POD}_container_port_name")], "regex": endpoint["port"], "action": "keep"}),
        json!({"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"}),
        json!({"source_labels": [format!("{POD}_name")], "target_label": "pod"}),
        json!({"source_labels": ["__address__"], "target_label": "instance"}),
        json!({
            "source_labels": ["namespace", "pod", format!("{POD}_container_port_number")], "regex": "(.*);(.*);(.*)",
            "replacement": format!("/api/v1/namespaces/$1/pods/$2:$3/proxy{}", text(&endpoint["path"])),
            "target_label": "__metrics_path__",
        }),
        json!({"replacement": format!("127.0.0.1:{proxy_port}"), "target_label": "__address__"}),
    ];
    let own = endpoint["relabelings"].as_array().into_iter().flatten();
    steps.extend(
        own.map(|it| json!({"source_labels": it["sourceLabels"], "target_label": it["targetLabel"]})),
    );
    json!({
        "job_name": monitor["metadata"]["name"],
        "honor_labels": endpoint["honorLabels"] == true,
        "kubernetes_sd_configs": [{
            "role": "pod", "api_server": format!("http://127.0.0.1:{proxy_port}"),
            "selectors": [{"role": "pod", "label": equal.chain(present).collect::<Vec<_>>().join(",")}],
        }],
        "relabel_configs": steps,
    })
}
