//! Tests that passwords from a Secret reach PostgreSQL's `hba` rules, even when the Secret changes or lacks a
//! key. The file `pgdata/pg_hba.conf` must hold only the placeholder `$(key)`. The test fails if:
//! - PostgreSQL misses a change of the Secret;
//! - a missing key removes the `hba` lines that are in use, or keeps a new member from becoming a standby;
//! - a vanished key holds back a changed parameter;
//! - a member reconfigures its server endlessly;
//! - a password is in a member's log or on its data volume.

use std::time::Duration;

use postgres::Session;
use serde_json::{Value, json};

use crate::objects::{self, LONG_TIMEOUT};
use crate::test_cluster::{TestCluster, until};

const SECRET: &str = "pg-ldap";
/// How long the test counts the configuration changes of an idle member.
const OBSERVATION_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    use_secret_key(cluster, "first-key");
    cluster.member("pg-0").start();
    until("the missing Secret in the status", || {
        reports_refusal(cluster, "pg-0", "there is no Secret pg-ldap")
    })
    .await?;
    objects::put_secret(&cluster.api, SECRET, &[("first-key", "hunter-1")]);
    cluster.wait_for_roles("the first leader", "pg-0", None).await?;
    let server = query(cluster, "pg-0", "SELECT pg_postmaster_start_time()::text").await?;
    wait_for_password(cluster, "pg-0", "hunter-1").await?;

    let loaded = "SELECT pg_conf_load_time()::text";
    let before = query(cluster, "pg-0", loaded).await?;
    objects::put_secret(&cluster.api, SECRET, &[("first-key", "hunter-2")]);
    wait_for_password(cluster, "pg-0", "hunter-2").await?;
    anyhow::ensure!(query(cluster, "pg-0", loaded).await? != before, "PostgreSQL did not reload");

    // Parameters do not depend on the Secret.
    objects::put_secret(&cluster.api, SECRET, &[("other-key", "hunter-0")]);
    let is_reported = || reports_refusal(cluster, "pg-0", "has no key first-key");
    until("the vanished key in the status", is_reported).await?;
    cluster.change_settings(&json!({"postgres": {"parameters": {"work_mem": "7MB"}}}));
    let deadline = std::time::Instant::now() + LONG_TIMEOUT;
    while query(cluster, "pg-0", "SHOW work_mem").await? != "7MB" {
        anyhow::ensure!(std::time::Instant::now() < deadline, "the changed parameter is held back");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    until("the vanished key still in the status", is_reported).await?;
    wait_for_password(cluster, "pg-0", "hunter-2").await?;

    // While a key is missing, the leader keeps its old `hba` lines. A new member has no old lines, but still
    // becomes a standby.
    use_secret_key(cluster, "second-key");
    let missing = "the Secret pg-ldap has no key second-key";
    until("the missing key in the status", || reports_refusal(cluster, "pg-0", missing)).await?;
    objects::put_secret(&cluster.api, SECRET, &[("first-key", "hunter-3")]);
    wait_for_password(cluster, "pg-0", "hunter-3").await?;
    cluster.member("pg-1").start();
    cluster.wait_for_roles("its standby", "pg-0", Some("pg-1")).await?;
    until("the standby's refusal", || reports_refusal(cluster, "pg-1", missing)).await?;
    let configured = || cluster.member("pg-1").log(true).matches(r#""act":"configure""#).count();
    let before = configured();
    tokio::time::sleep(OBSERVATION_TIME).await;
    anyhow::ensure!(configured() <= before + 2, "it configures its server again and again");

    objects::put_secret(&cluster.api, SECRET, &[("second-key", "hunter-4")]);
    for member in ["pg-0", "pg-1"] {
        wait_for_password(cluster, member, "hunter-4").await?;
        until("nothing is refused any more", || reports_refusal(cluster, member, "")).await?;
    }
    let still = query(cluster, "pg-0", "SELECT pg_postmaster_start_time()::text").await?;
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

/// Sets `hba` lines, one of which takes its LDAP password from `key` in `SECRET`. No login uses that line.
fn use_secret_key(cluster: &TestCluster, key: &str) {
    let ldap = format!(
        "hostssl all nobody 127.0.0.0/8 ldap ldapserver=127.0.0.1 ldapbasedn=dc=x ldapbinddn=cn=x ldapbindpasswd=$({key})"
    );
    let hba = ["hostnossl app app 127.0.0.0/8 trust", &ldap];
    cluster.change_settings(&json!({"postgres": {"hba": hba, "hbaSecret": SECRET}}));
}

/// Checks that the member's `parametersRefused` contains `text` and blames the Secret, or is unset if `text`
/// is empty.
fn reports_refusal(cluster: &TestCluster, member: &str, text: &str) -> Result<(), String> {
    let status = cluster.status();
    let mut members = status["members"].as_array().into_iter().flatten();
    let of_member = members.find(|it| it["name"] == member);
    let refused = of_member.map(|it: &Value| it["parametersRefused"].as_str().unwrap_or_default());
    let code = of_member.and_then(|it| it["parametersRefusedCode"].as_str());
    if code != (!text.is_empty()).then_some("HbaSecret") {
        return Err(format!("{refused:?} has the code {code:?}"));
    }
    match refused {
        Some(refused) if refused.contains(text) && refused.is_empty() == text.is_empty() => Ok(()),
        refused => Err(format!("{refused:?}")),
    }
}

async fn query(cluster: &TestCluster, member: &str, sql: &'static str) -> anyhow::Result<String> {
    let session = Session::open(&cluster.member(member).layout, LONG_TIMEOUT).await?;
    Ok(session.value("look", sql, &[]).await?)
}

async fn wait_for_password(cluster: &TestCluster, member: &str, password: &str) -> anyhow::Result<()> {
    const OPTION: &str = "SELECT coalesce(max(option), '') FROM pg_hba_file_rules, unnest(options) AS option
                           WHERE option LIKE 'ldapbindpasswd=%'";
    let start = std::time::Instant::now();
    loop {
        let shown = query(cluster, member, OPTION).await?;
        if shown == format!("ldapbindpasswd={password}") {
            return Ok(());
        }
        anyhow::ensure!(start.elapsed() < LONG_TIMEOUT, "{member} reads {shown:?} instead of {password:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
