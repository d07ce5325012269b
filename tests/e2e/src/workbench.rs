//! A pod with PostgreSQL's client programs, which run in the background while a scenario goes on.

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::PostParams;
use serde_json::json;

use crate::cluster::{Cluster, HANG_LIMIT};
use crate::faults::exec;
use crate::steps::restricted_pod_spec;
use crate::wait;
use crate::world::E2eWorld;

/// The last line of a job's output.
const ENDED: &str = "ended with status";

pub(crate) struct Workbench<'a> {
    world: &'a E2eWorld,
    cluster: &'a Cluster,
    pod: String,
}

/// A shell script that runs in the background. It finds a file name of its own in `$JOB`.
pub(crate) struct Job<'a> {
    bench: &'a Workbench<'a>,
    file: String,
}

/// A psql that waits for statements.
pub(crate) struct Session<'a>(Job<'a>);

pub(crate) struct Pgbench<'a> {
    job: Job<'a>,
    label: String,
}

impl<'a> Workbench<'a> {
    pub(crate) async fn start(world: &'a E2eWorld, cluster: &'a Cluster, node: Option<&str>) -> Result<Self> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {},
            "spec": restricted_pod_spec(&json!({
                "nodeName": node,
                "containers": [{
                    "name": names::CONTAINER,
                    "image": cluster.snapshot(world).await?.leader_pod()?.image,
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sleep", "3600"],
                    "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                }],
            })),
        }))?;
        Self::start_as(world, cluster, pod).await
    }

    /// `pod` needs a container like that of [`Self::start`], and gets a name.
    pub(crate) async fn start_as(world: &'a E2eWorld, cluster: &'a Cluster, mut pod: Pod) -> Result<Self> {
        let name = format!("workbench-{}", world.next_number());
        pod.metadata.name = Some(name.clone());
        world
            .api(&cluster.namespace)
            .create(&PostParams::default(), &pod)
            .await
            .context("create the workbench")?;
        let bench = Self { world, cluster, pod: name };
        wait::until("the workbench runs", HANG_LIMIT, async || bench.run(&["true"]).await.map(Ok)).await?;
        Ok(bench)
    }

    /// Reads a key of the application's Secret, and waits until a login with it succeeds. A node needs a
    /// moment to route a new Service.
    pub(crate) async fn uri(&self, key: &str) -> Result<String> {
        let secrets = self.world.api::<Secret>(&self.cluster.namespace);
        let mut data = secrets.get(&names::app_secret(&self.cluster.name)).await?.data.unwrap_or_default();
        let uri = String::from_utf8(data.remove(key).with_context(|| format!("the Secret has no {key}"))?.0)?;
        let login = async || self.run(&["psql", "-XAtc", "SELECT 1", &uri]).await.map(Ok);
        wait::until(&format!("a login with {key}"), HANG_LIMIT, login).await?;
        Ok(uri)
    }

    pub(crate) async fn create_tables(&self, uri: &str) -> Result<()> {
        self.run(&["pgbench", "--initialize", "--quiet", uri]).await.map(drop)
    }

    /// Opens a session with two settings and a prepared statement that shows them.
    pub(crate) async fn open_session(&self, uri: &str) -> Result<Session<'_>> {
        let script = r#"tail -n +1 -f "$JOB.in" | { psql -XAtq -v ON_ERROR_STOP=1 "$1"; echo "psql: $?"; }"#;
        let session = Session(self.spawn(script, &[uri]).await?);
        let state = "SET work_mem = '17MB'; \n SET shop.tenant = 'seven'; \n \
            PREPARE state(int) AS SELECT $1, current_setting('work_mem'), current_setting('shop.tenant');";
        session.0.send(state).await?;
        session.check().await?;
        Ok(session)
    }

    /// Starts four clients, and waits until they work. They run until [`Pgbench::finish`]. `workload` is
    /// pgbench's option `--builtin` or `--file`.
    pub(crate) async fn start_pgbench(&self, uri: &str, workload: &str, mode: &str) -> Result<Pgbench<'_>> {
        let script = r#"pgbench --no-vacuum --client=4 --rate=100 --time=3000 --progress=1 \
            "$2" --protocol="$3" "$1" & echo $! > "$JOB.pid"; wait $!"#;
        let job = self.spawn(script, &[uri, workload, mode]).await?;
        job.wait_for("progress: ").await?;
        Ok(Pgbench { job, label: format!("pgbench {workload}, {mode}") })
    }

    pub(crate) async fn spawn(&self, script: &str, arguments: &[&str]) -> Result<Job<'_>> {
        let file = format!("/tmp/job-{}", self.world.next_number());
        let script = format!(
            r#"JOB={file}; : > "$JOB.in"; {{ {script}; echo "{ENDED} $?"; }} > "$JOB" 2>&1 < /dev/null &"#
        );
        self.run(&[&["sh", "-c", &script, "sh"], arguments].concat()).await?;
        Ok(Job { bench: self, file })
    }

    pub(crate) async fn delete(&self) -> Result<()> {
        self.world.delete_pod(&self.cluster.namespace, &self.pod, Some(0)).await
    }

    pub(crate) async fn run(&self, command: &[&str]) -> Result<String> {
        exec(self.world, &self.cluster.namespace, &self.pod, command).await
    }
}

