//! Checks the elector, a sidecar that elects a leader among the pods of any application. A test application
//! keeps asking its elector who leads, and logs each answer. This module follows those logs.
//!
//! Each log line has the time before the question, the time after the answer, and the answer. All nodes of
//! the rig share one clock, so the times of different pods can be compared. A pod **claims** to lead when the
//! answer is its own name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, LogParams};
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::world::now;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A log stream is reopened if it is silent for this long. Normally the application logs every 100 ms.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ElectorAnswer {
    /// When the application asked, in microseconds since 1970.
    pub(crate) asked: u64,
    /// When the application received the answer.
    pub(crate) answered: u64,
    /// The leader's name; empty if there is no leader or the elector did not answer.
    pub(crate) name: String,
}

type Logs = Arc<Mutex<BTreeMap<String, BTreeSet<ElectorAnswer>>>>;

/// Follows the logs of every pod of an application, until this value is dropped.
pub(crate) struct ElectorLog {
    pods: Api<Pod>,
    selector: ListParams,
    logs: Logs,
    task: JoinHandle<()>,
}

impl Drop for ElectorLog {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ElectorLog {
    /// Follows the log of the container `app` in each pod that has this label.
    pub(crate) fn start(pods: Api<Pod>, label: &str) -> Self {
        let selector = ListParams::default().labels(label);
        let logs = Logs::default();
        let task = tokio::spawn(follow_pods(pods.clone(), selector.clone(), Arc::clone(&logs)));
        Self { pods, selector, logs, task }
    }

    pub(crate) async fn running_pods(&self) -> Result<Vec<Pod>> {
        let pods = self.pods.list(&self.selector).await.context("list the application's pods")?;
        let lives = |pod: &Pod| {
            pod.metadata.deletion_timestamp.is_none()
                && pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running")
        };
        Ok(pods.into_iter().filter(lives).collect())
    }

    pub(crate) async fn running_pod_names(&self) -> Result<Vec<String>> {
        Ok(self.running_pods().await?.iter().map(kube::ResourceExt::name_any).collect())
    }

    /// Returns the answers of each pod, including pods that have been deleted.
    pub(crate) fn answers(&self) -> BTreeMap<String, Vec<ElectorAnswer>> {
        let logs = self.logs.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        logs.iter().map(|(pod, answer)| (pod.clone(), answer.iter().cloned().collect())).collect()
    }

    /// Returns the last answer that this pod got, or `None` if that answer is older than 1.5 s.
    pub(crate) fn last_answer(&self, pod: &str) -> Option<ElectorAnswer> {
        let recent = now() - 1_500_000;
        self.answers().remove(pod)?.pop().filter(|answer| answer.asked > recent)
    }

    /// Returns the time from `since` until any pod was first told that `name` leads.
    pub(crate) fn time_until_named(&self, name: &str, since: u64) -> Result<Duration> {
        let all = self.answers();
        let times = all.values().flatten().filter(|answer| answer.asked >= since && answer.name == name);
        let first = times.map(|answer| answer.answered).min();
        let first = first.with_context(|| format!("no elector named {name} as the leader"))?;
        Ok(Duration::from_micros(first - since))
    }

    /// Returns the longest time in `window` in which no pod claimed to lead.
    pub(crate) fn longest_without_leader(&self, window: Range<u64>) -> Duration {
        let all = self.answers();
        let mut claims: Vec<u64> = claims(&all).map(|(_, answer)| answer.answered).collect();
        claims.retain(|at| window.contains(at));
        claims.push(window.end);
        claims.sort_unstable();
        let starts = std::iter::once(window.start).chain(claims.iter().copied());
        let longest = starts.zip(&claims).map(|(from, to)| to - from).max().unwrap_or_default();
        Duration::from_micros(longest)
    }

    /// Returns the time from the last claim of `old` to the first claim of its successor `new`.
    pub(crate) fn time_between_claims(&self, old: &str, new: &str, since: u64) -> Result<Duration> {
        let all = self.answers();
        let of = |pod: &str| {
            claims(&all).filter(move |(name, _)| *name == pod).map(|(_, answer)| answer).collect()
        };
        let (old, new): (Vec<&ElectorAnswer>, Vec<&ElectorAnswer>) = (of(old), of(new));
        let first = new.iter().find(|answer| answer.asked >= since).context("the new one never claimed")?;
        let last = old.iter().rfind(|answer| answer.answered <= first.answered);
        let last = last.context("the old leader never claimed")?;
        Ok(Duration::from_micros(first.answered - last.answered))
    }

    pub(crate) fn last_claim(&self, window: Range<u64>) -> Option<(String, ElectorAnswer)> {
        let all = self.answers();
        let claims = claims(&all).filter(|(_, answer)| window.contains(&answer.asked));
        claims.max_by_key(|(_, answer)| answer.asked).map(|(pod, answer)| (pod.to_owned(), answer.clone()))
    }

