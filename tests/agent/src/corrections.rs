//! As long as there is no data, every mistake in the settings is reported with the message of PostgreSQL, and an edit
//! is enough to correct it.
//!
//! Each case is a cluster whose settings are wrong from the start. Fails if an error appears only in the log, if the
//! epoch grows with every attempt, if a directory keeps the first settings, or if a member cannot be cloned after its
//! own attempt.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::names;
use api::settings::MemberSettings;
use ha::{Epoch, Phase};
use postgres::Session;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::objects::{CLUSTER, NAMESPACE};
use crate::test_cluster::TestCluster;

/// Timeout of every wait.
const BOUND: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(100);
/// The first network of these clusters on the loopback.
const NETWORKS: u8 = 200;
/// How many clusters run at once. Each has two servers that start again and again.
const AT_ONCE: usize = 4;

/// The ConfigMap with the init SQL, for the cases that use it.
const FILES: &str = "files";

struct Case {
    name: &'static str,
    /// The contents of [`FILES`] before and after the correction. `None` writes no ConfigMap.
    files: [Option<Value>; 2],
    /// The mistake in the settings, as a merge patch.
    wrong: Value,
    /// The field in the status of the first member that reports it.
    field: &'static str,
    /// Part of the expected message; empty if the mistake needs no correction.
    told: &'static str,
    right: Value,
    /// A query on the application's database, and its expected result after the correction.
    shows: (&'static str, &'static str),
}

fn cases() -> Vec<Case> {
    let parameter = |value: &str| json!({"postgres": {"parameters": {"shared_buffers": value}}});
    let hba = |line: &str| json!({"postgres": {"hba": [line]}});
    let sql = |keys: &[&str]| {
        let files: Vec<Value> =
            keys.iter().map(|key| json!({"configMap": {"name": FILES, "key": key}})).collect();
        json!({"init": {"sql": files}})
    };
    vec![
        Case {
            name: "a locale that the image lacks",
            files: [None, None],
            wrong: json!({"init": {"locale": "en_US.UTF-8"}}),
            field: "problem",
            told: "invalid locale name \"en_US.UTF-8\"",
            right: json!({"init": {"locale": "C", "database": "postgres", "walSegmentSize": "1Mi"}}),
            shows: (
                "SELECT format('%s %s %s', datcollate, pg_get_userbyid(datdba), current_setting('wal_segment_size'))
                   FROM pg_database WHERE datname = current_database()",
                "C app 1MB",
            ),
        },
        Case {
            name: "a value that PostgreSQL refuses",
            files: [None, None],
            wrong: parameter("256Mi"),
            field: "parametersRefused",
            told: "invalid value for parameter \"shared_buffers\": \"256Mi\"",
            right: parameter("20MB"),
            shows: ("SELECT current_setting('shared_buffers')", "20MB"),
        },
        Case {
            name: "a library that the image lacks",
            files: [None, None],
            wrong: json!({"postgres": {"sharedPreloadLibraries": ["not_there"]}}),
            field: "parametersRefused",
            told: "could not access file \"not_there\"",
            right: json!({"postgres": {"sharedPreloadLibraries": ["pg_stat_statements"]}}),
            shows: ("SELECT current_setting('shared_preload_libraries')", "pg_stat_statements"),
        },
        Case {
            name: "a line of pg_hba.conf that PostgreSQL refuses",
            files: [None, None],
            wrong: hba("hostssl all all 10.0.0.0/99 scram-sha-256"),
            field: "parametersRefused",
            told: "invalid CIDR mask",
            right: hba("hostssl all all 10.0.0.0/8 scram-sha-256"),
            shows: ("SELECT count(*)::text FROM pg_hba_file_rules WHERE address = '10.0.0.0'", "1"),
        },
        Case {
            name: "an error in the SQL for a new cluster",
            files: [
                Some(json!({"a": "CREATE TABLE first (x int);", "b": "SELECT 1;\nCREATE TABLE t (x geometry);"})),
                Some(json!({"a": "CREATE TABLE first (x int);", "b": "SET ROLE app; CREATE SCHEMA made;"})),
            ],
            wrong: sql(&["a", "b"]),
            field: "problem",
            told: "correct the ConfigMap files, key b: line 2: type \"geometry\" does not exist",
            right: json!({}),
            shows: (
                "SELECT concat((SELECT count(*) FROM pg_class WHERE relname = 'first'), ' ',
                               (SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'made'))",
                "1 app",
            ),
        },
        Case {
            name: "SQL for a new cluster that is missing",
            files: [None, Some(json!({"a": "CREATE TABLE first (x int);"}))],
            wrong: sql(&["a"]),
            field: "problem",
            told: "there is no ConfigMap files",
            right: json!({}),
            shows: ("SELECT count(*)::text FROM pg_class WHERE relname = 'first'", "1"),
        },
        Case {
            name: "SQL for a new cluster that does not end on one member",
            files: [
                // Only the first member's address ends in `.1`. It must abandon its attempt and follow its peer.
                Some(json!({"a": "SELECT pg_sleep(3600) WHERE current_setting('listen_addresses') LIKE '%.1';"})),
                None,
            ],
            wrong: sql(&["a"]),
            field: "problem",
            told: "",
            right: json!({}),
            shows: ("SELECT (current_setting('listen_addresses') LIKE '%.1')::text", "false"),
        },
    ]
}

