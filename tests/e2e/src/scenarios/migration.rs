//! Moves a database from PostgreSQL 15 into a PostgreSQL 17 cluster, and from there into a PostgreSQL 18
//! cluster, using the commands in `docs/reference/dumps.md`. Each move runs the commands twice.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::{PostgresRole, names};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{DeleteParams, LogParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::exec;
use crate::steps::restricted_pod_spec;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

/// The scenario runs this page's `sh` blocks in order. The blocks read the connection strings of the old and
/// the new server from the environment variables `OLD` and `NEW`.
const PAGE: &str = include_str!("../../../../docs/reference/dumps.md");
const SOURCE: &str = include_str!("../../../../crates/postgres/tests/servers/migration/source.sql");
/// Makes `postgres` an administrator without superuser rights, and names the superuser `provider`.
const MANAGED: &str = include_str!("../../../../crates/postgres/tests/servers/migration/managed.sql");
const CONFIG_MAP: &str = "migrate";
/// The PostgresRole that moves from one cluster to the other.
const ROLE: &str = "mover";
/// Timeout for two dumps of some megabytes and four restores.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(300);

const RUN_OLD_SERVER: &str =
    "initdb --username=postgres --locale=en_US.utf8 --auth=trust /data/old > /data/log
exec postgres -D /data/old -c listen_addresses=127.0.0.1 -c unix_socket_directories=/data";
const LOAD_SOURCE: &str = "until pg_isready --quiet --host=127.0.0.1; do sleep 0.2; done
PGOPTIONS='-c client_min_messages=error' psql -Xqv ON_ERROR_STOP=1 -f /source/source.sql \"$OLD\" > /dev/null";
/// Compares the dumps of the old and the new server. Ignores:
/// - comments, which contain the server version;
/// - psql meta-commands, which contain a random key;
/// - the table name that PostgreSQL 15 writes before a column name in a view definition;
/// - the internal column option `pg_attver` of PostgreSQL 17.12, which `pg_dump` 18.6 does not hide.
const COMPARE_DUMPS: &str =
    "dump() { pg_dump --create --no-tablespaces \"$1 dbname=shop\" | grep -v -e '^--' -e '^\\\\'; }
content() { dump \"$1\" | sed -e 's/(articles[.]state/(state/' -e '/pg_attver/d'; }
content \"$OLD\" > old.sql
content \"$NEW\" > new.sql
diff old.sql new.sql && echo \"$(wc -l < new.sql) lines are equal\"";

/// Fails if an object is not restored, `pg_restore` warns, or a documented command does not work. Also fails
/// if a PostgresRole loses its password when it moves to the new cluster.
pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("migration").await?;
    let old = Cluster::minimal(world, &namespace, &cluster_changes("old", 17, 2)).await?;
    let new = Cluster::minimal(world, &namespace, &cluster_changes("pg", 18, 1)).await?;
    let source =
        json!({"metadata": {"name": CONFIG_MAP}, "data": {"source.sql": format!("{SOURCE}{MANAGED}")}});
    let source: ConfigMap = serde_json::from_value(source)?;
    world.api(&namespace).create(&PostParams::default(), &source).await.context("create the source")?;
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    manual.run(&namespace, "patch postgrescluster old").await?;
    new.patch(world, &json!({"spec": {"postgres": {"superuserLogin": "network"}}})).await?;
    old.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    expect_equal(world, &run(world, &namespace, pod_from_15(&old)).await?)?;

    let password = create_role(world, &old).await?;
    new.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let variables = environment(&manual.yaml("name: old-superuser")?, &new);
    let twice = format!("{steps}\n{steps}", steps = commands("$OLD"));
    let warnings = run(world, &namespace, client_pod("to-18", 17, &twice, &variables)).await?;
    ensure!(warnings.is_empty(), "the move to 18 has warnings: {warnings}");
    // Only the newer `pg_dump` reads both servers.
    expect_equal(
        world,
        &run(world, &namespace, client_pod("compare", 18, COMPARE_DUMPS, &variables)).await?,
    )?;
    let roles = world.api::<PostgresRole>(&namespace);
    roles.delete(ROLE, &DeleteParams::default()).await.context("delete the PostgresRole")?;
    wait::until("the PostgresRole is gone", HEAL_TIMEOUT, async || {
        let left = roles.get_opt(ROLE).await?;
        wait::when(left.is_none(), || format!("{left:?}"))
    })
    .await?;
    ensure!(create_role(world, &new).await? == password, "the role's Secret has another password");
    world.remove_namespace(&namespace).await
}

/// Creates the PostgresRole, and waits until it is ready and its Secret logs in to `cluster`. Returns the
/// password.
async fn create_role(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    let role: PostgresRole = serde_json::from_value(json!({
        "metadata": {"name": ROLE},
        "spec": {"cluster": {"name": cluster.name}, "database": "shop", "memberOf": ["readers"]},
    }))?;
    let roles = world.api::<PostgresRole>(&cluster.namespace);
    roles.create(&PostParams::default(), &role).await.context("create the PostgresRole")?;
    wait::until(&format!("the role's Secret logs in to {}", cluster.name), HEAL_TIMEOUT, async || {
        let conditions = roles.get(ROLE).await?.status.unwrap_or_default().conditions;
        let is_ready = conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True");
        ensure!(is_ready, "{conditions:?}");
        let secret = world.api::<Secret>(&cluster.namespace).get(&names::login_secret(ROLE)).await?;
        let data = secret.data.unwrap_or_default();
        let text = |key| anyhow::Ok(str::from_utf8(&data.get(key).context(key)?.0)?);
        ensure!(text("host")? == cluster.write_host(), "the Secret names {}", text("host")?);
        let count = ["psql", "-XAtc", "SELECT count(*) FROM catalogue.articles", text("uri")?];
        let count = exec(world, &cluster.namespace, &names::pod(&cluster.name, 0), &count).await?;
        ensure!(count.trim() == "100", "the role sees {count} rows");
        Ok(Ok(text("password")?.to_owned()))
    })
    .await
}

