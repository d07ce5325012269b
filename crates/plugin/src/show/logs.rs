//! `logs`: the logs of all members, merged by time.

pub(super) mod line;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::names;
use futures::{AsyncBufReadExt as _, StreamExt as _};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::LogParams;
use kubernetes::CheckedApi;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use self::line::Line;
use crate::cli::{self, Format};
use crate::connection::{Cluster, Connection};
use crate::outcome::Outcome;
use crate::rights::{CallError, Right};
use crate::terminal;

const READ_LOGS: Right = Right("get pods/log");
const DEFAULT_TAIL: i64 = 200;
/// New lines are collected for this long and then sorted, because each member's arrive on their own.
const MERGE_WINDOW: Duration = Duration::from_millis(300);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn print(connection: &Connection, arguments: &cli::Logs) -> Result<Outcome> {
    let member = arguments.member.as_deref();
    let cluster = connection.cluster_with(&arguments.show.cluster, member).await?;
    let (api, pods, start) = (cluster.api::<Pod>(), chosen_pods(&cluster, member).await?, Timestamp::now());
    ensure!(
        arguments.follow || !pods.is_empty(),
        "{} has no pod, and so no log",
        member.unwrap_or(&cluster.name())
    );
    let parameters = LogParams {
        since_seconds: arguments.since.map(|since| i64::try_from(since.as_secs().max(1))).transpose()?,
        tail_lines: arguments
            .tail
            .or(arguments.since.is_none().then_some(DEFAULT_TAIL))
            .filter(|lines| *lines >= 0),
        ..parameters()
    };
    let reads = pods.iter().map(async |pod| read(&api, &pod.name_any(), &parameters).await);
    let (mut lines, mut newest, mut outcome) = (Vec::new(), BTreeMap::new(), Outcome::Success);
    for (pod, answer) in pods.iter().zip(futures::future::join_all(reads).await) {
        newest.insert(pod.name_any(), answer.iter().flatten().map(|line| line.time).max().unwrap_or(start));
        match answer {
            // For a pod without a node, Kubernetes answers with an empty log.
            Ok(read) if read.is_empty() && crate::members::why_pending(pod).is_some() => {
                terminal::note(&format!("{} has no log yet, because its pod is pending", pod.name_any()));
                outcome = Outcome::NeedsAttention;
            }
            Ok(read) => lines.extend(read),
            Err(error @ CallError::Forbidden(..)) => return Err(error.into()),
            Err(error) => {
                terminal::note(&format!("the log of {} is missing: {error}", pod.name_any()));
                outcome = Outcome::NeedsAttention;
            }
        }
    }
    print_sorted(lines, arguments.show.output)?;
    if arguments.follow { follow(&cluster, member, newest, arguments.show.output).await } else { Ok(outcome) }
}

async fn chosen_pods(cluster: &Cluster, member: Option<&str>) -> Result<Vec<Pod>, CallError> {
    let mut pods = cluster.pods().await?;
    pods.retain(|pod| member.is_none_or(|it| pod.name_any() == it));
    Ok(pods)
}

pub(super) fn parameters() -> LogParams {
    LogParams { container: Some(names::CONTAINER.to_owned()), timestamps: true, ..LogParams::default() }
}

pub(super) async fn read(
    api: &CheckedApi<Pod>,
    pod: &str,
    parameters: &LogParams,
) -> Result<Vec<Line>, CallError> {
    let mut stream = READ_LOGS.call(api.log_stream(pod, parameters)).await?.lines();
    let mut lines = Vec::new();
    // Each line has its own time limit, so that a long log can be read over a slow link.
    while let Some(text) =
        READ_LOGS.call(async { stream.next().await.transpose().map_err(kube::Error::ReadEvents) }).await?
    {
        lines.extend(Line::parse(pod, &text));
    }
    Ok(lines)
}

fn print_sorted(mut lines: Vec<Line>, format: Format) -> Result<()> {
    lines.sort_by_key(|line| line.time);
    lines.iter().try_for_each(|line| match format {
        Format::Text => terminal::print(&line.text()),
        Format::Json => terminal::print(&line.json()),
        Format::Yaml => {
            terminal::print("---")?;
            terminal::print_data(format, &line.json().parse::<serde_json::Value>()?)
        }
    })
}

/// `newest` has the time of each member's last printed line. A stream that ends is opened again from there.
async fn follow(
    cluster: &Cluster,
    member: Option<&str>,
    mut newest: BTreeMap<String, Timestamp>,
    format: Format,
) -> Result<Outcome> {
    let (sender, mut receiver) = mpsc::channel::<Line>(10_000);
    let mut streams: BTreeMap<Option<String>, JoinHandle<()>> = BTreeMap::new();
    loop {
        // Lines of a stream that has ended are printed first, so that its successor does not repeat them.
        streams.retain(|_, stream| !stream.is_finished());
        drain(&mut receiver, &mut newest, format)?;
        match chosen_pods(cluster, member).await {
            Err(error) if error.is_definite() => return Err(error.into()),
            Err(error) => terminal::note(&error.to_string()),
            Ok(pods) => {
                for pod in pods {
                    streams.entry(pod.uid()).or_insert_with(|| {
                        let after = newest.get(&pod.name_any()).copied();
                        tokio::spawn(stream(cluster.api(), pod.name_any(), after, sender.clone()))
                    });
                }
            }
        }
        for _ in 0..DISCOVERY_INTERVAL.as_millis() / MERGE_WINDOW.as_millis() {
            tokio::time::sleep(MERGE_WINDOW).await;
            drain(&mut receiver, &mut newest, format)?;
        }
    }
}

fn drain(
    receiver: &mut mpsc::Receiver<Line>,
    newest: &mut BTreeMap<String, Timestamp>,
    format: Format,
) -> Result<()> {
    let lines: Vec<Line> = std::iter::from_fn(|| receiver.try_recv().ok()).collect();
    for line in &lines {
        let time = newest.entry(line.member.clone()).or_insert(line.time);
        *time = line.time.max(*time);
    }
    print_sorted(lines, format)
}

async fn stream(api: CheckedApi<Pod>, pod: String, after: Option<Timestamp>, sender: mpsc::Sender<Line>) {
    // The API server takes whole seconds, so the start is earlier and the filter below is exact.
    let since_time = after.and_then(|time| Timestamp::from_second(time.as_second()).ok());
    let parameters = LogParams { follow: true, since_time, ..parameters() };
    // A container that does not run yet is tried again with the next list of pods.
    let Ok(stream) = READ_LOGS.call(api.log_stream(&pod, &parameters)).await else { return };
    let mut stream = stream.lines();
    while let Some(Ok(text)) = stream.next().await {
        if let Some(line) = Line::parse(&pod, &text).filter(|line| Some(line.time) > after)
            && sender.send(line).await.is_err()
        {
            return;
        }
    }
}
