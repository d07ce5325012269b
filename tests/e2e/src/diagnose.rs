//! Prints diagnostics for a failed or slow scenario: objects, the agents' status pages, and recent log lines.

use std::ops::Range;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::{ListParams, LogParams};
use kube::{Api, ResourceExt};
use serde_json::Value;

use crate::cluster::{clusters, status_page};
use crate::snapshot::ClusterSnapshot;
use crate::world::E2eWorld;

const LOG_LINES: i64 = 25;
/// Benchmarks also run Patroni. It gets more lines, because no status page explains its decisions.
const PATRONI_LOG_LINES: i64 = 400;
/// In these tests only Patroni's pods have this label.
const PATRONI_LABEL: &str = "application";
/// Lines are truncated to this width, because JSON logs can be very long.
const MAX_LINE_WIDTH: usize = 400;

const MAX_EXPLAINED_LINES: usize = 300;
/// Messages that a standby repeats while its replication is stopped for an election.
const NOISE: [&str; 4] =
    ["waiting for WAL", "recovery has paused", "Execute pg_wal_replay_resume", "received SIGHUP"];

/// Prints the members' logs for the period `when`, to show why a failover took as long as it did. The output
/// omits unreadable logs, the messages in [`NOISE`], and the messages of client backends.
pub(crate) async fn explain(world: &E2eWorld, when: &Range<Timestamp>) {
    let seconds = Timestamp::now().as_second().saturating_sub(when.start.as_second()).saturating_add(1);
    let mut lines = Vec::new();
    for namespace in world.namespaces() {
        for pod in list_pods(world, &namespace).await.iter().filter(|pod| is_member(pod)) {
            let name = pod.name_any();
            for previous in [true, false] {
                let parameters = LogParams {
                    container: Some(api::names::CONTAINER.to_owned()),
                    since_seconds: Some(seconds),
                    previous,
                    ..LogParams::default()
                };
                let Ok(text) = world.api::<Pod>(&namespace).logs(&name, &parameters).await else { continue };
                lines.extend(text.lines().filter_map(|line| relevant_log_line(&name, line, when)));
            }
        }
    }
    lines.sort();
    world.say(format!("logs of the members from {:.0} to {:.0}:", when.start, when.end));
    for (_, line) in lines.iter().take(MAX_EXPLAINED_LINES) {
        world.say(format!("  {}", truncate(line, MAX_LINE_WIDTH)));
    }
}

fn relevant_log_line(pod: &str, line: &str, when: &Range<Timestamp>) -> Option<(Timestamp, String)> {
    let (at, text) = parse_log_line(line).filter(|(at, _)| when.contains(at))?;
    Some((at, format!("{} {pod} {text}", at.strftime("%H:%M:%S%.3f"))))
}

/// Returns the time and the text of a line of JSON, unless it is noise.
pub(crate) fn parse_log_line(line: &str) -> Option<(Timestamp, String)> {
    let Ok(Value::Object(mut fields)) = serde_json::from_str::<Value>(line) else { return None };
    let mut text = |name: &str| match fields.remove(name) {
        Some(Value::String(text)) => Some(text),
        other => other.map(|other| other.to_string()),
    };
    let at: Timestamp = text("timestamp")?.parse().ok()?;
    let (level, message) = (text("level")?, text("message").unwrap_or_default());
    let of_a_client = fields.get("backend").and_then(Value::as_str) == Some("client backend");
    if of_a_client || NOISE.iter().any(|noise| message.starts_with(noise)) {
        return None;
    }
    let rest: Vec<String> = fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let message = message.replace('\n', " ");
    Some((at, format!("{level} {message} {}", rest.join(" "))))
}

/// Prints the state of each namespace that this run created. Errors are printed or ignored.
pub(crate) async fn dump(world: &E2eWorld) {
    for namespace in world.namespaces() {
        println!("    ---- {namespace}");
        let pods = list_pods(world, &namespace).await;
        if let Ok(list) = clusters(world, &namespace).list(&ListParams::default()).await {
            for object in list {
                let name = object.name_any();
                match ClusterSnapshot::read(world, &namespace, &name).await {
                    Ok(seen) => println!("    {name}: {seen}"),
                    Err(error) => println!("    {name}: {error:#}"),
                }
                println!("    conditions: {}", object.data["status"]["conditions"]);
                if let Some(upgrade) = object.data["status"].get("upgrade") {
                    println!("    upgrade: {upgrade}");
                }
            }
        }
        for pod in pods.iter().filter(|pod| is_member(pod)).map(ResourceExt::name_any) {
            match status_page(world, &namespace, &pod).await {
                Ok(page) => println!("    {pod} /status: {}", truncate(&page.to_string(), 3000)),
                Err(error) => println!("    {pod} /status: {error:#}"),
            }
        }
        print_events(world, &namespace).await;
        for pod in &pods {
            print_logs(world, &namespace, pod).await;
        }
    }
    print_operator_logs(world).await;
}

async fn list_pods(world: &E2eWorld, namespace: &str) -> Vec<Pod> {
    world.api(namespace).list(&ListParams::default()).await.map_or_default(|list| list.items)
}

fn is_member(pod: &Pod) -> bool {
    pod.labels().contains_key(api::names::labels::POOL)
}

async fn print_events(world: &E2eWorld, namespace: &str) {
    let Ok(events) = world.api::<Event>(namespace).list(&ListParams::default()).await else { return };
    for event in events.iter().skip(events.items.len().saturating_sub(20)) {
        let fields = [&event.type_, &event.involved_object.name, &event.reason, &event.message];
        let [type_, object, reason, message] = fields.map(|field| field.as_deref().unwrap_or("-"));
        println!("    event {}", truncate(&format!("{type_} {object} {reason}: {message}"), MAX_LINE_WIDTH));
    }
}

async fn print_logs(world: &E2eWorld, namespace: &str, pod: &Pod) {
    let pods: Api<Pod> = world.api(namespace);
    let lines = if pod.labels().contains_key(PATRONI_LABEL) { PATRONI_LOG_LINES } else { LOG_LINES };
    let containers =
        pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
    for container in containers {
        for previous in [true, false] {
            let parameters = LogParams {
                container: Some(container.name.clone()),
                tail_lines: Some(lines),
                previous,
                ..LogParams::default()
            };
            let Ok(text) = pods.logs(&pod.name_any(), &parameters).await else { continue };
            let which = if previous { " (before its restart)" } else { "" };
            println!("    log of {}/{}{which}:", pod.name_any(), container.name);
            for line in text.lines() {
                println!("      {}", truncate(line, MAX_LINE_WIDTH));
            }
        }
    }
}

async fn print_operator_logs(world: &E2eWorld) {
    let selector = ListParams::default().labels("app.kubernetes.io/name=matriarch-operator");
    let Ok(pods) = Api::<Pod>::all(world.client.clone()).list(&selector).await else { return };
    for pod in &pods {
        print_logs(world, &pod.namespace().unwrap_or_default(), pod).await;
    }
}

fn truncate(text: &str, width: usize) -> String {
    text.chars().take(width).collect()
}
