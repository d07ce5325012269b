//! One pod of the test client, which writes over a kept connection and over fresh ones.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::site::SiteRole;
use api::{PostgresCluster, names};
use k8s_openapi::api::core::v1::{Pod, Secret, Service};
use kube::api::PostParams;
use serde_json::json;

use super::ledger::{Activity, Ledger};
use crate::client::{self, ClientOptions};
use crate::cluster::Cluster;
use crate::world::E2eWorld;

/// Few enough rows that every member can list those of a whole life after each round.
const PACE: [&str; 6] = ["--kept", "100ms", "--fresh", "1s", "--connect-timeout", "10s"];
/// A client only serves its whole log, so it is replaced before that gets long.
const MAX_AGE: Duration = Duration::from_secs(300);
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);
const DIRECT_KEY: &str = "libpq-uri";
const PROXY_KEY: &str = "proxy-libpq-uri";

/// What a client learns only at its start. The CA is no part of it, because the client reads that file again.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) host: String,
    /// Clients do not use DNS, because the status cannot know that a client's name server is silent.
    address: String,
    secret_uid: Option<String>,
    key: &'static str,
    uri: Vec<u8>,
}

impl Route {
    /// The routes on which the cluster should accept writes.
    pub(super) async fn all(
        world: &E2eWorld,
        cluster: &Cluster,
        object: &PostgresCluster,
    ) -> Result<Vec<Self>> {
        let role = object.status.as_ref().and_then(|status| Some(status.site.as_ref()?.role));
        if object.spec.site.is_some() && role != Some(SiteRole::Active) {
            return Ok(Vec::new());
        }
        let secret = world.api::<Secret>(&cluster.namespace).get(&names::app_secret(&cluster.name)).await?;
        let data = secret.data.unwrap_or_default();
        let mut services = vec![(cluster.write_service.clone(), DIRECT_KEY)];
        if object.spec.proxy.is_some() {
            services.push((names::proxy(&cluster.name), PROXY_KEY));
        }
        let mut routes = Vec::new();
        for (name, key) in services {
            let service = world.api::<Service>(&cluster.namespace).get(&name).await?;
            routes.push(Self {
                host: names::service_host(&name, &cluster.namespace),
                address: service.spec.and_then(|spec| spec.cluster_ip).context("a Service has no address")?,
                secret_uid: secret.metadata.uid.clone(),
                key,
                uri: data.get(key).with_context(|| format!("the Secret has no {key}"))?.0.clone(),
            });
        }
        Ok(routes)
    }
}

pub(super) struct Writer {
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) route: Route,
    started: Instant,
    activity: RefCell<Activity>,
}

impl Writer {
    /// Does not wait for the pod, since the cluster may accept no writes now.
    pub(super) async fn start(
        world: &E2eWorld,
        cluster: &Cluster,
        route: &Route,
        node: &str,
    ) -> Result<Self> {
        let id = format!("c{}", world.next_number());
        let pod = format!("client-{id}");
        let options = ClientOptions {
            node: Some(node.to_owned()),
            secret_key: Some(route.key),
            ..ClientOptions::default()
        };
        let mut arguments = vec!["write", "--id", &id, "--ca-file", "/app/ca.crt", "--host", &route.host];
        arguments.extend(PACE);
        arguments.extend(["--cancel-after", client::CANCEL_AFTER]);
        let mut manifest = client::manifest(world, cluster, &options, &id, &pod);
        manifest["spec"]["containers"][0]["args"] = json!(arguments);
        manifest["spec"]["hostAliases"] = json!([{"ip": route.address, "hostnames": [route.host]}]);
        let manifest: Pod = serde_json::from_value(manifest)?;
        world.api::<Pod>(&cluster.namespace).create(&PostParams::default(), &manifest).await?;
        // `Ready` promises nothing about the proxy.
        if route.key == DIRECT_KEY {
            world.status_judge.add_client(&pod, node.to_owned(), cluster.clone());
        }
        Ok(Self {
            namespace: cluster.namespace.clone(),
            pod,
            route: route.clone(),
            started: Instant::now(),
            activity: RefCell::default(),
        })
    }

    pub(super) fn is_old(&self) -> bool {
        self.started.elapsed() > MAX_AGE
    }

    pub(super) fn wrote_at(&self) -> u64 {
        self.activity.borrow().wrote_at
    }

    pub(super) fn last_failure(&self) -> String {
        format!("{}: {}", self.pod, self.activity.borrow().failure.as_deref().unwrap_or("see its log"))
    }

    pub(super) async fn copy_log(&self, world: &E2eWorld, ledger: &RefCell<Ledger>) -> Result<()> {
        let log = self.page(world, "log").await?;
        self.activity.replace(ledger.borrow_mut().add_log(&log)?);
        Ok(())
    }

    pub(super) async fn has_ended(&self, world: &E2eWorld) -> Result<bool> {
        let Some(pod) = world.api::<Pod>(&self.namespace).get_opt(&self.pod).await? else { return Ok(true) };
        Ok(matches!(pod.status.and_then(|status| status.phase).as_deref(), Some("Failed" | "Succeeded")))
    }

    /// Succeeds once the ledger has this client's last attempt.
    pub(super) async fn stop(&self, world: &E2eWorld, ledger: &RefCell<Ledger>) -> Result<()> {
        world.status_judge.remove_client(&self.pod);
        self.page(world, "stop").await?;
        self.copy_log(world, ledger).await
    }

    pub(super) async fn delete(&self, world: &E2eWorld) -> Result<()> {
        world.status_judge.remove_client(&self.pod);
        if world.api::<Pod>(&self.namespace).get_opt(&self.pod).await?.is_some() {
            world.delete_pod(&self.namespace, &self.pod, Some(0)).await?;
        }
        Ok(())
    }

    async fn page(&self, world: &E2eWorld, page: &str) -> Result<String> {
        tokio::time::timeout(PAGE_TIMEOUT, client::fetch_page(world, &self.namespace, &self.pod, page))
            .await?
    }
}