    pub(crate) fn ensure_one_leader(&self) -> Result<()> {
        let all = self.answers();
        let mut spans: Vec<(u64, u64, &str)> = Vec::new();
        for (pod, answer) in &all {
            for run in answer.chunk_by(|one, next| (one.name == *pod) == (next.name == *pod)) {
                if let [first, .., last] = run
                    && first.name == *pod
                    && first.answered < last.asked
                {
                    spans.push((first.answered, last.asked, pod));
                }
            }
        }
        spans.sort_unstable();
        ensure!(!spans.is_empty(), "nobody ever claimed to lead");
        for pair in spans.windows(2) {
            let [(_, until, one), (from, _, other)] = pair else { continue };
            ensure!(
                from > until || one == other,
                "{one} and {other} led at one time, for {:?}",
                Duration::from_micros(until - from)
            );
        }
        Ok(())
    }
}

fn claims(all: &BTreeMap<String, Vec<ElectorAnswer>>) -> impl Iterator<Item = (&str, &ElectorAnswer)> {
    all.iter().flat_map(|(pod, answer)| {
        answer.iter().filter(move |answer| answer.name == *pod).map(move |answer| (pod.as_str(), answer))
    })
}

async fn follow_pods(pods: Api<Pod>, selector: ListParams, logs: Logs) {
    let mut followed = BTreeSet::new();
    let mut streams = tokio::task::JoinSet::new();
    loop {
        let there = tokio::time::timeout(SILENCE_TIMEOUT, pods.list(&selector)).await;
        for pod in there.into_iter().flatten().flatten() {
            let Some(name) = pod.metadata.name else { continue };
            if followed.insert(name.clone()) {
                let (pods, logs, pod) = (pods.clone(), Arc::clone(&logs), name);
                // Use the `JoinSet`, so that aborting `follow_pods` also aborts this task.
                streams.spawn(async move {
                    while follow_pod(&pods, &pod, &logs).await.is_continue() {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                });
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads a pod's log from the start, and adds new answers to `logs`. Returns `Break` if the pod is gone.
async fn follow_pod(pods: &Api<Pod>, pod: &str, logs: &Logs) -> std::ops::ControlFlow<()> {
    use std::ops::ControlFlow::{Break, Continue};
    let what = LogParams { container: Some("app".to_owned()), follow: true, ..LogParams::default() };
    let stream = match tokio::time::timeout(SILENCE_TIMEOUT, pods.log_stream(pod, &what)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(kube::Error::Api(status))) if status.code == 404 => return Break(()),
        Ok(Err(_)) | Err(_) => return Continue(()),
    };
    let mut lines = stream.lines();
    while let Ok(Ok(Some(text))) = tokio::time::timeout(SILENCE_TIMEOUT, lines.try_next()).await {
        if let Some(answer) = parse_line(&text) {
            let mut logs = logs.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            logs.entry(pod.to_owned()).or_default().insert(answer);
        }
    }
    Continue(())
}

/// Parses a line such as `1795292952.918781 1795292952.920344 {"name":"web-…"}`. If the elector did not
/// respond, the line has the word `none` instead of the JSON.
fn parse_line(text: &str) -> Option<ElectorAnswer> {
    let mut words = text.splitn(3, ' ');
    let asked = parse_micros(words.next()?)?;
    let answered = parse_micros(words.next()?)?;
    let text = words.next()?;
    if text == "none" {
        return Some(ElectorAnswer { asked, answered, name: String::new() });
    }
    let answer: Value = serde_json::from_str(text).ok()?;
    Some(ElectorAnswer { asked, answered, name: answer["name"].as_str()?.to_owned() })
}

fn parse_micros(text: &str) -> Option<u64> {
    let (seconds, micros) = text.split_once('.')?;
    Some(seconds.parse::<u64>().ok()? * 1_000_000 + micros.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    type PodAnswers<'a> = (&'a str, &'a [(u64, u64, &'a str)]);

    fn elector_log(all: &[PodAnswers<'_>]) -> ElectorLog {
        let logs = all.iter().map(|(pod, answer)| {
            let answer = answer.iter().map(|&(asked, answered, name)| ElectorAnswer {
                asked,
                answered,
                name: name.to_owned(),
            });
            ((*pod).to_owned(), answer.collect())
        });
        let nowhere = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        ElectorLog {
            pods: Api::namespaced(kube::Client::try_from(nowhere).unwrap(), "none"),
            selector: ListParams::default(),
            logs: Arc::new(Mutex::new(logs.collect())),
            task: tokio::spawn(async {}),
        }
    }

    #[tokio::test]
    async fn overlapping_claims_fail_and_successive_claims_pass() {
        let in_turn = elector_log(&[
            ("a", &[(0, 1, "a"), (10, 11, "a"), (20, 24, "a"), (30, 31, "b")]),
            ("b", &[(1, 2, "a"), (22, 23, "b"), (32, 33, "b")]),
        ]);
        in_turn.ensure_one_leader().unwrap();
        assert_eq!(in_turn.longest_without_leader(0..33), Duration::from_micros(12));
        let at_once = elector_log(&[
            ("a", &[(0, 1, "a"), (10, 11, "a"), (20, 24, "a"), (30, 31, "b")]),
            ("b", &[(1, 2, "a"), (12, 13, "b"), (32, 33, "b")]),
        ]);
        at_once.ensure_one_leader().unwrap_err();
    }

    #[test]
    fn a_line_has_two_times_and_an_answer() {
        let answer = parse_line(r#"1795292952.918781 1795292952.920344 {"name":"web-0"}"#).unwrap();
        assert_eq!((answer.answered - answer.asked, answer.name.as_str()), (1563, "web-0"));
        assert_eq!(parse_line("1795292952.918781 1795292952.920344 none").unwrap().name, "");
        assert_eq!(parse_line("bash: connect: Connection refused"), None);
    }
}
