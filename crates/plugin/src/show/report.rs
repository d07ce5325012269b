//! `report`: an archive for a bug report. What cannot be read is named in it, and the rest is still collected.

mod redaction;

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use api::names::{self, labels};
use flate2::write::GzEncoder;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt as _;
use kube::api::{ListParams, LogParams};
use serde_json::{Value, json};

use super::logs;
use super::status::Overview;
use crate::agent::Agents;
use crate::connection::{Cluster, Connection};
use crate::outcome::Outcome;
use crate::rights::Right;
use crate::{cli, members, terminal};

const LOG_LINES: i64 = 5000;

#[derive(Default)]
struct Contents {
    files: Vec<(String, String)>,
    missing: Vec<String>,
}

impl Contents {
    fn add(&mut self, name: &str, mut value: Value) {
        redaction::redact(&mut value);
        self.files.push((format!("{name}.json"), format!("{value:#}")));
    }
}

pub(crate) async fn write(connection: &Connection, arguments: &cli::Report) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let now = Timestamp::now();
    let name = format!("{}-report-{}", cluster.name(), now.strftime("%Y%m%d-%H%M%S"));
    let path = arguments.file.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let mut contents = collect(&cluster).await?;
    for missing in &contents.missing {
        terminal::note(&format!("left out: {missing}"));
    }
    let about = json!({"plugin": env!("CARGO_PKG_VERSION"), "time": now, "missing": contents.missing});
    contents.files.push(("about.json".to_owned(), format!("{about:#}")));
    pack(&path, &name, now, &contents.files).with_context(|| format!("cannot create {}", path.display()))?;
    terminal::print(&path.display().to_string())?;
    Ok(Outcome::Success)
}

async fn collect(cluster: &Cluster) -> Result<Contents> {
    let (api, pods) = (cluster.api::<Pod>(), cluster.pods().await?);
    let agents = Agents::ask(&api, &pods).await;
    let mut contents = Contents::default();
    contents.add("status", json!(Overview::new(&cluster.object, &pods, &agents, None)));
    contents.add("postgrescluster", json!(cluster.object));
    match Right("get leases").call(cluster.api::<Lease>().get(&names::lease(&cluster.name()))).await {
        Ok(lease) => {
            let record = lease.annotations().get(labels::RECORD).and_then(|it| serde_json::from_str(it).ok());
            contents.add("record", record.unwrap_or_default());
        }
        Err(error) => contents.missing.push(format!("the record: {error}")),
    }
    match Right("list events").call(cluster.api::<Event>().list(&ListParams::default())).await {
        Ok(mut events) => {
            let members = members::names(&cluster.object);
            let own =
                [members.iter().map(|it| names::data_claim(it)).collect(), members, vec![cluster.name()]]
                    .concat();
            events
                .items
                .retain(|event| event.involved_object.name.as_ref().is_some_and(|it| own.contains(it)));
            contents.add("events", json!(events.items));
        }
        Err(error) => contents.missing.push(format!("the Events: {error}")),
    }
    for pod in &pods {
        let name = pod.name_any();
        contents.add(&format!("{name}/pod"), json!(pod));
        if let Some(report) = agents.reports.get(&name) {
            contents.add(&format!("{name}/agent"), report.document.clone());
            let own: Vec<&str> =
                report.metrics.lines().filter(|line| line.starts_with("matriarch_")).collect();
            contents.files.push((format!("{name}/metrics.txt"), own.join("\n")));
        } else {
            let why = agents.forbidden.as_ref().map_or("it does not answer".to_owned(), ToString::to_string);
            contents.missing.push(format!("the agent of {name}: {why}"));
        }
        let has_restarted = pod
            .status
            .iter()
            .flat_map(|it| it.container_statuses.iter().flatten())
            .any(|it| it.name == names::CONTAINER && it.restart_count > 0);
        for (file, previous) in
            [("log", false), ("previous-log", true)].into_iter().take(1 + usize::from(has_restarted))
        {
            let parameters = LogParams { tail_lines: Some(LOG_LINES), previous, ..logs::parameters() };
            match logs::read(&api, &name, &parameters).await {
                Ok(lines) => {
                    let lines: Vec<String> =
                        lines.into_iter().map(|line| redaction::redact_line(line).json()).collect();
                    contents.files.push((format!("{name}/{file}.jsonl"), lines.join("\n")));
                }
                Err(error) => contents.missing.push(format!("the {file} of {name}: {error}")),
            }
        }
    }
    Ok(contents)
}

fn pack(path: &Path, directory: &str, now: Timestamp, files: &[(String, String)]) -> Result<()> {
    let mut archive =
        tar::Builder::new(GzEncoder::new(File::create_new(path)?, flate2::Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(text.len())?);
        header.set_mode(0o644);
        header.set_mtime(now.as_second().unsigned_abs());
        archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
    }
    Ok(archive.into_inner()?.finish()?.sync_all()?)
}
