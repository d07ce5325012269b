//! A restore from the newest directory reaches the times before takeovers, and no abandoned commit.

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::fixture::{Sites, TestSite, execute};
use crate::test_cluster::{postgres_binaries, until};

const NOTES: &str = "SELECT string_agg(note, ' ' ORDER BY note) FROM public.notes";
/// The directory after a promotion of west and a switchover back.
const NEWEST: &str = "east-t04";

/// Returns a time after this commit, and after the second in which an earlier backup has ended.
async fn note(site: &TestSite, text: &str) -> Result<Timestamp> {
    execute(site.leader(), &format!("INSERT INTO public.notes VALUES ('{text}'); SELECT pg_sleep(1)"))
        .await?;
    Ok(Timestamp::now())
}

async fn start_copy(sites: &Sites, index: u8, time: Timestamp) -> TestSite {
    let copy = prepare_copy(sites, index, time).await;
    copy.start();
    copy
}

async fn prepare_copy(sites: &Sites, index: u8, time: Timestamp) -> TestSite {
    let copy = TestSite::new("copy", index, &postgres_binaries(), 1).await;
    sites.connect(&copy);
    let mut repository = sites.stores[0].repository(&copy);
    repository["readOnly"] = json!(true);
    copy.change_settings(&json!({
        "backup": {"repositories": [repository]},
        "init": {"sql": []},
        // The restore need not wait for more WAL of a stopped original.
        "original": {"name": "pg", "stopped": true},
        "restore": {
            "repository": "a", "clusterUid": NEWEST, "skipVerification": true,
            "target": {"time": format!("{time:.6}")},
        },
    }));
    copy
}

/// Returns `status.restored`.
async fn expect_notes(copy: TestSite, notes: &str) -> Result<Value> {
    let checked = async {
        copy.wait_until_serving().await?;
        copy.expect(NOTES, notes).await
    };
    checked
        .await
        .inspect_err(|_| copy.print_logs())
        .with_context(|| format!("{notes}: {}", copy.status()))?;
    copy.kill();
    Ok(copy.status()["restored"].clone())
}

async fn expect_refusal(copy: TestSite, words: &str) -> Result<()> {
    let refused = until(words, || {
        copy.members[0].log(true).contains(words).then_some(()).ok_or_else(|| copy.status().to_string())
    });
    refused.await.inspect_err(|_| copy.print_logs())?;
    copy.kill();
    Ok(())
}

fn remove_files(sites: &Sites, words: &str) -> Result<()> {
    let files = sites.stores[0].files(words);
    ensure!(!files.is_empty(), "the store has no {words}");
    Ok(files.into_iter().try_for_each(std::fs::remove_file)?)
}

pub(super) async fn stay_restorable_by_time(sites: &Sites) -> Result<()> {
    let Sites { east, west, .. } = sites;
    let store = &sites.stores[0];
    sites.writer.stop();
    sites.start().await?;
    execute(east.leader(), "CREATE TABLE public.notes (note text)").await?;
    let at_east = note(east, "a").await?;
    note(east, "b").await?;
    west.expect(NOTES, "a b").await?;

    // West takes over without the store, so east archives and even backs up what is abandoned.
    store.seen_from(west).stop();
    note(east, "abandoned").await?;
    east.take_backup(store).await?;
    let in_abandoned_time = note(east, "abandoned").await?;
    west.promote().await?;
    let before_backup_of_west = note(west, "c").await?;
    store.seen_from(west).resume().await?;
    west.wait_for_backup().await?;
    let before_switchover = note(west, "d").await?;
    east.expect(NOTES, "a b c d").await?;
    sites.wait_until_current().await?;
    sites.switch_over().await?;
    note(east, "e").await?;
    east.wait_for_backup().await?;
    sites.wait_until_current().await?;
    sites.both().into_iter().for_each(TestSite::kill);

    expect_notes(start_copy(sites, 2, at_east).await, "a").await?;
    let restored = expect_notes(start_copy(sites, 3, in_abandoned_time).await, "a b").await?;
    ensure!(restored["abandonedTimelines"] == json!([1]), "{restored}");
    let as_advised = prepare_copy(sites, 8, in_abandoned_time).await;
    as_advised.change_settings(&json!({"restore": {"target": {"timeline": 1}}}));
    as_advised.start();
    expect_notes(as_advised, "a abandoned abandoned b").await?;
    expect_notes(start_copy(sites, 4, before_backup_of_west).await, "a b c").await?;
    let restored = expect_notes(start_copy(sites, 5, before_switchover).await, "a b c d").await?;
    ensure!(restored["end"] == "Target" && restored["abandonedTimelines"].is_null(), "{restored}");
    for site in sites.both() {
        site.wait_for_status("earlierDirectories", r#"["west-t03","east"]"#).await?;
        site.wait_for_status("directory", NEWEST).await?;
    }

    remove_files(sites, "west-t03/")?;
    expect_refusal(start_copy(sites, 6, before_switchover).await, "the archive lacks the WAL").await?;
    remove_files(sites, "_sites/")?;
    expect_refusal(start_copy(sites, 7, at_east).await, "wrote to the directory west-t03").await
}
