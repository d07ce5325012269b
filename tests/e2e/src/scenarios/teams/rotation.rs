//! A team rotates the passwords of two logins that share an owner, while `pgbench` logs in for each transaction.

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names::{self, labels};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{DATABASE, ROLE, TIMEOUT, Teams, expect, resources};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::exec;
use crate::steps::read_secret;
use crate::wait;
use crate::world::{E2eWorld, merge_patch, now};

/// A file in `examples/`.
pub(crate) const EXAMPLE: &str = "two-logins.yaml";

/// This scenario fails if a login is refused during a rotation, if one login cannot use the tables of the other, or
/// if an old password goes on working. One login connects directly, and the other through a pooling proxy.
pub(crate) async fn rotate_two_logins(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("rotation").await?;
    let team = world.namespace("team").await?;
    let spec = json!({"instances": 1, "databaseNamespaces": [team], "proxy": {"replicas": 1, "mode": "transaction"}});
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let teams = Teams {
        cluster_namespace: namespace.clone(),
        cluster: cluster.name.clone(),
        a: team.clone(),
        b: String::new(),
    };
    let text = std::fs::read_to_string(world.tree.join("examples").join(EXAMPLE))?;
    let manifests: Vec<Value> =
        serde_yaml::Deserializer::from_str(&text).map(Value::deserialize).collect::<Result<_, _>>()?;
    for manifest in manifests {
        let kind = manifest["kind"].as_str().context("the kind")?;
        let name = manifest["metadata"]["name"].as_str().context("the name")?;
        teams.create(world, (&team, kind, name), manifest["spec"].clone()).await?;
    }
    for (kind, name) in [(ROLE, "shop-blue"), (ROLE, "shop-green"), (DATABASE, "shop")] {
        expect(world, (&team, kind, name), Kind::Ready, "True", "").await?;
    }

    let pod = names::pod(&cluster.name, 0);
    let run = async |command: &[&str]| exec(world, &namespace, &pod, command).await;
    let uri_of =
        async |(login, key): (&str, &str)| read_secret(world, &team, &names::login_secret(login), key).await;
    let (blue, green) = (("shop-blue", "uri"), ("shop-green", "proxy-uri"));
    run(&["pgbench", "--initialize", "--quiet", &uri_of(blue).await?]).await?;
    for (used, idle) in [(blue, green), (green, blue)] {
        let used_uri = uri_of(used).await?;
        let old_uri = uri_of(idle).await?;
        let is_rotated = std::cell::Cell::new(false);
        // `pgbench` fails at the first refused login. It empties its history, which only the tables' owner may do.
        let load = async {
            for _ in 0..TIMEOUT.as_secs() {
                let is_last = is_rotated.get();
                let report = run(&["pgbench", "--connect", "--client=2", "--time=3", &used_uri]).await?;
                ensure!(report.contains("number of failed transactions: 0 "), "{report}");
                if is_last {
                    break;
                }
            }
            Ok(())
        };
        let rotation = async {
            let annotation =
                json!({"metadata": {"annotations": {labels::ROTATE_PASSWORD: now().to_string()}}});
            merge_patch(&resources(world, &team, ROLE), idle.0, &annotation).await?;
            wait::until("only the new password logs in", TIMEOUT, async || {
                let user = run(&["psql", &uri_of(idle).await?, "-XAtc", "SELECT current_user"]).await;
                let old = run(&["psql", &old_uri, "-Xc", "SELECT"]).await;
                let is_done = user.as_ref().is_ok_and(|user| user.trim() == "shop") && old.is_err();
                wait::when(is_done, || format!("new: {}, old: {}", user.is_ok(), old.is_ok()))
            })
            .await?;
            is_rotated.set(true);
            anyhow::Ok(())
        };
        tokio::try_join!(Box::pin(load), Box::pin(rotation))?;
        world.say(format!("{} has a new password, and no login of {} was refused", idle.0, used.0));
    }
    world.remove_namespace(&team).await?;
    world.remove_namespace(&namespace).await
}
