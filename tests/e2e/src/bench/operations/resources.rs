//! Times one more role and one more database until they are Ready, beside few and beside many other resources.
//!
//! The role comes just after its neighbours and the database just after the role, as in a deployment pipeline.

use anyhow::{Result, ensure};
use api::health::Kind;
use kube::api::{DeleteParams, DynamicObject, ListParams, PostParams};
use serde_json::json;

use super::catalog::{BESIDE_MANY, BESIDE_ONE, Operation};
use super::round::Round;
use crate::cluster::Cluster;
use crate::scenarios::teams::{DATABASE, ROLE, resources};
use crate::steps::sql;
use crate::wait;

/// With the last pair, these stay within a cluster's limit of 256 roles and databases.
const NEIGHBOURS: u32 = 250;
/// How many of the neighbours are databases in the small input. Each takes 8 MB on every member.
const SMALL_DATABASES: u32 = 5;
const FIRST_NEIGHBOUR: &str = "neighbour";
const COUNT_OPEN_ROLES: &str =
    "SELECT count(*) FROM pg_roles WHERE rolcanlogin AND rolname ~ '^(early|late|neighbour[0-9]+)$'";

/// Removes the resources afterwards and waits until their roles are closed, so that they are no load on later operations.
pub(super) async fn measure(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    if !round.wants_any(&BESIDE_ONE) && !round.wants_any(&BESIDE_MANY) {
        return Ok(());
    }
    create(round, cluster, ROLE, FIRST_NEIGHBOUR, None).await?;
    wait_for_all(round, cluster, "the neighbour is Ready", is_ready).await?;
    measure_pair(round, cluster, BESIDE_ONE, "early").await?;
    if round.wants_any(&BESIDE_MANY) {
        if let Err(error) = add_neighbours(round, cluster).await {
            round.give_up(&BESIDE_MANY, &error)?;
            return Err(error);
        }
        measure_pair(round, cluster, BESIDE_MANY, "late").await?;
    }
    for kind in [DATABASE, ROLE] {
        let objects = resources(round.world, &cluster.namespace, kind);
        objects.delete_collection(&DeleteParams::default(), &ListParams::default()).await?;
    }
    wait_for_all(round, cluster, "the resources are gone", |_| false).await?;
    let are_closed = async || {
        let open = sql(round.world, cluster, COUNT_OPEN_ROLES).await?;
        wait::when(open == "0", || format!("{open} can log in"))
    };
    round.until("the roles are closed", are_closed).await
}

async fn measure_pair(round: &Round<'_>, cluster: &Cluster, pair: [Operation; 2], name: &str) -> Result<()> {
    let steps = [
        (pair[0], ROLE, None, "SELECT rolname FROM pg_roles WHERE rolcanlogin"),
        (pair[1], DATABASE, Some(name), "SELECT datname FROM pg_database"),
    ];
    for (operation, kind, owner, listing) in steps {
        let objects = resources(round.world, &cluster.namespace, kind);
        let work = async {
            create(round, cluster, kind, name, owner).await?;
            let has_turned_ready = async || {
                let object = objects.get(name).await?;
                wait::when(is_ready(&object), || object.data["status"].to_string())
            };
            round.until("the resource is Ready", has_turned_ready).await
        };
        let check = async {
            let listed = sql(round.world, cluster, listing).await?;
            ensure!(listed.lines().any(|it| it == name), "the {kind} {name} is Ready, but not in PostgreSQL");
            anyhow::Ok(())
        };
        round.measure(operation, &cluster.namespace, work, check).await?;
    }
    Ok(())
}

async fn add_neighbours(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    let first_role = 3 + round.conditions.size.scale(SMALL_DATABASES);
    // The first neighbour and the first pair exist already.
    for number in 3..NEIGHBOURS {
        let (kind, owner) =
            if number < first_role { (DATABASE, Some(FIRST_NEIGHBOUR)) } else { (ROLE, None) };
        create(round, cluster, kind, &format!("neighbour{number}"), owner).await?;
    }
    wait_for_all(round, cluster, "the neighbours are Ready", is_ready).await
}

async fn create(
    round: &Round<'_>,
    cluster: &Cluster,
    kind: &str,
    name: &str,
    owner: Option<&str>,
) -> Result<()> {
    let mut manifest = json!({
        "apiVersion": "matriarch.dev/v1alpha1", "kind": kind,
        "metadata": {"name": name}, "spec": {"cluster": {"name": cluster.name}},
    });
    if let Some(owner) = owner {
        manifest["spec"]["owner"] = json!(owner);
    }
    let objects = resources(round.world, &cluster.namespace, kind);
    objects.create(&PostParams::default(), &serde_json::from_value(manifest)?).await?;
    Ok(())
}

/// Waits until every role and database that exists is as expected.
async fn wait_for_all(
    round: &Round<'_>,
    cluster: &Cluster,
    what: &str,
    is_expected: fn(&DynamicObject) -> bool,
) -> Result<()> {
    for kind in [ROLE, DATABASE] {
        let objects = resources(round.world, &cluster.namespace, kind);
        let are_expected = async || {
            let listed = objects.list(&ListParams::default()).await?;
            let other = listed.iter().find(|object| !is_expected(object));
            wait::when(other.is_none(), || format!("{:?}", other.map(|it| (&it.metadata.name, &it.data))))
        };
        round.until(what, are_expected).await?;
    }
    Ok(())
}

fn is_ready(object: &DynamicObject) -> bool {
    let mut conditions = object.data["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|it| it["type"] == Kind::Ready.as_str() && it["status"] == "True")
}
