//! Moves a database from PostgreSQL 15 into a PostgreSQL 17 cluster, using the commands in `docs/migrate.md`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{LogParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::steps::restricted_pod_spec;
use crate::wait;
use crate::world::E2eWorld;

/// The scenario runs this page's `sh` blocks in order. The blocks read the connection strings of the old and
/// the new server from the environment variables `OLD` and `NEW`.
const PAGE: &str = include_str!("../../../../docs/migrate.md");
const SOURCE: &str = include_str!("../../../../crates/postgres/tests/servers/migration/source.sql");
const POD: &str = "migrate";
/// Timeout for a dump of some megabytes and two restores.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(300);

/// Creates the locale that the old server uses, because the test images do not include it.
const CREATE_LOCALE: &str = "localedef --no-archive -f UTF-8 -i en_US /locales/en_US.utf8";
const RUN_OLD_SERVER: &str =
    "initdb --username=postgres --locale=en_US.utf8 --auth=trust /data/old > /data/log
exec postgres -D /data/old -c listen_addresses=127.0.0.1 -c unix_socket_directories=/data";
const LOAD_SOURCE: &str = "until pg_isready --quiet --host=127.0.0.1; do sleep 0.2; done
PGOPTIONS='-c client_min_messages=error' psql -Xqv ON_ERROR_STOP=1 -f /source/source.sql \"$OLD\" > /dev/null";
/// Compares the dumps of the old and the new server. Ignores:
/// - comments, which contain the server version;
/// - psql meta-commands, which contain a random key;
/// - the table name that PostgreSQL 15 writes before a column name in a view definition.
const COMPARE_DUMPS: &str =
    "dump() { pg_dump --create --no-tablespaces \"$1 dbname=shop\" | grep -v -e '^--' -e '^\\\\'; }
content() { dump \"$1\" | sed 's/(articles[.]state/(state/'; }
content \"$OLD\" > old.sql
content \"$NEW\" > new.sql
diff old.sql new.sql && echo \"$(wc -l < new.sql) lines are equal\"";

/// Fails if an object is not restored, `pg_restore` warns, or a documented command does not work.
pub(crate) async fn from_15(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("migration").await?;
    let cluster = Cluster::minimal(world, &namespace, &cluster_changes()).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;

    let source: ConfigMap =
        serde_json::from_value(json!({"metadata": {"name": POD}, "data": {"source.sql": SOURCE}}))?;
    world.api(&namespace).create(&PostParams::default(), &source).await.context("create the source")?;
    let pods = world.api::<Pod>(&namespace);
    let pod: Pod = serde_json::from_value(pod(&cluster))?;
    pods.create(&PostParams::default(), &pod).await.context("create the pod between the servers")?;
    let code = wait::until("the database has moved", MIGRATION_TIMEOUT, async || {
        let status = pods.get(POD).await?.status.unwrap_or_default();
        let clients = status.container_statuses.iter().flatten().filter(|it| it.name == "client");
        let mut codes = clients.filter_map(|it| Some(it.state.as_ref()?.terminated.as_ref()?.exit_code));
        Ok(codes.next().ok_or_else(|| format!("{status:?}")))
    })
    .await?;
    let parameters = LogParams { container: Some("client".to_owned()), ..LogParams::default() };
    let log = pods.logs(POD, &parameters).await.context("read what the commands printed")?;
    // The only expected line comes from `COMPARE_DUMPS`. A warning from any command would add another line.
    ensure!(
        code == 0 && log.lines().count() == 1 && log.contains("lines are equal"),
        "exit code {code}: {log}"
    );
    world.say(log.trim());
    world.remove_namespace(&namespace).await
}

/// Returns the patch that gives the new cluster the database name and the locale of the old server.
fn cluster_changes() -> Value {
    let mounted = json!([{"name": "locales", "mountPath": "/locales"}]);
    json!({"spec": {
        "instances": 2,
        "bootstrap": {"init": {"database": "shop", "owner": "shop", "locale": "en_US.utf8"}},
        "postgres": {"superuserLogin": "network"},
        "podTemplate": {"spec": {
            "initContainers": [container("locales", 17, CREATE_LOCALE, &json!([]), &mounted)],
            "containers": [{
                "name": names::CONTAINER,
                "env": [{"name": "LOCPATH", "value": "/locales"}],
                "volumeMounts": mounted,
            }],
            "volumes": [{"name": "locales", "emptyDir": {}}],
        }},
    }})
}

fn pod(cluster: &Cluster) -> Value {
    let page = PAGE.split("\n```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("\n```")?.0));
    let page: Vec<_> = page.collect();
    // Discard the standard output of the commands from `PAGE`, so that only their errors reach the log.
    let script = format!("{LOAD_SOURCE}\n{{\n{}\n}} > /dev/null\n{COMPARE_DUMPS}", page.join("\n"));
    let locale = json!([{"name": "LOCPATH", "value": "/locales"}]);
    let secret = names::superuser_secret(&cluster.name);
    let client = json!([
        {"name": "OLD", "value": "host=127.0.0.1 user=postgres"},
        {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": secret, "key": "password"}}},
        {"name": "NEW", "value":
            format!("host={} user=postgres password='$(PASSWORD)' sslmode=require", cluster.write_service)},
    ]);
    let mounted = json!([
        {"name": "locales", "mountPath": "/locales"},
        {"name": "data", "mountPath": "/data"},
        {"name": "source", "mountPath": "/source"},
    ]);
    json!({
        "metadata": {"name": POD},
        "spec": restricted_pod_spec(&json!({
            "restartPolicy": "Never",
            "initContainers": [container("locales", 15, CREATE_LOCALE, &json!([]), &mounted)],
            "containers": [
                container("old", 15, RUN_OLD_SERVER, &locale, &mounted),
                container("client", 17, &script, &client, &mounted),
            ],
            "volumes": [
                {"name": "locales", "emptyDir": {}},
                {"name": "data", "emptyDir": {}},
                {"name": "source", "configMap": {"name": POD}},
            ],
        }))
    })
}

fn container(name: &str, major: u8, script: &str, environment: &Value, mounted: &Value) -> Value {
    json!({
        "name": name,
        "image": format!("rig.test/pg:{major}"),
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-euc", script],
        "workingDir": "/tmp",
        "env": environment,
        "volumeMounts": mounted,
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    })
}