/// Runs all cases; returns how many succeeded and how many failed.
pub(crate) async fn all(binaries: &Path, major: u16) -> (usize, usize) {
    let mut running = tokio::task::JoinSet::new();
    let room = Arc::new(Semaphore::new(AT_ONCE));
    for (case, number) in cases().into_iter().zip(NETWORKS..) {
        let (binaries, room) = (binaries.to_owned(), Arc::clone(&room));
        running.spawn(async move {
            let _place = room.acquire_owned().await.unwrap();
            let (cluster, start) = (TestCluster::new(number, &binaries, major).await, Instant::now());
            let corrected = case.corrected(&cluster).await;
            let took = start.elapsed().as_secs_f64();
            match &corrected {
                Ok(()) => println!("{}: told and corrected, {took:.1} s", case.name),
                Err(error) => {
                    println!("{}: FAILED: {error:#}", case.name);
                    for member in &cluster.members {
                        println!("{} said last:\n{}", member.name, member.log(true));
                    }
                }
            }
            corrected.is_ok()
        });
    }
    let (mut passed, mut failed) = (0, 0);
    while let Some(went_well) = running.join_next().await {
        let count = if went_well.unwrap_or(false) { &mut passed } else { &mut failed };
        *count += 1;
    }
    (passed, failed)
}

impl Case {
    /// Waits until the status reports the mistake, and checks that there is no data.
    async fn is_told(&self, cluster: &TestCluster) -> anyhow::Result<()> {
        let told = || {
            let resource = cluster.api.get("postgresclusters", CLUSTER).unwrap_or_default();
            let members = resource["status"]["members"].as_array().cloned().unwrap_or_default();
            let told: Vec<String> =
                members.iter().filter_map(|it| it[self.field].as_str().map(str::to_owned)).collect();
            told.iter().any(|it| it.contains(self.told)).then_some(()).ok_or(format!("{members:?}"))
        };
        until("the user is told", told).await?;
        let record = cluster.record().unwrap();
        anyhow::ensure!(
            (record.phase, record.epoch) == (Phase::Uninitialised, Epoch(0)),
            "there is a record of what never was: {record:?}"
        );
        Ok(())
    }

    async fn corrected(&self, cluster: &TestCluster) -> anyhow::Result<()> {
        let [wrong_files, right_files] = &self.files;
        put_files(cluster, wrong_files.as_ref());
        change(cluster, &self.wrong);
        for member in &cluster.members {
            member.start();
        }
        if !self.told.is_empty() {
            self.is_told(cluster).await?;
        }
        put_files(cluster, right_files.as_ref());
        change(cluster, &self.right);
        let whole = || match cluster.record() {
            Some(record) if record.electorates.last().is_some_and(|it| it.members.len() == 1) => Ok(()),
            record => Err(format!("{record:?}")),
        };
        until("both members are there", whole).await?;
        let settings = settings(cluster);
        let leader = cluster.record().and_then(|record| record.leader).unwrap().name.0;
        let layout = &cluster.member(&leader).layout;
        let session = Session::open_database(layout, &settings.init.database, BOUND).await?;
        let (question, answer) = self.shows;
        let shown: String = session.value("look at what was corrected", question, &[]).await?;
        anyhow::ensure!(shown == answer, "{shown:?} instead of {answer:?}");
        Ok(())
    }
}

fn put_files(cluster: &TestCluster, files: Option<&Value>) {
    if let Some(files) = files {
        let metadata = json!({"name": FILES, "namespace": NAMESPACE});
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": files});
        cluster.api.put("configmaps", map);
    }
}

pub(crate) async fn until(what: &str, done: impl Fn() -> Result<(), String>) -> anyhow::Result<()> {
    let start = Instant::now();
    while let Err(why) = done() {
        anyhow::ensure!(start.elapsed() < BOUND, "{what}: not within {BOUND:?}: {why}");
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}

fn settings(cluster: &TestCluster) -> MemberSettings {
    let map = cluster.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
    MemberSettings::from_json(map["data"][names::SETTINGS_KEY].as_str().unwrap()).unwrap()
}

/// Changes the members' settings by a merge patch, as the operator does after an edit of the spec.
pub(crate) fn change(cluster: &TestCluster, patch: &Value) {
    let mut wanted = serde_json::to_value(settings(cluster)).unwrap();
    crate::api_server::merge(&mut wanted, patch);
    let mut map = cluster.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
    map["data"][names::SETTINGS_KEY] = wanted.to_string().into();
    cluster.api.put("configmaps", map);
}
