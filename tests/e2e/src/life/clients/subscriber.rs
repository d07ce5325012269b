//! A second cluster that subscribes to the clients' table while the manifest has `logicalReplication`.
//!
//! It follows `docs/logical-replication.md`, and also applies that page's remedies.

use std::cell::{Cell, OnceCell};

use anyhow::{Context, Result, ensure};
use api::health::{Kind, Reason};
use api::{PostgresRole, names};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::life::Life;
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql;
use crate::wait;
use crate::world::E2eWorld;

/// The name of the role, the publication, the subscription and the slot.
const FEED: &str = "feed";
const PUBLISH: &str = "SET ROLE app; DROP PUBLICATION IF EXISTS feed; CREATE PUBLICATION feed FOR TABLE t; \
    GRANT SELECT ON t TO feed";
/// The table has no key, so that a row that arrives twice shows.
const RESET_SUBSCRIBER: &str = "DO 'BEGIN IF EXISTS (SELECT FROM pg_subscription) THEN \
    ALTER SUBSCRIPTION feed DISABLE; ALTER SUBSCRIPTION feed SET (slot_name = NONE); DROP SUBSCRIPTION feed; \
    END IF; END'; DROP TABLE IF EXISTS t; CREATE TABLE t (writer text, n bigint, at timestamptz)";
const DROP_SLOT: &str =
    "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'feed'";
const COUNT_WORKING_SLOTS: &str = "SELECT count(*) FROM pg_replication_slots \
    WHERE slot_name = 'feed' AND slot_type = 'logical' AND wal_status <> 'lost'";

#[derive(Default)]
pub(crate) struct Subscriber {
    cluster: OnceCell<Cluster>,
    is_subscribed: Cell<bool>,
    pub(super) may_lose_slot: Cell<bool>,
    /// The publisher's PostgreSQL is too old to keep a slot through a change of primary.
    slot_ends_with_leader: Cell<bool>,
}

impl Subscriber {
    /// The cluster that must have all rows now.
    pub(crate) fn subscribed(&self) -> Option<&Cluster> {
        self.cluster.get().filter(|_| self.is_subscribed.get())
    }

    /// Whether the status asks the user to drop the slot. Fails for a loss that nothing excuses, and for a
    /// message that does not name the slot.
    pub(crate) fn must_drop_slot(&self, seen: &ClusterSnapshot) -> Result<bool> {
        let with_reason =
            |type_: Kind, reason: Reason| seen.condition(type_).filter(|it| it.reason == reason);
        let lost = with_reason(Kind::LogicalSlotsProtected, Reason::LogicalSlotLost);
        if let Some(lost) = lost {
            ensure!(self.is_loss_excused(), "nothing in this round may lose a slot: {}", lost.message);
        }
        if let Some(condition) = lost.or(with_reason(Kind::SpecValid, Reason::SlotsRemain)) {
            ensure!(condition.message.contains(FEED), "the slot is not named in: {}", condition.message);
            return Ok(true);
        }
        Ok(self.slot_ends_with_leader.get()
            && with_reason(Kind::UpgradeBlocked, Reason::LogicalReplication).is_some())
    }

    fn is_loss_excused(&self) -> bool {
        !self.is_subscribed.get() || self.may_lose_slot.get() || self.slot_ends_with_leader.get()
    }

    /// May be repeated. It fails for as long as the slot is still in use.
    pub(crate) async fn unsubscribe(&self, world: &E2eWorld, publisher: &Cluster) -> Result<()> {
        self.is_subscribed.set(false);
        if let Some(subscriber) = self.cluster.get() {
            sql(world, subscriber, RESET_SUBSCRIBER).await?;
        }
        sql(world, publisher, DROP_SLOT).await.map(drop)
    }