/// Creates a pod whose container `client` runs the commands, and returns what they have printed.
async fn run(world: &E2eWorld, namespace: &str, pod: Value) -> Result<String> {
    let pods = world.api::<Pod>(namespace);
    let pod: Pod = serde_json::from_value(pod)?;
    let name = pod.metadata.name.as_deref().context("the pod has no name")?;
    pods.create(&PostParams::default(), &pod).await.context("create the pod between the servers")?;
    let code = wait::until("the database has moved", MIGRATION_TIMEOUT, async || {
        let status = pods.get(name).await?.status.unwrap_or_default();
        let clients = status.container_statuses.iter().flatten().filter(|it| it.name == "client");
        let mut codes = clients.filter_map(|it| Some(it.state.as_ref()?.terminated.as_ref()?.exit_code));
        Ok(codes.next().ok_or_else(|| format!("{status:?}")))
    })
    .await?;
    let parameters = LogParams { container: Some("client".to_owned()), ..LogParams::default() };
    let log = pods.logs(name, &parameters).await.context("read what the commands printed")?;
    ensure!(code == 0, "{name}: exit code {code}: {log}");
    Ok(log)
}

/// The only expected line comes from `COMPARE_DUMPS`. A warning from any command would add another line.
fn expect_equal(world: &E2eWorld, log: &str) -> Result<()> {
    ensure!(log.lines().count() == 1 && log.contains("lines are equal"), "{log}");
    world.say(log.trim());
    Ok(())
}

/// Returns the patch that gives the new cluster the database name and the locale of the old server.
fn cluster_changes(name: &str, major: u8, instances: usize) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "version": major,
        "instances": instances,
        "durability": {"whenShort": "block"},
        "bootstrap": {"init": {"database": "shop", "owner": "shop", "locale": "en_US.utf8"}},
    }})
}

/// The page's blocks that contain `words`. Their standard output is discarded, so that only their errors reach
/// the log.
fn commands(words: &str) -> String {
    let blocks = PAGE.split("\n```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("\n```")?.0));
    format!(
        "{{\n{}\n}} > /dev/null",
        blocks.filter(|block| block.contains(words)).collect::<Vec<_>>().join("\n")
    )
}

/// The variables of the page's pod. `old` are those that lead to the old server.
fn environment(old: &Value, new: &Cluster) -> Value {
    let secret = names::superuser_secret(&new.name);
    let mut variables = old.as_array().cloned().unwrap_or_default();
    variables.extend([
        json!({"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": secret, "key": "password"}}}),
        json!({"name": "NEW", "value":
            format!("host={} user=postgres password='$(PASSWORD)' sslmode=require", new.write_service)}),
        json!({"name": "DB", "value": "shop"}),
        json!({"name": "OWNER", "value": "shop"}),
    ]);
    variables.into()
}

/// Runs the old server beside the client, which copies it first without a superuser, and then with one.
fn pod_from_15(cluster: &Cluster) -> Value {
    let commands = commands("");
    let script = format!(
        "{LOAD_SOURCE}\n{commands}\n{COMPARE_DUMPS} > /dev/null\n\
         OLD='host=127.0.0.1 user=provider'\n{commands}\n{COMPARE_DUMPS}"
    );
    let client = environment(&json!([{"name": "OLD", "value": "host=127.0.0.1 user=postgres"}]), cluster);
    let mounted = json!([
        {"name": "data", "mountPath": "/data"},
        {"name": "source", "mountPath": "/source"},
    ]);
    json!({
        "metadata": {"name": "from-15"},
        "spec": restricted_pod_spec(&json!({
            "restartPolicy": "Never",
            "containers": [
                container("old", 15, RUN_OLD_SERVER, &json!([]), &mounted),
                container("client", 17, &script, &client, &mounted),
            ],
            "volumes": [
                {"name": "data", "emptyDir": {}},
                {"name": "source", "configMap": {"name": CONFIG_MAP}},
            ],
        }))
    })
}

fn client_pod(name: &str, major: u8, script: &str, environment: &Value) -> Value {
    let client = container("client", major, script, environment, &json!([]));
    json!({
        "metadata": {"name": name},
        "spec": restricted_pod_spec(&json!({"restartPolicy": "Never", "containers": [client]})),
    })
}

fn container(name: &str, major: u8, script: &str, environment: &Value, mounted: &Value) -> Value {
    json!({
        "name": name,
        "image": format!("rig.test/pg:{major}"),
        "imagePullPolicy": "IfNotPresent",
        // Kubernetes turns `$$` in a command into `$`.
        "command": ["sh", "-euc", script.replace('$', "$$")],
        "workingDir": "/tmp",
        "env": environment,
        "volumeMounts": mounted,
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    })
}
