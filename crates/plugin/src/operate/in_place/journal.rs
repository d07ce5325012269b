//! The ConfigMap that holds the progress of a restore in place. It has no owner, because it outlives the cluster.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use api::names::labels::{FOR_ARGO_CD, IN_PLACE_RESTORE};
use api::{PostgresCluster, Restore};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, ListParams, ObjectMeta, PostParams, Preconditions,
};
use kube::{Client, ResourceExt as _};
use kubernetes::CheckedApi;
use serde::{Deserialize, Serialize};

use super::is_deleted;
use super::original::Original;
use crate::cli::{self, ClusterName};
use crate::connection::{Cluster, Connection};
use crate::operate::follow::Progress;
use crate::rights::{CallError, Right};

const KEY: &str = "restore.json";
const FORMAT: u32 = 1;
/// After this time, "10 minutes ago" more likely begins another restore than it repeats a forgotten one.
const RELATIVE_TIME_HOLDS: SignedDuration = SignedDuration::from_hours(1);

/// The name of a cluster, which three PostgresClusters may have in turn: the old one, none, and the new one.
#[derive(Clone)]
pub(super) struct Place {
    client: Client,
    pub(super) namespace: String,
    pub(super) name: String,
}

/// What the user has typed to choose the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Request {
    to: Option<String>,
    to_lsn: Option<String>,
    from_directory: Option<String>,
    pub(super) repository: Option<String>,
}

/// How a command relates to the restore that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kinship {
    Same,
    /// It has the same relative time, but comes so much later that it may mean another moment.
    SameWords,
    Other,
}

/// What the next step does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Stage {
    #[default]
    Rehearse,
    Confirm,
    Prepare,
    Stop,
    JudgeStop,
    Delete,
    Create,
    Restore,
    Tidy,
    /// Takes back the deletion of the PostgresCluster, while the volume of its last leader still exists.
    PutBack {
        why: String,
    },
    /// Takes back the stages before the deletion. There is no reason if the user has cancelled.
    Undo {
        why: Option<String>,
    },
}

/// Where the backups have the data of the stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Present {
    pub(super) repository: String,
    pub(super) directory: String,
    pub(super) lsn: String,
    /// When the last primary saw that.
    pub(super) checked_at: Timestamp,
    /// The repositories that cannot bring that data back.
    #[serde(default)]
    pub(super) lacking: Vec<String>,
}

/// Another machine's plugin may read this, so a new field needs a serde default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "independent facts in a stored format")]
pub(super) struct State {
    format: u32,
    pub(super) stage: Stage,
    pub(super) request: Request,
    pub(super) restore: Restore,
    pub(super) is_rehearsed: bool,
    /// Whether `restore` was changed after the deletion, so that the new cluster may still have the former one.
    pub(super) is_target_changed: bool,
    /// The UID of the PostgresCluster that is replaced.
    pub(super) old_uid: String,
    /// The UID of its successor.
    pub(super) new_uid: Option<String>,
    /// Set from the moment that the cluster may be stopped.
    pub(super) original: Option<Original>,
    /// Absent after the stop only if the user has given up the present.
    pub(super) present: Option<Present>,
    #[serde(default)]
    pub(super) rehearsed_at: Option<Timestamp>,
    /// Whether the user gives up what the backups lack.
    #[serde(default)]
    pub(super) allows_data_loss: bool,
    /// The UIDs of the claims whose diverged WAL was named to the user, who has given it up.
    #[serde(default)]
    pub(super) given_up_wal: BTreeSet<String>,
    /// Whether the cluster was stopped before this restore, so that taking the restore back must not start it.
    #[serde(default)]
    pub(super) was_stopped: bool,
    /// Whether the rehearsal and the restore leave the indexes of changed collations as they are.
    #[serde(default)]
    pub(super) accepts_collation_change: bool,
}

#[derive(Clone)]
pub(super) struct Journal {
    pub(super) place: Place,
    metadata: ObjectMeta,
    pub(super) state: State,
}

impl Request {
    pub(super) fn of(arguments: &cli::Restore) -> Self {
        Self {
            to: arguments.to.as_ref().map(|to| to.text.clone()),
            to_lsn: arguments.to_lsn.clone(),
            from_directory: arguments.from_directory.clone(),
            repository: arguments.repository.clone(),
        }
    }
}

impl State {
    /// Until the user is asked, the flag alone counts.
    pub(super) fn gives_up_wal_of(&self, claim: &PersistentVolumeClaim) -> bool {
        let is_unasked = matches!(self.stage, Stage::Rehearse | Stage::Confirm);
        self.allows_data_loss
            && (is_unasked || claim.uid().is_some_and(|uid| self.given_up_wal.contains(&uid)))
    }
}