    /// Subscribes if the manifest of the settled publisher allows it, and after a slot was lost.
    pub(crate) async fn follow_manifest(&self, life: &Life<'_>, seen: &ClusterSnapshot) -> Result<()> {
        let world = life.world;
        let publisher = &life.cluster();
        if self.is_subscribed.get() && sql(world, publisher, COUNT_WORKING_SLOTS).await? != "1" {
            ensure!(self.is_loss_excused(), "the slot is gone, although nothing in this round may lose it");
            let dropped = async || self.unsubscribe(world, publisher).await.map(Ok);
            wait::until("the subscription is dropped", HEAL_TIMEOUT, dropped).await?;
        }
        self.may_lose_slot.set(false);
        if !seen.cluster.as_ref().is_some_and(|it| it.spec.logical_replication.enabled) {
            // `SlotsRemain` may come a moment after everything else has settled.
            if self.is_subscribed.get() {
                publisher
                    .wait_for_condition(world, Kind::SpecValid, |it| it.reason == Reason::SlotsRemain)
                    .await?;
            }
            return Ok(());
        }
        if !self.is_subscribed.get() {
            Box::pin(self.subscribe(life, publisher)).await?;
        }
        // The next round may rely on the standbys' copies.
        let seen =
            publisher.wait_while(world, "the slot is protected", HEAL_TIMEOUT, lack_of_protection).await?;
        self.slot_ends_with_leader.set(slot(&seen).is_some_and(|slot| slot.ends_with_leader));
        Ok(())
    }

    async fn subscribe(&self, life: &Life<'_>, publisher: &Cluster) -> Result<()> {
        let world = life.world;
        let role = json!({
            "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresRole", "metadata": {"name": FEED},
            "spec": {"cluster": {"name": publisher.name}, "database": "app", "replication": true},
        });
        let roles = world.api::<PostgresRole>(&publisher.namespace);
        roles.patch(FEED, &PatchParams::apply("matriarch-e2e"), &Patch::Apply(role)).await?;
        let subscriber = self.start_cluster(life).await?;
        wait::until("the subscription is created", HEAL_TIMEOUT, async || {
            let secret = world.api::<Secret>(&publisher.namespace).get(&names::login_secret(FEED)).await?;
            let uri = secret.data.unwrap_or_default().remove("libpq-uri").context("the Secret has no URI")?;
            let uri = String::from_utf8(uri.0)?;
            sql(world, publisher, PUBLISH).await?;
            self.unsubscribe(world, publisher).await?;
            let statement = format!("CREATE SUBSCRIPTION feed CONNECTION '{uri}' PUBLICATION feed");
            sql(world, subscriber, &statement).await.map(Ok)
        })
        .await?;
        self.is_subscribed.set(true);
        Ok(())
    }

    async fn start_cluster(&self, life: &Life<'_>) -> Result<&Cluster> {
        if let Some(cluster) = self.cluster.get() {
            return Ok(cluster);
        }
        let change = json!({"metadata": {"name": "subscriber"}, "spec": {
            "instances": 1, "logicalReplication": {"enabled": true},
            "scheduling": {"nodeSelector": {"kubernetes.io/hostname": life.spared_node}},
        }});
        let cluster = Cluster::minimal(life.world, &life.outside, &change).await?;
        cluster.wait_until_whole(life.world, 1, FORM_TIMEOUT).await?;
        Ok(self.cluster.get_or_init(|| cluster))
    }
}

fn slot(seen: &ClusterSnapshot) -> Option<&api::LogicalSlotStatus> {
    seen.status()?.leader.logical_slots.as_ref()?.iter().find(|slot| slot.name == FEED && slot.lost.is_none())
}

fn lack_of_protection(seen: &ClusterSnapshot) -> Option<String> {
    let condition = seen.condition(Kind::LogicalSlotsProtected);
    let is_protected = condition.is_some_and(|it| it.status == "True" || it.reason == Reason::VersionTooOld);
    (!is_protected || slot(seen).is_none()).then(|| format!("{:?}, {condition:?}", slot(seen)))
}
