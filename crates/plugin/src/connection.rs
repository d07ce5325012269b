//! Connects to the API server as kubectl does, and finds the cluster that the user means.

mod credential_program;
mod kubeconfig;
mod login;
mod proxy;

use anyhow::{Context, Result, bail, ensure};
use api::PostgresCluster;
use api::names::{self, labels};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use kubernetes::{CheckedApi, Guarded};
use serde_json::{Value, json};

use crate::cli::{ClusterName, ConnectionFlags};
use crate::rights::{CallError, Right};
use crate::{members, terminal};

pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) flags: ConnectionFlags,
}

impl Connection {
    pub(crate) async fn open(flags: ConnectionFlags) -> Result<Self> {
        let mut config = kubeconfig::load(&flags)?;
        // A write that is repeated after a 504 could take effect twice, and a followed log may be quiet for long.
        (config.default_retry, config.read_timeout) = (false, None);
        if let Some(namespace) = &flags.namespace {
            config.default_namespace.clone_from(namespace);
        }
        if let Some(user) = &flags.as_user {
            config.auth_info.impersonate = Some(user.clone());
        }
        if !flags.as_group.is_empty() {
            config.auth_info.impersonate_groups = Some(flags.as_group.clone());
        }
        Ok(Self { client: login::log_in(config).await?, flags })
    }

    /// The cluster of this name, or all clusters. Fails if there is none, or none that can be read.
    pub(crate) async fn clusters(&self, wanted: &ClusterName) -> Result<FoundClusters> {
        let (api, place, right) = if self.flags.all_namespaces {
            (
                CheckedApi::all(self.client.clone()),
                "any namespace".to_owned(),
                "list postgresclusters in all namespaces",
            )
        } else {
            let place = format!("the namespace {}", self.client.default_namespace());
            (
                CheckedApi::namespaced(self.client.clone(), self.client.default_namespace()),
                place,
                "list postgresclusters",
            )
        };
        let mut found: Vec<Guarded<PostgresCluster>> = match Right(right)
            .call(api.list(&ListParams::default()))
            .await
        {
            Err(CallError::Refused(_, status)) if status.code == 404 => {
                bail!(
                    "this Kubernetes does not know PostgresClusters; install Matriarch, or choose another --context"
                )
            }
            answer => answer?.items,
        };
        ensure!(
            !found.is_empty(),
            "there is no PostgresCluster in {place}; choose one with -n, or search all with -A"
        );
        if let Some(name) = &wanted.name {
            let names: Vec<String> = found.iter().map(Guarded::name_any).collect();
            if !names.contains(name)
                && let Some(cluster) =
                    found.iter().flat_map(|it| &it.0).find(|it| members::names(it).contains(name))
            {
                bail!(
                    "{name} is a member; name its cluster, {}, and see --help for options that take a member",
                    cluster.name_any()
                );
            }
            ensure_known("PostgresCluster", name, &names)?;
            found.retain(|cluster| cluster.name_any() == *name);
        } else {
            // The temporary cluster of a restore drill must not make the name necessary for a while.
            let drills: Vec<_> =
                found.iter().map(|it| (it.namespace(), api::names::restore_drill(&it.name_any()))).collect();
            found.retain(|it| !drills.contains(&(it.namespace(), it.name_any())));
        }
        let (readable, unreadable) = separate_unreadable(found);
        ensure!(!readable.is_empty(), "{}", unreadable.join("; "));
        let readable = readable.into_iter().map(|object| Cluster::new(self.client.clone(), object));
        Ok(FoundClusters { readable: readable.collect(), unreadable })
    }

    pub(crate) async fn cluster(&self, wanted: &ClusterName) -> Result<Cluster> {
        let FoundClusters { readable, unreadable } = self.clusters(wanted).await?;
        // The user may mean the unreadable one.
        ensure!(unreadable.is_empty(), "there are several clusters, so name one; {}", unreadable.join("; "));
        only(readable)
    }

    /// A member, if there is one, makes the cluster's name optional.
    pub(crate) async fn cluster_with(&self, wanted: &ClusterName, member: Option<&str>) -> Result<Cluster> {
        let Some(member) = member else { return self.cluster(wanted).await };
        if wanted.name.is_none() {
            return self.cluster_of_member(member).await;
        }
        let cluster = self.cluster(wanted).await?;
        ensure_known("member", member, &members::names(&cluster.object))?;
        Ok(cluster)
    }

    pub(crate) async fn cluster_of_member(&self, member: &str) -> Result<Cluster> {
        let mut clusters = self.clusters(&ClusterName { name: None }).await?.readable;
        let all: Vec<String> = clusters.iter().flat_map(|cluster| members::names(&cluster.object)).collect();
        ensure!(!all.is_empty(), "there is no member {member}, because every cluster here is stopped");
        ensure_known("member", member, &all)?;
        clusters.retain(|cluster| members::names(&cluster.object).iter().any(|name| name == member));
        only(clusters)
    }
}