impl Stage {
    pub(super) fn precedes_deletion(&self) -> bool {
        matches!(self, Self::Rehearse | Self::Confirm | Self::Prepare | Self::Stop | Self::JudgeStop)
    }
}

/// Deletes only this very object, and with `unchanged` only in this very state.
pub(super) fn deletion_of(metadata: &ObjectMeta, unchanged: bool) -> DeleteParams {
    let resource_version = metadata.resource_version.clone().filter(|_| unchanged);
    DeleteParams::default().preconditions(Preconditions { uid: metadata.uid.clone(), resource_version })
}

impl Place {
    pub(super) fn api<K>(&self) -> CheckedApi<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        CheckedApi::namespaced(self.client.clone(), &self.namespace)
    }

    /// PostgresClusters with the fields that only a newer operator knows.
    pub(super) fn untyped_api(&self) -> CheckedApi<DynamicObject> {
        CheckedApi::namespaced_with(
            self.client.clone(),
            &self.namespace,
            &ApiResource::erase::<PostgresCluster>(&()),
        )
    }

    /// The PostgresCluster that has the name now.
    pub(super) async fn cluster(&self) -> Result<Option<PostgresCluster>, CallError> {
        Right("get postgresclusters").call(self.api::<PostgresCluster>().get_opt(&self.name)).await
    }

    pub(super) fn handle(&self, object: PostgresCluster) -> Cluster {
        Cluster::new(self.client.clone(), object)
    }

    fn journal_name(&self) -> String {
        format!("{}-restore", self.name)
    }

    pub(super) async fn journal(&self) -> Result<Journal> {
        let name = self.journal_name();
        let found = Right("get configmaps").call(self.api::<ConfigMap>().get_opt(&name)).await?;
        let found = found.with_context(|| {
            format!("the ConfigMap {name} is gone, so another command has ended this restore")
        })?;
        Journal::parse(self.client.clone(), found)
    }
}

impl Journal {
    /// Does not look for the cluster, because that may be deleted.
    pub(super) async fn find(connection: &Connection, wanted: &ClusterName) -> Result<Option<Self>> {
        let client = connection.client.clone();
        let maps: CheckedApi<ConfigMap> = if connection.flags.all_namespaces {
            CheckedApi::all(client.clone())
        } else {
            CheckedApi::namespaced(client.clone(), client.default_namespace())
        };
        let mut found = Right("list configmaps")
            .call(maps.list(&ListParams::default().labels(IN_PLACE_RESTORE)))
            .await?
            .items;
        found.retain(|map| {
            wanted.name.as_ref().is_none_or(|name| map.labels().get(IN_PLACE_RESTORE) == Some(name))
        });
        ensure!(found.len() <= 1, "several restores are under way; name the cluster and its namespace");
        found.pop().map(|map| Self::parse(client, map)).transpose()
    }

    fn parse(client: Client, map: ConfigMap) -> Result<Self> {
        let text = map.data.as_ref().and_then(|data| data.get(KEY));
        let state =
            text.and_then(|text| serde_json::from_str::<State>(text).ok()).filter(|it| it.format == FORMAT);
        let (state, name) = state.zip(map.labels().get(IN_PLACE_RESTORE).cloned()).with_context(|| {
            format!(
                "the ConfigMap {} cannot be read; go on with the version of the plugin that has written it",
                map.name_any()
            )
        })?;
        let place = Place { client, namespace: map.namespace().unwrap_or_default(), name };
        Ok(Self { place, metadata: map.metadata, state })
    }

    pub(super) async fn create(cluster: &Cluster, request: Request, restore: Restore) -> Result<Self> {
        let place = Place { client: cluster.client(), namespace: cluster.namespace(), name: cluster.name() };
        let mut metadata = ObjectMeta {
            name: Some(place.journal_name()),
            labels: Some([(IN_PLACE_RESTORE.to_owned(), cluster.name())].into()),
            ..ObjectMeta::default()
        };
        cluster.object.spec.common_metadata.add_to(&mut metadata);
        let against_pruning = FOR_ARGO_CD.map(|(key, value)| (key.to_owned(), value.to_owned()));
        metadata.annotations.get_or_insert_default().extend(against_pruning);
        let old_uid = cluster.object.uid().context("the cluster has no UID")?;
        let state = State { format: FORMAT, request, restore, old_uid, ..State::default() };
        let mut journal = Self { place, metadata, state };
        let maps = journal.place.api::<ConfigMap>();
        journal.metadata = Right("create configmaps")
            .write(maps.create(&PostParams::default(), &journal.to_map()))
            .await?
            .metadata;
        Ok(journal)
    }