impl Job<'_> {
    pub(crate) async fn output(&self) -> Result<String> {
        self.bench.run(&["cat", &self.file]).await
    }

    /// Appends a line to the file `$JOB.in`.
    pub(crate) async fn send(&self, line: &str) -> Result<()> {
        let append = r#"printf '%s\n' "$1" >> "$2.in""#;
        self.bench.run(&["sh", "-c", append, "sh", line, &self.file]).await.map(drop)
    }

    /// For a job that may take longer than [`Self::wait_until_ended`] waits.
    pub(crate) async fn final_output(&self) -> wait::Check<String> {
        let output = self.output().await?;
        Ok(if output.contains(ENDED) { Ok(output) } else { Err(output) })
    }

    pub(crate) async fn wait_until_ended(&self) -> Result<String> {
        self.wait_for(ENDED).await
    }

    /// Returns the output as soon as it contains `words`. Fails if the job ends without them.
    pub(crate) async fn wait_for(&self, words: &str) -> Result<String> {
        let output = wait::until(&format!("{words:?} in the output"), HANG_LIMIT, async || {
            let output = self.output().await?;
            let is_final = [words, ENDED, "psql: "].iter().any(|it| output.contains(it));
            Ok(if is_final { Ok(output) } else { Err(output) })
        })
        .await?;
        ensure!(output.contains(words), "{words:?} is missing in: {output}");
        Ok(output)
    }
}

impl Session<'_> {
    /// Fails if the session has ended, or has lost any of its state.
    pub(crate) async fn check(&self) -> Result<()> {
        let number = self.0.bench.world.next_number();
        self.0.send(&format!("EXECUTE state({number});")).await?;
        self.0.wait_for(&format!("{number}|17MB|seven")).await.map(drop)
    }

    /// Returns what the statements print. Fails if one of them does.
    pub(crate) async fn run(&self, statements: &str) -> Result<String> {
        let mark = format!("<{}>", self.0.bench.world.next_number());
        self.0.send(&format!("\\echo {mark}\n{statements}\n\\echo {mark}.")).await?;
        let output = self.0.wait_for(&format!("{mark}.")).await?;
        Ok(output.split(&mark).nth(1).unwrap_or_default().trim().to_owned())
    }

    pub(crate) async fn close(self) -> Result<()> {
        self.0.send("\\quit").await?;
        self.0.wait_for("psql: 0").await.map(drop)
    }
}

impl Pgbench<'_> {
    /// Returns the number of acknowledged transactions. Fails if a transaction failed or a client was aborted.
    pub(crate) async fn finish(self) -> Result<u64> {
        let Self { job, label } = self;
        // pgbench takes this signal for the end of its time, and lets running transactions finish. It cannot be
        // sent if pgbench has given up already, which the output then shows.
        job.bench.run(&["sh", "-c", r#"kill -ALRM "$(cat "$1.pid")" || true"#, "sh", &job.file]).await?;
        let output = job.wait_until_ended().await?;
        let report: Vec<&str> = output.lines().filter(|line| !line.starts_with("progress: ")).collect();
        let number = |name: &str| {
            report
                .iter()
                .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok())
        };
        let is_clean = number(ENDED) == Some(0) && number("number of failed transactions:") == Some(0);
        let processed =
            number("number of transactions actually processed:").filter(|count| is_clean && *count > 0);
        let processed = processed.with_context(|| format!("{label}: {}", report.join("\n")))?;
        job.bench.world.say(format!("{label}: {processed} transactions, none failed, no client aborted"));
        Ok(processed)
    }
}
