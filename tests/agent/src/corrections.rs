//! Tests that a mistake in the settings of a new cluster is reported with PostgreSQL's own message. Also
//! tests that the user can correct the mistake by editing the settings, as long as the cluster has no data.
//!
//! Each case is a cluster whose settings are wrong from the start. The test fails if:
//! - an error appears only in the log;
//! - the epoch grows with every attempt to initialize the cluster;
//! - a data directory keeps the wrong settings;
//! - a member cannot become a standby after it has tried to initialize the cluster.

use ha::{Epoch, Phase};
use libtest_mimic::Trial;
use postgres::Session;
use serde_json::{Value, json};

use crate::objects;
use crate::suite::on_new_cluster;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

const FILES: &str = "files";

struct Case {
    name: &'static str,
    /// The data of the ConfigMap [`FILES`] before and after the correction. `None` writes no ConfigMap.
    files: [Option<Value>; 2],
    /// The mistake in the settings, as a merge patch.
    mistake: Value,
    /// The field of a member's status that reports the mistake.
    field: &'static str,
    /// The code beside that field.
    code: &'static str,
    /// Part of the expected error message. Empty if the cluster must recover without a correction.
    message: &'static str,
    /// The correction, as a merge patch.
    correction: Value,
    /// A query on the application's database, and its expected result after the correction.
    check: (&'static str, &'static str),
}

fn settings_cases() -> Vec<Case> {
    let parameter = |value: &str| json!({"postgres": {"parameters": {"shared_buffers": value}}});
    let hba = |line: &str| json!({"postgres": {"hba": [line]}});
    vec![
        Case {
            name: "a locale that the image lacks",
            files: [None, None],
            mistake: json!({"init": {"locale": "de_DE.UTF-8"}}),
            field: "problem",
            code: "OperationFails",
            message: "invalid locale name \"de_DE.UTF-8\"",
            correction: json!({"init": {"locale": "C", "database": "postgres", "walSegmentSize": "1Mi"}}),
            check: (
                "SELECT format('%s %s %s', datcollate, pg_get_userbyid(datdba), current_setting('wal_segment_size'))
                   FROM pg_database WHERE datname = current_database()",
                "C app 1MB",
            ),
        },
        Case {
            name: "a value that PostgreSQL refuses",
            files: [None, None],
            mistake: parameter("256Mi"),
            field: "parametersRefused",
            code: "Parameters",
            message: "invalid value for parameter \"shared_buffers\": \"256Mi\"",
            correction: parameter("20MB"),
            check: ("SELECT current_setting('shared_buffers')", "20MB"),
        },
        Case {
            name: "a library that the image lacks",
            files: [None, None],
            mistake: json!({"postgres": {"sharedPreloadLibraries": ["not_there"]}}),
            field: "parametersRefused",
            code: "Parameters",
            message: "could not access file \"not_there\"",
            correction: json!({"postgres": {"sharedPreloadLibraries": ["pg_stat_statements"]}}),
            check: ("SELECT split_part(current_setting('shared_preload_libraries'), ',', 2)", "pg_stat_statements"),
        },
        Case {
            name: "a line of pg_hba.conf that PostgreSQL refuses",
            files: [None, None],
            mistake: hba("hostssl all all 10.0.0.0/99 scram-sha-256"),
            field: "parametersRefused",
            code: "Hba",
            message: "invalid CIDR mask",
            correction: hba("hostssl all all 10.0.0.0/8 scram-sha-256"),
            check: ("SELECT count(*)::text FROM pg_hba_file_rules WHERE address = '10.0.0.0'", "1"),
        },
    ]
}

