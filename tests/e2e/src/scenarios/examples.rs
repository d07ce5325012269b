//! Runs the README's first steps and the `CronJob` for dumps, with the rig's image in place of the official one.

pub(crate) mod applications;
pub(crate) mod extension_images;
mod installation;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::steps::sql;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const README: &str = include_str!("../../../../README.md");
const QUICK_START: &str = include_str!("../../../../examples/proxy/quick-start.yaml");
const CRON_JOB: &str = include_str!("../../../../examples/dumps/cronjob.yaml");

/// Runs the example's Job with the patch `$CHANGE`, and prints its log.
const RUN_JOB: &str = r#"```sh
kubectl apply -f cronjob.yaml > /dev/null
kubectl create job "$JOB" --from=cronjob/pg-dump --dry-run=client -o json |
  kubectl patch --local -f - -o json -p "$CHANGE" | kubectl create -f - > /dev/null
kubectl wait "job/$JOB" --for="condition=$OUTCOME" --timeout=3m > /dev/null
kubectl logs "job/$JOB"
```"#;

fn for_rig(manifest: &str) -> String {
    manifest.replace("docker.io/library/postgres:", "rig.test/pg:")
}

/// Fails if psql cannot log in right after the README's waits, or if its session ends with the primary.
pub(crate) async fn follow_readme(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("quick-start").await?;
    let mut readme = ManualWalkthrough::new(world, &[README]).await?;
    readme.write("quick-start.yaml", &for_rig(QUICK_START))?;
    // The rig has the image and the operator already. The reader deletes the primary once psql has answered.
    let reader = r#"docker() { :; }; helm() { :; }
        mkdir -p examples/proxy; mv quick-start.yaml examples/proxy
        exec < <(
            echo 'CREATE TABLE visits AS SELECT inet_server_addr() AS server;'; echo '\! touch /tmp/answered'
            for _ in $(seq 150); do kubectl exec client -- ls /tmp/answered &> /dev/null && break; sleep 2; done
            kubectl delete pod -l matriarch.dev/cluster=pg,role=master >&2
            echo "SELECT 'moved: ' || (server <> inet_server_addr()) FROM visits;"
        )"#;
    let printed = readme.run_after(reader, &namespace, "quick-start.yaml").await?;
    ensure!(printed.contains("moved: true"), "the session has not gone on with a new primary: {printed}");
    world.remove_namespace(&namespace).await
}

/// Fails if a failed dump leaves a file or removes one, if old dumps stay, or if `pg_restore` misses a row.
pub(crate) async fn dump_by_cron_job(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("dumps").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"instances": 1}})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let run_job = async |name: &str, outcome: &str, script: Option<&str>| {
        let mut container = json!({"name": "dump", "env": [{"name": "KEEP", "value": "1"}]});
        if let Some(script) = script {
            container["command"] = json!(["bash", "-ec", script]);
        }
        let change = json!({"spec": {"backoffLimit": 0, "template": {"spec": {"containers": [container]}}}});
        let mut shell = ManualWalkthrough::new(world, &[RUN_JOB]).await?;
        shell.write("cronjob.yaml", &for_rig(CRON_JOB))?;
        for (variable, value) in [("JOB", name), ("OUTCOME", outcome), ("CHANGE", &change.to_string())] {
            shell.set(variable, value);
        }
        shell.run(&namespace, "create job").await
    };
    run_job("empty", "Complete", None).await?;
    sql(
        world,
        &cluster,
        "CREATE TABLE t AS SELECT generate_series(1, 1000) AS n; ALTER TABLE t OWNER TO app",
    )
    .await?;
    run_job("whole", "Complete", None).await?;
    sql(world, &cluster, "DROP TABLE t; CREATE TABLE unreadable ()").await?;
    let refusal = run_job("refused", "Failed", None).await?;
    ensure!(refusal.contains("permission denied"), "the dump has failed for another reason: {refusal}");

    let files =
        run_job("restore", "Complete", Some("ls; pg_restore --exit-on-error --dbname=app *.dump")).await?;
    ensure!(files.lines().count() == 1, "the volume has more than the last whole dump: {files}");
    let sum = sql(world, &cluster, "SELECT sum(n) FROM t").await?;
    ensure!(sum == "500500", "the restored rows add up to {sum}");
    world.remove_namespace(&namespace).await
}
