//! Copies the log of a container while it is written, since Kubernetes deletes it with the pod.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::api::LogParams;
use kube::{Api, ResourceExt};

use crate::world::E2eWorld;

const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// A stream from a node that has lost its network may never end, so a silent one is opened again.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Older lines were held up by a fault, and say nothing about how much the pod logs now.
const RECENT: SignedDuration = SignedDuration::from_secs(2);

/// How many lines each pod has logged, by its UID.
pub(super) type LineCounts = RefCell<BTreeMap<String, u64>>;

/// One run of a container, from its start to its exit.
pub(super) struct ContainerLog {
    pub(super) id: String,
    namespace: String,
    pod: String,
    pod_uid: String,
    container: String,
    restarts: i32,
    copied_until: Option<Timestamp>,
}

impl ContainerLog {
    pub(super) fn all_of(pod: &Pod) -> Vec<Self> {
        let log = |container: &ContainerStatus| {
            Some(Self {
                id: container.container_id.clone()?,
                namespace: pod.namespace()?,
                pod: pod.name_any(),
                pod_uid: pod.uid()?,
                container: container.name.clone(),
                restarts: container.restart_count,
                copied_until: None,
            })
        };
        containers(pod).filter_map(log).collect()
    }

    /// Appends to the file of the pod's name, which thus tells the whole life of a member.
    pub(super) async fn keep(
        mut self,
        world: &E2eWorld,
        directory: &Path,
        counts: &LineCounts,
    ) -> Result<()> {
        let mut file = open(directory, &self.namespace, &format!("{}.log", self.pod))?;
        writeln!(file, "---- {} of pod {} after {} restarts", self.container, self.pod_uid, self.restarts)?;
        let pods = world.api::<Pod>(&self.namespace);
        let mut has_exited = false;
        loop {
            // Faults break the stream. Only the pod shows whether more can come.
            if self.copy(&pods, false, &mut file, counts).await.is_ok() && has_exited {
                return Ok(());
            }
            let pod = loop {
                tokio::time::sleep(RETRY_PAUSE).await;
                if let Ok(pod) = pods.get_opt(&self.pod).await {
                    break pod;
                }
            };
            let Some(pod) = pod.filter(|pod| pod.uid().as_ref() == Some(&self.pod_uid)) else {
                return Ok(());
            };
            let Some(container) = containers(&pod).find(|it| it.container_id.as_ref() == Some(&self.id))
            else {
                if let Err(error) = self.copy(&pods, true, &mut file, counts).await {
                    writeln!(file, "---- the end of the previous container's log may be missing: {error:#}")?;
                }
                return Ok(());
            };
            has_exited = container.state.as_ref().is_none_or(|state| state.running.is_none());
        }
    }

    async fn copy(
        &mut self,
        pods: &Api<Pod>,
        previous: bool,
        file: &mut File,
        counts: &LineCounts,
    ) -> Result<()> {
        let known_until = self.copied_until;
        let parameters = LogParams {
            container: Some(self.container.clone()),
            follow: !previous,
            previous,
            timestamps: true,
            // The request has only whole seconds, so it overlaps with what is copied.
            since_time: known_until.and_then(|time| Timestamp::from_second(time.as_second()).ok()),
            ..LogParams::default()
        };
        let stream = tokio::time::timeout(MAX_SILENCE, pods.log_stream(&self.pod, &parameters)).await??;
        let mut lines = Box::pin(stream.lines());
        while let Some(line) = tokio::time::timeout(MAX_SILENCE, lines.try_next()).await?? {
            let time = line.split(' ').next().and_then(|time| time.parse::<Timestamp>().ok());
            let Some(time) = time.filter(|time| Some(*time) > known_until) else { continue };
            writeln!(file, "{line}")?;
            self.copied_until = Some(time);
            if Timestamp::now().duration_since(time) < RECENT
                && !reports_slot_copy(&line)
                && !reports_hang_up(&line)
            {
                *counts.borrow_mut().entry(self.pod_uid.clone()).or_default() += 1;
            }
        }
        Ok(())
    }
}

/// PostgreSQL may log each update of a logical slot's copy, as `docs/reference/logical-slots.md` says.
fn reports_slot_copy(line: &str) -> bool {
    line.contains(r#""backend":"slotsync worker""#) && line.contains("logical decoding")
}

/// The test client closes each new connection without a goodbye, for which PostgreSQL logs two lines.
fn reports_hang_up(line: &str) -> bool {
    line.contains(r#""application_name":"matriarch-client""#) && line.contains(r#""sqlstate":"08"#)
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|it| it.init_container_statuses.iter().chain(&it.container_statuses).flatten())
}

pub(super) fn open(directory: &Path, namespace: &str, name: &str) -> Result<File> {
    let directory = directory.join(namespace);
    std::fs::create_dir_all(&directory)?;
    Ok(File::options().create(true).append(true).open(directory.join(name))?)
}
