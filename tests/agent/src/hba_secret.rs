//! Passwords from a Secret reach `pg_hba.conf`, even when the Secret changes or lacks a key, and appear in no other
//! file of a member.
//!
//! Fails if PostgreSQL misses a changed Secret, if a missing key removes the active lines or keeps a new member from
//! following, if a member reconfigures its server endlessly, or if a password is on the data volume.

use std::path::Path;
use std::time::Duration;

use postgres::Session;
use serde_json::{Value, json};

use crate::corrections::{change, until};
use crate::objects::{self, CLUSTER, PATIENT};
use crate::passwords::leads;
use crate::test_cluster::TestCluster;

/// The network of this cluster on the loopback.
const NETWORK: u8 = 224;
const SECRET: &str = "pg-ldap";
/// How long the test observes an idle member.
const WATCHED: Duration = Duration::from_secs(2);

/// Runs this cluster; returns whether it succeeded.
pub(crate) async fn run(binaries: &Path, major: u16) -> bool {
    let cluster = TestCluster::new(NETWORK, binaries, major).await;
    let outcome = scenario(&cluster).await;
    cluster.report("hba-secret", "passwords reached PostgreSQL and nothing else", &outcome)
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    ask_for(cluster, "first-key");
    cluster.member("pg-0").start();
    until("the missing Secret is told", || told(cluster, "pg-0", "there is no Secret pg-ldap")).await?;
    objects::put_secret(&cluster.api, SECRET, &[("first-key", "hunter-1")]);
    until("the first leader", || leads(cluster, "pg-0", None)).await?;
    let server = look(cluster, "pg-0", "SELECT pg_postmaster_start_time()::text").await?;
    shows(cluster, "pg-0", "hunter-1").await?;

    let loaded = "SELECT pg_conf_load_time()::text";
    let before = look(cluster, "pg-0", loaded).await?;
    objects::put_secret(&cluster.api, SECRET, &[("first-key", "hunter-2")]);
    shows(cluster, "pg-0", "hunter-2").await?;
    anyhow::ensure!(look(cluster, "pg-0", loaded).await? != before, "PostgreSQL was not told");

    // With a missing key the active lines stay, and a new member that has none still becomes a standby.
    ask_for(cluster, "second-key");
    let missing = "the Secret pg-ldap has no key second-key";
    until("the missing key is told", || told(cluster, "pg-0", missing)).await?;
    objects::put_secret(&cluster.api, SECRET, &[("first-key", "hunter-3")]);
    shows(cluster, "pg-0", "hunter-3").await?;
    cluster.member("pg-1").start();
    until("its standby", || leads(cluster, "pg-0", Some("pg-1"))).await?;
    until("the standby's refusal", || told(cluster, "pg-1", missing)).await?;
    let configured = || cluster.member("pg-1").log(true).matches(r#""act":"configure""#).count();
    let before = configured();
    tokio::time::sleep(WATCHED).await;
    anyhow::ensure!(configured() <= before + 2, "it configures its server again and again");

    objects::put_secret(&cluster.api, SECRET, &[("second-key", "hunter-4")]);
    for member in ["pg-0", "pg-1"] {
        shows(cluster, member, "hunter-4").await?;
        until("nothing is refused any more", || told(cluster, member, "")).await?;
    }
    let still = look(cluster, "pg-0", "SELECT pg_postmaster_start_time()::text").await?;
    anyhow::ensure!(server == still, "PostgreSQL was restarted");
    for member in &cluster.members {
        anyhow::ensure!(!member.log(true).contains("hunter-"), "a password is in the log of {}", member.name);
        for file in ["pgdata/pg_hba.conf", "matriarch/kept/parameters.json", "matriarch/kept/settings.json"] {
            let text = std::fs::read_to_string(member.layout.volume().join(file))?;
            anyhow::ensure!(text.contains("$(second-key)"), "{file}: {text}");
            anyhow::ensure!(!text.contains("hunter-"), "a password is in {file} of {}", member.name);
        }
    }
    Ok(())
}

/// Sets `hba` lines, one of which takes its password from this key. No login uses that line.
fn ask_for(cluster: &TestCluster, key: &str) {
    let ldap = format!(
        "hostssl all nobody 127.0.0.0/8 ldap ldapserver=127.0.0.1 ldapbasedn=dc=x ldapbinddn=cn=x ldapbindpasswd=$({key})"
    );
    let hba = ["hostnossl app app 127.0.0.0/8 trust", &ldap];
    change(cluster, &json!({"postgres": {"hba": hba, "hbaSecret": SECRET}}));
}

/// Whether the status of this member has this message; with an empty text, whether it has none.
fn told(cluster: &TestCluster, member: &str, text: &str) -> Result<(), String> {
    let resource = cluster.api.get("postgresclusters", CLUSTER).unwrap_or_default();
    let mut members = resource["status"]["members"].as_array().into_iter().flatten();
    let of_member = members.find(|it| it["name"] == member);
    let refused = of_member.map(|it: &Value| it["parametersRefused"].as_str().unwrap_or_default());
    match refused {
        Some(refused) if refused.contains(text) && refused.is_empty() == text.is_empty() => Ok(()),
        refused => Err(format!("{refused:?}")),
    }
}

async fn look(cluster: &TestCluster, member: &str, question: &'static str) -> anyhow::Result<String> {
    let session = Session::open(&cluster.member(member).layout, PATIENT).await?;
    Ok(session.value("look", question, &[]).await?)
}

/// Waits until PostgreSQL reads this password.
async fn shows(cluster: &TestCluster, member: &str, password: &str) -> anyhow::Result<()> {
    const OPTION: &str = "SELECT coalesce(max(option), '') FROM pg_hba_file_rules, unnest(options) AS option
                           WHERE option LIKE 'ldapbindpasswd=%'";
    let start = std::time::Instant::now();
    loop {
        let shown = look(cluster, member, OPTION).await?;
        if shown == format!("ldapbindpasswd={password}") {
            return Ok(());
        }
        anyhow::ensure!(start.elapsed() < PATIENT, "{member} reads {shown:?} instead of {password:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