fn sql_cases() -> Vec<Case> {
    let sql = |keys: &[&str]| {
        let files: Vec<Value> =
            keys.iter().map(|key| json!({"configMap": {"name": FILES, "key": key}})).collect();
        json!({"init": {"sql": files}})
    };
    let inline =
        |text: &str| json!({"init": {"sql": [{"configMap": {"name": FILES, "key": "a"}}, {"text": text}]}});
    vec![
        Case {
            name: "an error in the SQL for a new cluster",
            files: [
                Some(
                    json!({"a": "CREATE TABLE first (x int);", "b": "SELECT 1;\nCREATE TABLE t (x geometry);"}),
                ),
                Some(json!({"a": "CREATE TABLE first (x int);", "b": "SET ROLE app; CREATE SCHEMA made;"})),
            ],
            mistake: sql(&["a", "b"]),
            field: "problem",
            code: "OperationFails",
            message: "correct the ConfigMap files, key b: line 2: type \"geometry\" does not exist",
            correction: json!({}),
            check: (
                "SELECT concat((SELECT count(*) FROM pg_class WHERE relname = 'first'), ' ',
                               (SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'made'))",
                "1 app",
            ),
        },
        Case {
            name: "an error in inline SQL",
            files: [Some(json!({"a": "CREATE TABLE first AS SELECT 'from a file' AS x;"})), None],
            mistake: inline("SELECT 1;\nCREATE TABLE t (x geometry);"),
            field: "problem",
            code: "OperationFails",
            message: "correct spec.bootstrap.init.sql[1].text: line 2: type \"geometry\" does not exist",
            correction: inline("INSERT INTO first VALUES ('inline')"),
            check: ("SELECT string_agg(x, ', ' ORDER BY x) FROM public.first", "from a file, inline"),
        },
        Case {
            name: "SQL for a new cluster that is missing",
            files: [None, Some(json!({"a": "CREATE TABLE first (x int);"}))],
            mistake: sql(&["a"]),
            field: "problem",
            code: "OperationFails",
            message: "there is no ConfigMap files",
            correction: json!({}),
            check: ("SELECT count(*)::text FROM pg_class WHERE relname = 'first'", "1"),
        },
        Case {
            name: "SQL for a new cluster that does not end on one member",
            files: [
                // The SQL hangs only on `pg-0`, whose address ends in `.1`. That member must give up and
                // follow its peer.
                Some(
                    json!({"a": "SELECT pg_sleep(3600) WHERE current_setting('listen_addresses') LIKE '%.1';"}),
                ),
                None,
            ],
            mistake: sql(&["a"]),
            field: "problem",
            code: "OperationFails",
            message: "",
            correction: json!({}),
            check: ("SELECT (current_setting('listen_addresses') LIKE '%.1')::text", "false"),
        },
    ]
}

pub(crate) fn trials() -> Vec<Trial> {
    let trial = |case: Case| {
        let name = format!("corrections::{}", case.name.replace(' ', "-"));
        on_new_cluster(&name, async move |cluster| case.run(cluster).await)
    };
    let first_start = on_new_cluster("corrections::a-first-start-that-fails", first_start_fails);
    settings_cases().into_iter().chain(sql_cases()).map(trial).chain([first_start]).collect()
}

/// An unreadable report of an import fails the start that follows the first write of the record.
async fn first_start_fails(cluster: &TestCluster) -> anyhow::Result<()> {
    let member = cluster.member("pg-0");
    let report = member.layout.data().join("matriarch-import.json");
    put_files(cluster, Some(&json!({"a": format!("COPY (SELECT 1) TO '{}';", report.display())})));
    cluster.change_settings(&json!({"init": {"sql": [{"configMap": {"name": FILES, "key": "a"}}]}}));
    member.start();
    let is_failure = |line: &str| line.contains("has failed") && line.contains("start-primary");
    until("the failure", || member.log(true).lines().any(is_failure).then_some(()).ok_or_else(String::new))
        .await?;
    std::fs::remove_file(report)?;
    until("a commit", || (cluster.writer.acknowledged() > 0).then_some(()).ok_or_else(|| member.log(false)))
        .await
}

impl Case {
    /// Waits until the status reports the mistake, and checks that the cluster is still uninitialized.
    async fn wait_for_report(&self, cluster: &TestCluster) -> anyhow::Result<()> {
        let is_reported = || {
            let members = cluster.status()["members"].as_array().cloned().unwrap_or_default();
            let with_code = members.iter().filter(|it| it[format!("{}Code", self.field)] == self.code);
            let found =
                with_code.filter_map(|it| it[self.field].as_str()).any(|it| it.contains(self.message));
            found.then_some(()).ok_or(format!("{members:?}"))
        };
        until("the report of the mistake", is_reported).await?;
        let record = cluster.record().unwrap();
        anyhow::ensure!(
            (record.phase, record.epoch) == (Phase::Uninitialised, Epoch(0)),
            "the record has changed although there is no data: {record:?}"
        );
        Ok(())
    }

    async fn run(&self, cluster: &TestCluster) -> anyhow::Result<()> {
        let [wrong_files, right_files] = &self.files;
        put_files(cluster, wrong_files.as_ref());
        cluster.change_settings(&self.mistake);
        for member in &cluster.members {
            member.start();
        }
        if !self.message.is_empty() {
            self.wait_for_report(cluster).await?;
        }
        put_files(cluster, right_files.as_ref());
        cluster.change_settings(&self.correction);
        let has_standby = || match cluster.record() {
            Some(record) if record.electorates.last().is_some_and(|it| it.members.len() == 1) => Ok(()),
            record => Err(format!("{record:?}")),
        };
        until("both members are there", has_standby).await?;
        let settings = cluster.settings();
        let leader = cluster.record().and_then(|record| record.leader).unwrap().name.0;
        let layout = &cluster.member(&leader).layout;
        let session = Session::open_database(layout, &settings.init.database, WAIT_TIMEOUT).await?;
        let (query, expected) = self.check;
        let shown: String = session.value("look at what was corrected", query, &[]).await?;
        anyhow::ensure!(shown == expected, "{shown:?} instead of {expected:?}");
        Ok(())
    }
}

fn put_files(cluster: &TestCluster, files: Option<&Value>) {
    if let Some(files) = files {
        objects::put_config_map(&cluster.api, FILES, files);
    }
}
