//! Tests that a member with a new image serves only if its collations are the previous image's, or accepted.
//! A collation with a made-up version stands in for data from another image.

use std::env::consts::ARCH;
use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::names::NEW_IMAGE_VARIABLE;
use postgres::Session;
use serde_json::{Value, json};

use crate::member::LocalMember;
use crate::test_cluster::{TestCluster, until};

const SCHEMA: &str = "SET synchronous_commit = remote_apply; SET search_path = public;
    CREATE COLLATION german (provider = icu, locale = 'de', version = '1');
    CREATE TABLE names (name text COLLATE german PRIMARY KEY);
    CREATE EXTENSION pg_trgm; CREATE INDEX trigrams ON names USING gin (name gin_trgm_ops)";

pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    let session = Session::open_database(&leader.layout, "app", Duration::from_secs(60)).await?;
    session.batch("create an index", SCHEMA).await?;
    expect_refusal(cluster, standby).await?;

    // Without a roll-out the member serves, and a later image with the same versions passes.
    standby.kill();
    standby.start();
    until("the note of the versions", || fs::metadata(note(standby)).map(drop).map_err(|it| it.to_string()))
        .await?;
    standby.kill();
    fs::remove_file(standby.layout.data().join("pg_hba.conf"))?;
    standby.start_with(&[(NEW_IMAGE_VARIABLE, "same".to_owned())]);
    wait_until_open(standby).await?;

    standby.kill();
    cluster.wait_for_roles("the leader to be alone", "pg-0", None).await?;
    expect_refusal(cluster, leader).await?;
    cluster.change_settings(&json!({"acceptCollationChangeOf": "new"}));
    wait_until_open(leader).await?;

    // No roll-out announces a moved tag, or another image on retained volumes.
    refuse_until_accepted(cluster, leader, &json!({"platform": format!("{ARCH}-libraries-1")}), "names_pkey")
        .await?;
    refuse_until_accepted(cluster, leader, &json!({"platform": "other-libraries-1"}), "pg_trgm indexes").await
}

/// Restarts the member outside of a roll-out, on a volume with this note.
async fn refuse_until_accepted(
    cluster: &TestCluster,
    member: &LocalMember,
    noted: &Value,
    index: &str,
) -> Result<()> {
    // The next start begins with the settings on the volume, which must not accept the platform.
    cluster.change_settings(&json!({"acceptCollationChangeOf": index}));
    until("the settings on the volume", || {
        let kept = fs::read_to_string(member.layout.state_directory().join("kept/settings.json"))
            .unwrap_or_default();
        kept.contains(index).then_some(()).ok_or(kept)
    })
    .await?;
    member.kill();
    fs::write(note(member), noted.to_string())?;
    member.start();
    until("the refusal without a roll-out", || {
        let refused = &cluster.status()["lastRefusedImage"];
        let is_new = refused["image"] != "new" && refused["message"].to_string().contains(index);
        let is_stopped = member.process(": checkpointer").is_none();
        (is_new && is_stopped).then_some(()).ok_or_else(|| refused.to_string())
    })
    .await?;
    ensure!(!is_open(member), "{} has admitted clients", member.name);
    let platform = cluster.status()["lastRefusedImage"]["image"].clone();
    cluster.change_settings(&json!({"acceptCollationChangeOf": platform}));
    wait_until_open(member).await?;
    until("the note of the platform", || {
        let text = fs::read_to_string(note(member)).unwrap_or_default();
        text.contains(&platform.to_string()).then_some(()).ok_or(text)
    })
    .await
}

/// A copy of a module stands in for an extension that only the previous image has.
pub(crate) async fn lost_module_is_refused(cluster: &TestCluster) -> Result<()> {
    const MODULES: &str = "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'";
    let member = cluster.member("pg-0");
    member.start();
    cluster.wait_for_roles("the leader", "pg-0", None).await?;
    let session = Session::open_database(&member.layout, "app", Duration::from_secs(60)).await?;
    let modules: String = session.value("find the modules", MODULES, &[]).await?;
    let module = member.layout.state_directory().join("own_module.so");
    fs::copy(format!("{modules}/pg_trgm.so"), &module)?;
    let function =
        format!("CREATE FUNCTION public.show_trgm(text) RETURNS text[] LANGUAGE c AS '{}'", module.display());
    session.batch("use the module", &function).await?;
    member.kill();
    fs::remove_file(&module)?;
    member.start_with(&[(NEW_IMAGE_VARIABLE, "plain".to_owned())]);
    until("the refusal", || {
        let message = cluster.status()["lastRefusedImage"]["message"].to_string();
        (message.contains("spec.image") && message.contains("own_module")).then_some(()).ok_or(message)
    })
    .await?;
    ensure!(!is_open(member), "the member has admitted clients");

    // A module that the previous image lacked too holds no image up.
    member.kill();
    member.start();
    until("the note of the modules", || {
        let note =
            fs::read_to_string(member.layout.state_directory().join("modules.json")).unwrap_or_default();
        note.contains("own_module").then_some(()).ok_or(note)
    })
    .await?;
    member.kill();
    fs::remove_file(member.layout.data().join("pg_hba.conf"))?;
    member.start_with(&[(NEW_IMAGE_VARIABLE, "plain".to_owned())]);
    wait_until_open(member).await
}

async fn expect_refusal(cluster: &TestCluster, member: &LocalMember) -> Result<()> {
    member.kill();
    // The running agent may already have noticed the made-up version.
    postgres::files::durable::remove(&note(member))?;
    member.start_with(&[(NEW_IMAGE_VARIABLE, "new".to_owned())]);
    until("the refusal", || {
        let refused = &cluster.status()["lastRefusedImage"];
        let is_stopped = member.process(": checkpointer").is_none();
        (refused["podUid"] == member.uid() && is_stopped).then_some(()).ok_or_else(|| refused.to_string())
    })
    .await?;
    let message = cluster.status()["lastRefusedImage"]["message"].to_string();
    ensure!(
        message.contains("app.public.names_pkey") && message.contains("acceptCollationChangeOf to new"),
        "{message}"
    );
    ensure!(!is_open(member), "{} has admitted clients", member.name);
    Ok(())
}

fn note(member: &LocalMember) -> std::path::PathBuf {
    member.layout.state_directory().join("collations.json")
}

fn is_open(member: &LocalMember) -> bool {
    let rules = fs::read_to_string(member.layout.data().join("pg_hba.conf"));
    rules.is_ok_and(|rules| rules.contains("hostssl all all all scram-sha-256"))
}

pub(crate) async fn wait_until_open(member: &LocalMember) -> Result<()> {
    until("an open gate", || {
        is_open(member).then_some(()).ok_or_else(|| format!("{} is closed", member.name))
    })
    .await
}
