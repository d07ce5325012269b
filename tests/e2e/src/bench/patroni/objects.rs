//! Creates Patroni's objects: the manifests in `peers/patroni`, plus generated passwords and a certificate.
//! The passwords and the certificate let clients connect exactly as they do to Matriarch, including TLS.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::super::foreign_objects::{create_one, manifests, secrets};
use super::super::load::BackgroundLoad;
use crate::cluster::{Cluster, merge};
use crate::world::E2eWorld;

/// All objects except the ConfigMap and the Secrets, in the order of creation.
const OBJECTS: &str = include_str!("../../../peers/patroni/objects.yaml");
/// Patroni's configuration without the timing settings.
const CONFIGURATION: &str = include_str!("../../../peers/patroni/patroni.yml");
const APP: &str = include_str!("../../../peers/patroni/app.sql");

pub(super) async fn create(
    world: &E2eWorld,
    cluster: &Cluster,
    times: &str,
    under: Option<BackgroundLoad>,
    storage_class: &Value,
) -> Result<()> {
    let mut all = vec![configuration(cluster, times, under)?];
    all.extend(secrets(cluster)?);
    all.extend(manifests(OBJECTS)?);
    for mut object in all {
        if let Some(claim) = object.pointer_mut("/spec/volumeClaimTemplates/0/spec") {
            merge(claim, &json!({"storageClassName": storage_class}));
        }
        create_one(world, &cluster.namespace, object).await?;
    }
    Ok(())
}

/// Writes the configuration as JSON, which is valid YAML.
fn configuration(cluster: &Cluster, times: &str, under: Option<BackgroundLoad>) -> Result<Value> {
    let mut configuration: Value = serde_yaml::from_str(CONFIGURATION).context("read patroni.yml")?;
    let times: Value = serde_yaml::from_str(times).context("read Patroni's times")?;
    ensure!(configuration["scope"] == cluster.name, "patroni.yml is for another cluster");
    merge(&mut configuration, &json!({"bootstrap": {"dcs": times}}));
    if let Some(load) = under {
        let mut parameters = load.parameters();
        if load.is_busy() {
            // A rewound member replays from the redo point of the last common checkpoint. Patroni's slots do not
            // keep that WAL, so with less than two checkpoints' worth the member would wait for it forever.
            parameters["wal_keep_size"] = json!("2560MB");
        }
        let parameters = json!({"postgresql": {"parameters": parameters}});
        merge(&mut configuration, &json!({"bootstrap": {"dcs": parameters}}));
    }
    Ok(json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": format!("{}-patroni", cluster.name)},
        "data": {"patroni.yml": configuration.to_string(), "app.sql": APP},
    }))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::super::{Fastest, Recommended, Setting};
    use super::*;

    fn cluster() -> Cluster {
        Cluster {
            namespace: "shop".to_owned(),
            name: "pg".to_owned(),
            applied: Instant::now(),
            write_service: "pg".to_owned(),
            read_service: "pg-repl".to_owned(),
        }
    }

    #[test]
    fn the_manifests_are_complete_and_match_the_cluster() {
        let all = manifests(OBJECTS).unwrap();
        assert_eq!(all.len(), 8);
        let set = all.last().unwrap();
        assert_eq!(set["kind"], "StatefulSet");
        assert_eq!(set["metadata"]["name"], cluster().name);
        assert_eq!(set["spec"]["template"]["spec"]["containers"][0]["name"], api::names::CONTAINER);
        assert_eq!(set["spec"]["template"]["spec"]["volumes"][2]["secret"]["defaultMode"], 0o440);
        let host = cluster().member_host("pg-0");
        assert!(host.contains(&format!(".{}.", set["spec"]["serviceName"].as_str().unwrap())), "{host}");
    }

    #[test]
    fn the_settings_are_legal_and_durable() {
        for times in [Recommended::TIMES, Fastest::TIMES] {
            let map = configuration(&cluster(), times, None).unwrap();
            let text = map["data"]["patroni.yml"].as_str().unwrap();
            let dcs = serde_json::from_str::<Value>(text).unwrap()["bootstrap"]["dcs"].clone();
            let of = |key: &str| dcs[key].as_u64().unwrap();
            // Patroni enforces this rule by adjusting the values, and reports that only in its log.
            assert!(of("loop_wait") + 2 * of("retry_timeout") <= of("ttl"));
            assert!(of("ttl") >= 20 && of("loop_wait") >= 1 && of("retry_timeout") >= 3);
            assert_eq!(dcs["synchronous_mode"], "quorum");
            assert_eq!(dcs["postgresql"]["parameters"]["fsync"], "on");
        }
    }

    #[test]
    fn the_app_secret_has_the_format_of_matriarch() {
        let [own, app] = secrets(&cluster()).unwrap();
        assert_eq!(app["metadata"]["name"], "pg-app");
        let uri = app["stringData"]["libpq-uri"].as_str().unwrap();
        assert!(uri.contains("@pg.shop.svc:5432/app?sslmode=require"));
        assert!(own["stringData"]["tls.key"].as_str().unwrap().contains("PRIVATE KEY"));
    }
}
