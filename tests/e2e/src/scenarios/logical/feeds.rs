//! Sets up three consumers by the blocks of the manual, and compares their rows with those of their sources.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use api::PostgresRole;
use k8s_openapi::api::core::v1::Secret;

use super::debezium::Debezium;
use crate::cluster::{Cluster, HANG_LIMIT, HEAL_TIMEOUT};
use crate::scenarios::databases::create_and_wait;
use crate::steps::sql;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

/// The keys are random, so that no later row takes the place of one that a failover took back.
const CREATE_TABLES: &str =
    "SET ROLE app; CREATE TABLE orders (id uuid PRIMARY KEY DEFAULT gen_random_uuid());
    CREATE TABLE invoices (LIKE orders INCLUDING ALL)";

/// `cluster` publishes `orders` to Debezium and to `partner`, and subscribes to the partner's `invoices`.
pub(super) struct Feeds<'a> {
    world: &'a E2eWorld,
    cluster: &'a Cluster,
    partner: &'a Cluster,
    pub(super) debezium: Debezium,
}

impl<'a> Feeds<'a> {
    pub(super) async fn start(
        world: &'a E2eWorld,
        manual: &mut ManualWalkthrough,
        cluster: &'a Cluster,
        partner: &'a Cluster,
        node: &str,
    ) -> Result<Self> {
        let role: PostgresRole = serde_json::from_value(manual.yaml("PostgresRole")?)?;
        for each in [cluster, partner] {
            create_and_wait(world, &world.api(&each.namespace), &role, |role| role.status.as_ref()).await?;
            sql(world, each, CREATE_TABLES).await?;
        }
        let publish = format!(
            "SET ROLE app; INSERT INTO orders DEFAULT VALUES; {}",
            manual.take_block("CREATE PUBLICATION")?
        );
        let subscribe = manual.take_block("CREATE SUBSCRIPTION")?;
        for (table, source, target) in [("orders", cluster, partner), ("invoices", partner, cluster)] {
            sql(world, source, &publish.replace("orders", table)).await?;
            sql(world, target, &fill_in_secret(world, source, &subscribe.replace("orders", table)).await?)
                .await?;
        }
        let properties = fill_in_secret(world, cluster, manual.take_block("connector.class")?).await?;
        Ok(Self {
            world,
            cluster,
            partner,
            debezium: Debezium::start(world, cluster, node, &properties).await?,
        })
    }

    pub(super) async fn wait_for_first_copies(&self) -> Result<()> {
        let has_snapshot =
            async || wait::when(!self.debezium.printed("r")?.is_empty(), || "no row".to_owned());
        wait::until("Debezium's snapshot", HANG_LIMIT, has_snapshot).await?;
        let query = "SELECT subsynccommit, srsubstate FROM pg_subscription, pg_subscription_rel";
        for subscriber in [self.cluster, self.partner] {
            wait::until("a ready subscription that waits for standbys", HANG_LIMIT, async || {
                let state = sql(self.world, subscriber, query).await?;
                wait::when(state == "on|r", || state.clone())
            })
            .await?;
        }
        Ok(())
    }

    /// Writes a row to each source, and waits until all consumers have it.
    pub(super) async fn wait_until_current(&self) -> Result<()> {
        let mut waits = Vec::new();
        for (table, source, target) in self.subscriptions() {
            let id =
                sql(self.world, source, &format!("INSERT INTO {table} DEFAULT VALUES RETURNING id")).await?;
            if table == "orders" {
                let has_row =
                    async || wait::when(self.debezium.printed("c")?.contains(&id), || "missing".to_owned());
                waits
                    .push(("Debezium", wait::timed("a new row in Debezium", HEAL_TIMEOUT, has_row).await?.1));
            }
            let query = format!("SELECT id FROM {table} WHERE id = '{id}'");
            let has_row =
                async || wait::when(sql(self.world, target, &query).await? == id, || "missing".to_owned());
            waits
                .push((table, wait::timed(&format!("a new row in {table}"), HEAL_TIMEOUT, has_row).await?.1));
        }
        self.world.say(format!("waited in turn for {waits:.1?}"));
        Ok(())
    }

    /// Nobody else may write any more.
    pub(super) async fn compare(&self) -> Result<()> {
        self.wait_until_current().await?;
        let copied = self.debezium.printed("r")?;
        ensure!(copied.len() == 1, "Debezium has made another snapshot, which would hide skipped rows");
        self.world.say(format!("restarts of Debezium: {:?}", self.debezium.printed("failed")?));
        let delivered = [copied, self.debezium.printed("c")?].concat();
        self.ensure_same("Debezium", &self.rows(self.cluster, "orders").await?, &delivered)?;
        for (table, source, target) in self.subscriptions() {
            self.ensure_same(table, &self.rows(source, table).await?, &self.rows(target, table).await?)?;
        }
        Ok(())
    }

    fn subscriptions(&self) -> [(&'static str, &Cluster, &Cluster); 2] {
        [("orders", self.cluster, self.partner), ("invoices", self.partner, self.cluster)]
    }

    async fn rows(&self, cluster: &Cluster, table: &str) -> Result<Vec<String>> {
        Ok(sql(self.world, cluster, &format!("TABLE {table}")).await?.lines().map(str::to_owned).collect())
    }

    fn ensure_same(&self, consumer: &str, source: &[String], delivered: &[String]) -> Result<()> {
        let [wanted, found] = [source, delivered].map(|rows| rows.iter().collect::<BTreeSet<_>>());
        ensure!(wanted.len() > 500, "{consumer}: the load has written only {} rows", wanted.len());
        ensure!(
            wanted == found,
            "{consumer} lacks {:?}, and its source {:?}",
            &wanted - &found,
            &found - &wanted
        );
        self.world.say(format!(
            "{consumer}: all {} rows, and {} repetitions",
            found.len(),
            delivered.len() - found.len()
        ));
        Ok(())
    }
}

/// Replaces each `<key>` by that key of the role's Secret.
pub(super) async fn fill_in_secret(world: &E2eWorld, cluster: &Cluster, block: &str) -> Result<String> {
    let data = world.api::<Secret>(&cluster.namespace).get("feed-login").await?.data.unwrap_or_default();
    let host = str::from_utf8(&data.get("host").context("the Secret has no host")?.0)?;
    ensure!(host == cluster.write_host(), "the Secret leads consumers to {host}");
    data.iter().try_fold(block.to_owned(), |text, (key, value)| {
        Ok(text.replace(&format!("<{key}>"), str::from_utf8(&value.0)?))
    })
}