    fn to_map(&self) -> ConfigMap {
        let data = [(KEY.to_owned(), serde_json::json!(self.state).to_string())];
        ConfigMap { metadata: self.metadata.clone(), data: Some(data.into()), ..ConfigMap::default() }
    }

    /// Fails with a conflict if another command has written the journal since it was read.
    pub(super) async fn save(&mut self) -> Result<(), CallError> {
        let maps = self.place.api::<ConfigMap>();
        let name = self.place.journal_name();
        self.metadata = Right("update configmaps")
            .call(maps.replace(&name, &PostParams::default(), &self.to_map()))
            .await?
            .metadata;
        Ok(())
    }

    pub(super) async fn enter(&mut self, stage: Stage) -> Result<(), CallError> {
        self.state.stage = stage;
        self.save().await
    }

    /// Enters a stage, and returns the line for the user.
    pub(super) async fn step(&mut self, stage: Stage, line: String) -> Result<Progress> {
        self.enter(stage).await?;
        Ok(Progress::Step(line))
    }

    pub(super) async fn give_up(&mut self, why: String) -> Result<Progress> {
        self.step(Stage::Undo { why: Some(why) }, "the restore cannot go on, and is taken back".to_owned())
            .await
    }

    pub(super) async fn delete(&self) -> Result<(), CallError> {
        let maps = self.place.api::<ConfigMap>();
        Right("delete configmaps")
            .call(maps.delete(&self.place.journal_name(), &deletion_of(&self.metadata, true)))
            .await
    }

    pub(super) fn uid(&self) -> String {
        self.metadata.uid.clone().unwrap_or_default()
    }

    /// Changes with each write of the journal.
    pub(super) fn revision(&self) -> String {
        format!("{}-{}", self.uid(), self.metadata.resource_version.as_deref().unwrap_or_default())
    }

    pub(super) fn compare(&self, request: &Request, arguments: &cli::Restore) -> Kinship {
        let time =
            self.state.restore.target.as_ref().and_then(|target| target.time.as_ref()).map(|time| time.0);
        let without_time = |request: &Request| Request { to: None, ..request.clone() };
        let began = self.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |time| time.0);
        let is_recent = Timestamp::now().duration_since(began) <= RELATIVE_TIME_HOLDS;
        match &arguments.to {
            Some(to)
                if Some(to.time) == time && without_time(request) == without_time(&self.state.request) =>
            {
                Kinship::Same
            }
            _ if *request != self.state.request => Kinship::Other,
            Some(_) if !is_recent => Kinship::SameWords,
            _ => Kinship::Same,
        }
    }

    /// The cluster that is replaced, if it still exists.
    pub(super) async fn find_old(&self) -> Result<Option<PostgresCluster>, CallError> {
        Ok(self.place.cluster().await?.filter(|it| it.metadata.uid.as_ref() == Some(&self.state.old_uid)))
    }

    /// Fails if that cluster is gone or being deleted.
    pub(super) async fn old_cluster(&self) -> Result<Cluster> {
        let old = self.find_old().await?.filter(|it| !is_deleted(it));
        Ok(self.place.handle(old.with_context(|| format!("somebody has deleted {}", self.place.name))?))
    }

    /// Whether this restore has deleted the cluster.
    pub(super) async fn is_past_return(&self) -> Result<bool, CallError> {
        Ok(match self.state.stage {
            Stage::Delete => self.find_old().await?.is_none_or(|it| is_deleted(&it)),
            Stage::Create | Stage::Restore | Stage::Tidy | Stage::PutBack { .. } => true,
            _ => false,
        })
    }

    pub(super) fn original(&self) -> Result<&Original> {
        self.state.original.as_ref().context("the journal lacks the cluster's manifest")
    }

    /// The target, in a form that the command takes.
    pub(super) fn target(&self) -> String {
        let target = self.state.restore.target.clone().unwrap_or_default();
        target
            .time
            .map(|time| time.0.to_string())
            .or(target.lsn)
            .unwrap_or_else(|| "its first target".to_owned())
    }

    pub(super) fn way_back(&self) -> String {
        let Some(Present { repository, directory, lsn, .. }) = &self.state.present else {
            return "the data of the stop was not saved, so only what had been archived can be restored"
                .to_owned();
        };
        let Place { name, namespace, .. } = &self.place;
        format!(
            "to return to the data of the stop, run: kubectl matriarch restore {name} -n {namespace} --in-place \
            --repository {repository} --from-directory {directory} --to-lsn {lsn}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, samples, text};

    #[test]
    fn released_journals_are_read() {
        for sample in samples("journals").into_iter().map(|folder| folder.join(KEY)) {
            assert_eq!(assert_kept::<State>(&sample, &text(&sample)).format, FORMAT);
        }
    }
}
