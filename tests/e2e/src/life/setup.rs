//! Draws the first manifest, and creates the cluster with all that it needs.

use anyhow::{Context, Result};
use api::{PostgresDatabase, PostgresRole, names};
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::Life;
use super::dice::Dice;
use super::expected::{CLUSTER, Expected, ExpectedSite, MOST_MEMBERS, ObjectStore, WHEN_SHORT};
use crate::cluster::{Cluster, merge};
use crate::scenarios::backup::store;
use crate::steps::{read_secret, set_secret};
use crate::world::{E2eWorld, merge_patch};

/// Draws the first state. It lacks the namespaces and the repositories, which [`create`] adds.
pub(crate) fn draw_first_state(dice: &mut Dice, has_partner: bool) -> Expected {
    let mut spec = json!({
        "version": 17,
        "instances": dice.pick([2, 3, 3, 3]),
        "storage": {"size": "2Gi", "storageClass": "sized"},
        "resources": {"requests": {"cpu": "50m", "memory": "256Mi"}, "limits": {"memory": "768Mi"}},
        "durability": {"whenShort": dice.pick(WHEN_SHORT), "acrossZones": dice.one_in(3)},
        "bootstrap": {"init": {"walSegmentSize": dice.pick(["1Mi", "4Mi", "4Mi", "16Mi"])}},
        // With the shortest interval, most rounds meet a checkpoint that is under way.
        "postgres": {"parameters": {"checkpoint_timeout": "30s"}},
    });
    if dice.one_in(2) {
        spec["proxy"] = json!({"mode": dice.pick(["session", "transaction"]), "gracePeriod": "10s"});
    }
    if dice.one_in(2) {
        let pool = dice.pick(possible_pools(has_partner));
        spec["pools"] = json!([pool]);
    }
    if dice.one_in(2) {
        let raised = json!({"min_wal_size": "256MB", "max_wal_size": "512MB"});
        merge(&mut spec["postgres"]["parameters"], &raised);
    }
    if dice.one_in(3) {
        spec["logicalReplication"] = json!({"enabled": true});
    }
    let repositories: &[&str] = if dice.one_in(3) || has_partner { &["main", "second"] } else { &["main"] };
    let store = |name: &&str| ObjectStore { repository: (*name).to_owned(), ..ObjectStore::default() };
    let manifest = json!({
        "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
        "metadata": {"name": CLUSTER}, "spec": spec,
    });
    let mut expected = Expected {
        sites: vec![ExpectedSite { namespace: String::new(), manifest }],
        stores: repositories.iter().map(store).collect(),
        databases: (0..dice.below(3)).map(|number| format!("shop{number}")).collect(),
        ..Expected::default()
    };
    if has_partner {
        add_partner(&mut expected);
    }
    for site in &mut expected.sites {
        let when_short = site.manifest["spec"]["durability"]["whenShort"].take();
        let when_short = when_short.as_str().or(site.must_state_when_short().then_some("block"));
        merge(&mut site.manifest["spec"], &json!({"durability": {"whenShort": when_short}}));
    }
    expected
}

/// A delayed standby rests at a standby site, so a pair of sites has none.
pub(crate) fn possible_pools(has_partner: bool) -> Vec<Value> {
    let mut pools =
        vec![json!({"name": "reporting", "role": "reporting"}), json!({"name": "spare", "role": "spare"})];
    if !has_partner {
        pools.push(json!({"name": "delayed", "role": "delayed", "delay": "1m"}));
    }
    pools
}

/// Makes the drawn cluster the site `east`, and gives it the standby site `west` with two members.
fn add_partner(expected: &mut Expected) {
    let east = &mut expected.sites[0];
    let site = json!({"name": "east", "partner": "west", "group": "first", "createsData": true});
    // Slots do not move to another site, so nothing subscribes.
    merge(&mut east.manifest["spec"], &json!({"site": site, "logicalReplication": null}));
    if east.members() + 2 > MOST_MEMBERS {
        east.manifest["spec"]["instances"] = json!(2);
    }
    let mut west = east.clone();
    let site = json!({"name": "west", "partner": "east", "createsData": null});
    merge(&mut west.manifest["spec"], &json!({"site": site, "instances": 2, "pools": null}));
    expected.sites.push(west);
}

