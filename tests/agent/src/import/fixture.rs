//! A source server, and a cluster of two stopped members that can import from it.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::names::{self, ports};
use libtest_mimic::Trial;
use serde_json::{Value, json};

use super::comparison::{self, Expected};
use super::endpoint::Endpoint;
use super::source::{PLAIN_SOURCE, SOURCE_HOST, SOURCE_PASSWORD, SOURCE_PORT, SourceOptions, SourceServer};
use crate::member::LocalMember;
use crate::objects::{self, CLUSTER};
use crate::suite::{NETWORK, trial, unless_hanging};
use crate::test_cluster::{TestCluster, until};

pub(super) const PASSWORD_SECRET: &str = "old-pg";
pub(super) const TLS_SECRET: &str = "old-tls";
/// The password in the application's Secret.
const NEW_PASSWORD: &str = "secret";

pub(super) const SHOP_AND_OWNER: &str =
    "CREATE ROLE shop LOGIN PASSWORD :'password'; CREATE DATABASE shop OWNER shop";

pub(super) struct ImportingCluster {
    pub(super) cluster: TestCluster,
    pub(super) source: SourceServer,
}

pub(super) fn on_import(
    name: &str,
    test: impl AsyncFnOnce(&ImportingCluster) -> Result<()> + Send + 'static,
) -> Trial {
    on_import_from(name, PLAIN_SOURCE, test)
}

pub(super) fn on_import_from(
    name: &str,
    options: SourceOptions<'static>,
    test: impl AsyncFnOnce(&ImportingCluster) -> Result<()> + Send + 'static,
) -> Trial {
    trial(&format!("import::{name}"), async move |binaries| {
        let source = SourceServer::create(options).await?;
        let importing = ImportingCluster { cluster: TestCluster::new(NETWORK, binaries).await, source };
        importing.cluster.writer.stop();
        unless_hanging(Box::pin(test(&importing))).await.inspect_err(|_| {
            let log = importing.source.log();
            let lines: Vec<&str> = log.lines().collect();
            println!("the end of the source's log:\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
            importing.cluster.print_logs();
        })
    })
}

impl ImportingCluster {
    /// Fills the database `shop`, and asks for its import as its owner `shop`, who is no superuser.
    pub(super) async fn prepare_shop(&self) -> Result<()> {
        self.source.admin().sql("postgres", SHOP_AND_OWNER).await?;
        fill_shop(&self.source.admin(), "shop", "shop").await?;
        request_import(&self.cluster, &self.source, "shop", "shop");
        trust(&self.cluster, "shop");
        Ok(())
    }

    pub(super) async fn import(&self) -> Result<()> {
        self.cluster.member("pg-0").start();
        self.wait_for_import().await
    }

    pub(super) async fn wait_for_import(&self) -> Result<()> {
        wait_for_leader(&self.cluster).await
    }

    pub(super) async fn wait_for_problem(&self, part: &str) -> Result<String> {
        let found = std::cell::RefCell::new(String::new());
        until(part, || {
            let all = problems(&self.cluster);
            found.replace(all.iter().find(|it| it.contains(part)).ok_or(format!("{all:?}"))?.clone());
            Ok(())
        })
        .await?;
        Ok(found.take())
    }

    pub(super) fn target(&self) -> Result<Endpoint> {
        leader(&self.cluster).map(Endpoint::superuser_of)
    }

    pub(super) async fn compare(&self, expected: &Expected<'_>) -> Result<()> {
        comparison::compare(&self.source.admin(), &self.target()?, expected).await
    }
}

/// Creates the application's objects as `owner`, and the roles `readers` and `reporter`.
pub(super) async fn fill_shop(admin: &Endpoint, database: &str, owner: &str) -> Result<()> {
    admin.sql(database, &format!("\\set owner {owner}\n{}", include_str!("sql/shop.sql"))).await.map(drop)
}

/// [`fill_shop`] creates a function that a restore may call.
pub(super) fn trust(cluster: &TestCluster, owner: &str) {
    cluster.change_settings(&json!({"import": {"trustRoles": [owner]}}));
}

/// Asks for the import of `database` as `user`, for the owner `shop`.
pub(super) fn request_import(cluster: &TestCluster, source: &SourceServer, user: &str, database: &str) {
    objects::put_secret(&cluster.api, PASSWORD_SECRET, &[("password", SOURCE_PASSWORD)]);
    objects::put_secret(&cluster.api, TLS_SECRET, &[("ca.crt", source.authority.certificate_pem())]);
    let import = json!({"host": SOURCE_HOST, "port": SOURCE_PORT, "user": user, "tlsSecret": TLS_SECRET,
        "passwordSecret": {"name": PASSWORD_SECRET, "key": "password"}});
    apply_bootstrap(cluster, &json!({"init": {"database": database, "owner": "shop"}, "import": import}));
}

/// Does what the operator does with `spec.bootstrap`.
pub(super) fn apply_bootstrap(cluster: &TestCluster, bootstrap: &Value) {
    cluster.change_settings(bootstrap);
    cluster.change_settings(&json!({"postgres": {"hba": [PLAIN_SOURCE.hba]}}));
    let init = cluster.settings().init;
    let secret = [("user", init.owner.as_str()), ("password", NEW_PASSWORD), ("dbname", &init.database)];
    objects::put_secret(&cluster.api, &names::app_secret(CLUSTER), &secret);
}

/// Fails as soon as a member reports a problem. The caller limits the time.
pub(super) async fn wait_for_leader(cluster: &TestCluster) -> Result<()> {
    while !cluster.status()["master"].is_string() || cluster.record().is_none_or(|it| it.fence_xid.is_none())
    {
        if let Some(problem) = problems(cluster).first() {
            bail!("the import fails: {problem}");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

fn problems(cluster: &TestCluster) -> Vec<String> {
    let status = cluster.status();
    let members = status["members"].as_array().into_iter().flatten();
    members.filter_map(|it| it["problem"].as_str().map(str::to_owned)).collect()
}

fn leader(cluster: &TestCluster) -> Result<&LocalMember> {
    let leader = cluster.record().and_then(|it| it.leader).context("there is no leader")?;
    Ok(cluster.member(&leader.name.0))
}

/// Logs in over the network with the application's Secret, and changes what [`fill_shop`] has made.
pub(super) async fn run_next_migration(cluster: &TestCluster) -> Result<()> {
    let (init, address) = (cluster.settings().init, leader(cluster)?.address);
    let with = |password| Endpoint::new(address, ports::POSTGRES, &init.owner, password);
    let printed = with(NEW_PASSWORD).sql(&init.database, include_str!("sql/next_migration.sql")).await?;
    ensure!(printed == "201\n1001\nt|t|off|5MB", "the migration prints {printed:?}");
    ensure!(with(SOURCE_PASSWORD).sql(&init.database, "").await.is_err(), "the old password still works");
    Ok(())
}
