//! Measures how long after the leader a proxy serves that was created with its cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::names::{self, labels};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, report_duration};
use crate::wait;
use crate::world::E2eWorld;

/// Fails if a proxy asks for the members' name before that exists, because DNS caches the answer.
pub(crate) async fn with_cluster(world: &E2eWorld) -> Result<()> {
    for _ in 0..3 {
        let namespace = world.namespace("proxy-start").await?;
        let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"proxy": {}}})).await?;
        let mut routed = Vec::new();
        for service in [&cluster.write_service, &names::proxy(&cluster.name)] {
            let check = async || {
                let of_service =
                    ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
                let slices = world.api::<EndpointSlice>(&namespace).list(&of_service).await?;
                wait::when(slices.iter().any(|it| it.endpoints.iter().flatten().next().is_some()), || {
                    "no endpoint".to_owned()
                })
            };
            wait::until(service, FORM_TIMEOUT, check).await?;
            routed.push(Instant::now());
        }
        report_duration(
            world,
            "from the leader to the proxy",
            routed[1] - routed[0],
            Duration::from_secs(3),
            HANG_LIMIT,
        )?;
        let logs = ["kubectl", "logs", "-n", &namespace, "-l", labels::PROXY, "--tail=-1", "--ignore-errors"];
        // The kubelet refuses the log until it has noticed the container's start, and a proxy may serve before that.
        let log = wait::until("a proxy's log", HANG_LIMIT, async || {
            let log = world.rig(&logs).await?;
            Ok(if log.contains("listening for clients") { Ok(log) } else { Err(log) })
        })
        .await?;
        ensure!(!log.contains("cannot resolve"), "{log}");
        world.remove_namespace(&namespace).await?;
    }
    Ok(())
}