/// Copies the passwords into Secrets that the operator adopts, and applies the standby site. The judges wait for it.
async fn create_partner(life: &Life<'_>, partner: usize) -> Result<()> {
    for name in [names::app_secret(CLUSTER), names::superuser_secret(CLUSTER)] {
        let password = read_secret(life.world, &life.cluster().namespace, &name, "password").await?;
        let namespace = life.cluster_at(partner).namespace;
        set_secret(life.world, &namespace, &name, &json!({"password": password})).await?;
    }
    apply_site(life, partner).await
}

/// Starts the stores and the sites, and waits until the members of the active one are ready.
pub(crate) async fn create(life: &Life<'_>) -> Result<()> {
    let world = life.world;
    let mut expected = life.expected();
    set_zones(world, true).await?;
    for server in &mut expected.stores {
        server.namespace = world.namespace("life-store").await?;
        server.ca_certificate = store::start_on(world, &server.namespace, Some(&life.spared_node)).await?;
    }
    let repositories: Vec<Value> = expected.stores.iter().map(repository).collect();
    for site in &mut expected.sites {
        site.namespace = world.namespace("life").await?;
        site.manifest["spec"]["backup"]["repositories"] = json!(repositories);
        life.say(format!("in {}: {}", site.namespace, site.manifest["spec"]));
    }
    let electable = usize::try_from(expected.site().electable())?;
    life.expect(|state| *state = expected);
    apply_site(life, 0).await?;
    let is_whole = async || Ok(life.snapshot().await?.deficiency(electable).map_or(Ok(()), Err));
    life.until("the new cluster is whole", is_whole).await?;
    match life.expected().partner() {
        Some(partner) => create_partner(life, partner).await,
        None => Ok(()),
    }
}

/// The retention is so short that a few backups expire the first one.
pub(crate) fn repository(server: &ObjectStore) -> Value {
    let mut repository = store::s3();
    let change = json!({"name": server.repository, "retention": {"full": 2}, "s3": {
        "endpoint": format!("s3.{}.svc:7070", server.namespace),
        "credentialsSecret": server.repository, "caSecret": server.repository,
    }});
    merge(&mut repository, &change);
    repository
}

/// Writes the Secrets that a cluster in this namespace needs to use the repositories.
pub(crate) async fn write_secrets(life: &Life<'_>, namespace: &str) -> Result<()> {
    set_secret(life.world, namespace, store::KEY, &json!({"passphrase": "also-only-for-tests"})).await?;
    for server in life.expected().stores {
        let mut credentials: Value = store::CREDENTIALS.into_iter().collect();
        credentials["ca.crt"] = server.ca_certificate.into();
        set_secret(life.world, namespace, &server.repository, &credentials).await?;
    }
    Ok(())
}

/// Applies all that a user keeps in Git for a site: Secrets, the cluster, roles and databases.
pub(crate) async fn apply_site(life: &Life<'_>, site: usize) -> Result<()> {
    let expected = life.expected();
    let ExpectedSite { namespace, manifest } = &expected.sites[site];
    write_secrets(life, namespace).await?;
    Cluster::apply(life.world, namespace, manifest.clone()).await?;
    let parameters = PatchParams::apply("matriarch-e2e").force();
    for name in &expected.databases {
        let mut object = json!({
            "apiVersion": manifest["apiVersion"], "kind": "PostgresRole",
            "metadata": {"name": name}, "spec": {"cluster": {"name": CLUSTER}},
        });
        // A takeover would change a password that each site has generated for itself.
        if expected.has_partner() {
            let secret = format!("{name}-password");
            set_secret(life.world, namespace, &secret, &json!({"password": "only-for-tests"})).await?;
            object["spec"]["passwordSecret"] = json!({"name": secret});
        }
        life.world.api::<PostgresRole>(namespace).patch(name, &parameters, &Patch::Apply(&object)).await?;
        merge(
            &mut object,
            &json!({"kind": "PostgresDatabase", "spec": {"owner": name, "passwordSecret": null}}),
        );
        let databases = life.world.api::<PostgresDatabase>(namespace);
        databases.patch(name, &parameters, &Patch::Apply(&object)).await?;
    }
    super::rights::apply_rights(life, site).await
}

/// Makes each node a zone, or takes the zones away again.
pub(crate) async fn set_zones(world: &E2eWorld, has_zones: bool) -> Result<()> {
    let nodes = Api::<Node>::all(world.client.clone());
    for node in world.nodes().await? {
        let labels = json!({"topology.kubernetes.io/zone": has_zones.then(|| format!("zone-{node}"))});
        let labelled = merge_patch(&nodes, &node, &json!({"metadata": {"labels": labels}})).await;
        labelled.with_context(|| format!("set the zone of {node}"))?;
    }
    Ok(())
}