pub(crate) struct FoundClusters {
    pub(crate) readable: Vec<Cluster>,
    /// What is wrong with each of the others.
    pub(crate) unreadable: Vec<String>,
}

/// Warns of the objects that cannot be read, and returns the others.
pub(crate) fn keep_readable<K: kube::Resource<DynamicType = ()>>(objects: Vec<Guarded<K>>) -> Vec<K> {
    let (readable, unreadable) = separate_unreadable(objects);
    for why in &unreadable {
        terminal::warn(why);
    }
    readable
}

/// Returns the readable objects, and what is wrong with each of the others.
fn separate_unreadable<K: kube::Resource<DynamicType = ()>>(
    objects: Vec<Guarded<K>>,
) -> (Vec<K>, Vec<String>) {
    let (mut readable, mut unreadable) = (Vec::new(), Vec::new());
    for object in objects {
        let name =
            format!("{} {} -n {}", K::kind(&()), object.name_any(), object.namespace().unwrap_or_default());
        match object.0 {
            Ok(object) => readable.push(object),
            Err(why) => unreadable.push(format!(
                "the {name} cannot be read ({}); correct it with kubectl edit, or upgrade the plugin",
                why.reason
            )),
        }
    }
    (readable, unreadable)
}

fn only(mut clusters: Vec<Cluster>) -> Result<Cluster> {
    let choices: Vec<String> =
        clusters.iter().map(|it| format!("{} -n {}", it.name(), it.namespace())).collect();
    let only = clusters.pop().filter(|_| clusters.is_empty());
    only.with_context(|| format!("there are several clusters; choose one: {}", choices.join(", ")))
}

/// Fails with the right names if `name` is none of them.
pub(crate) fn ensure_known(kind: &str, name: &str, known: &[String]) -> Result<()> {
    ensure!(!known.is_empty(), "there is no {kind} {name}, and no other either");
    ensure!(
        known.iter().any(|it| it == name),
        "there is no {kind} {name}; choose one of {}",
        known.join(", ")
    );
    Ok(())
}

#[derive(Debug, thiserror::Error)]
#[error("{0} was deleted")]
pub(crate) struct Deleted(String);

/// A PostgresCluster as it was last read, and the way to its namespace.
#[derive(Clone)]
pub(crate) struct Cluster {
    client: Client,
    pub(crate) object: PostgresCluster,
}

impl Cluster {
    pub(crate) fn new(client: Client, object: PostgresCluster) -> Self {
        Self { client, object }
    }

    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }

    pub(crate) fn name(&self) -> String {
        self.object.name_any()
    }

    pub(crate) fn namespace(&self) -> String {
        self.object.namespace().unwrap_or_default()
    }

    pub(crate) fn api<K>(&self) -> CheckedApi<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        CheckedApi::namespaced(self.client.clone(), &self.namespace())
    }

    /// Lists the custom resources of one kind in the cluster's namespace. Warns of those that cannot be read.
    pub(crate) async fn list_readable<K: kubernetes::Object>(
        &self,
        right: Right,
    ) -> Result<Vec<K>, CallError> {
        let all = right.call(self.api::<Guarded<K>>().list(&ListParams::default())).await?;
        Ok(keep_readable(all.items))
    }

    /// The object with the fields that only a newer operator knows.
    pub(crate) fn untyped_api(&self) -> CheckedApi<kube::api::DynamicObject> {
        let resource = kube::api::ApiResource::erase::<PostgresCluster>(&());
        CheckedApi::namespaced_with(self.client.clone(), &self.namespace(), &resource)
    }

    /// Reads the object again. Fails if it was deleted, also if another one has its name now.
    pub(crate) async fn reread(&self) -> Result<PostgresCluster> {
        let found =
            Right("get postgresclusters").call(self.api::<PostgresCluster>().get_opt(&self.name())).await?;
        found.filter(|it| it.uid() == self.object.uid()).ok_or_else(|| Deleted(self.name()).into())
    }

    /// Applies a merge patch to this very object, and returns the result.
    pub(crate) async fn patch(&self, mut patch: Value) -> Result<PostgresCluster> {
        patch["metadata"]["uid"] = json!(self.object.uid());
        let (api, name) = (self.api::<PostgresCluster>(), self.name());
        Right("patch postgresclusters")
            .write(api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)))
            .await
    }

    /// `None` if the Lease is missing or has no readable record.
    pub(crate) async fn record(&self) -> Result<Option<ha::Record>, CallError> {
        let lease =
            Right("get leases").call(self.api::<Lease>().get_opt(&names::lease(&self.name()))).await?;
        Ok(lease.and_then(|lease| serde_json::from_str(lease.annotations().get(labels::RECORD)?).ok()))
    }

    /// The pods of the members.
    pub(crate) async fn pods(&self) -> Result<Vec<Pod>, CallError> {
        let selector = format!("{}={},{}", labels::CLUSTER, self.name(), labels::POOL);
        Ok(Right("list pods")
            .call(self.api::<Pod>().list(&ListParams::default().labels(&selector)))
            .await?
            .items)
    }
}
