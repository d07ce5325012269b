//! Tests planted files: timeline history files that the agent writes before a promotion, so that PostgreSQL
//! chooses a given timeline. Shows when standbys need these files, and when the files may be removed (P11).

use std::sync::Arc;
use std::time::Duration;

use ha::{Position, Timeline};
use postgres::command::controldata::ClusterState;
use postgres::server::Observation;
use postgres::settings::ArchiveMode;
use postgres::wal::timeline_history::{file_name, planted_files};

use crate::common::{PgLab, PgMember, ShutdownMode, each_major, wait_until};

const TARGET: Timeline = Timeline(4);

/// Stops a primary, and plants history files on its first standby for a promotion to [`TARGET`]. Returns both
/// standbys (each has all WAL), the end of the WAL, and the planted timelines.
async fn planted(lab: &Arc<PgLab>) -> (PgMember, PgMember, Position, Vec<Timeline>) {
    let (mut one, mut two) = PgMember::pair(lab).await;
    let mut three = PgMember::standby_of(&mut one, 3).await;
    one.write_many_pages().await;
    one.sql("CREATE TABLE public.t AS SELECT 1 AS x").await;
    one.stop(ShutdownMode::Fast).await;
    let end = two.seal().await;
    assert_eq!(three.seal().await, end, "a clean stop brings both to its end");
    let wal = two.layout.wal();
    let planned = planted_files::plan(&wal, end.timeline, TARGET).unwrap();
    planted_files::write(&wal, end, &planned).unwrap();
    assert_eq!(planned, [Timeline(2), Timeline(3)]);
    (two, three, end, planned)
}

async fn admit_and_follow(three: &mut PgMember, two: &mut PgMember) {
    two.admit(three.incarnation).await;
    three.follow(two).await;
}

async fn wait_for_target(three: &PgMember, two: &PgMember) {
    three.wait_replayed(two.flushed().await).await;
    three.wait_for_timeline(TARGET).await;
}

each_major!(p11_a_standby_needs_every_history_file_in_between, async |lab| {
    let (mut two, mut three, end, _) = planted(&lab).await;
    two.promote(TARGET).await;
    // Hide timeline 2's history file. A standby needs it, although timeline 4's file lists all ancestors.
    let between = two.layout.wal().join(file_name(Timeline(2)));
    let aside = lab.path().join("aside");
    std::fs::rename(&between, &aside).unwrap();
    admit_and_follow(&mut three, &mut two).await;
    three.wait_for_log("could not open file \"pg_wal/00000002.history\"").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let seen = three.observe_standby().await;
    assert_eq!((seen.timeline, seen.replayed), (Timeline(1), Some(end.lsn)), "it follows without the file");
    std::fs::rename(&aside, &between).unwrap();
    wait_for_target(&three, &two).await;
});

each_major!(p11_archiving_hides_the_planted_segment_from_a_lagging_standby, async |lab| {
    let (mut two, mut three, _, _) = planted(&lab).await;
    two.kill().await;
    two.settings.protocol.archive = ArchiveMode::Command("true".to_owned());
    // It finds the planted files at its start, and so the promotion forks from the highest one.
    two.start_standby(None).await;
    two.promote(TARGET).await;
    admit_and_follow(&mut three, &mut two).await;
    three.wait_for_log("has already been removed").await;
    two.supply_fork_segments(TARGET).await;
    wait_for_target(&three, &two).await;
});

each_major!(p11_a_promotion_is_complete_before_its_first_checkpoint, async |lab| {
    let (mut two, mut three, _, planned) = planted(&lab).await;
    two.promote(TARGET).await;
    two.kill().await;
    let control = two.control().await;
    assert_eq!((&control.state, control.timeline), (&ClusterState::InProduction, Timeline(1)));
    assert_eq!(control.reached(), TARGET, "{control:?}");
    assert!(planned.iter().all(|planted| *planted < control.reached()), "so they stay");

    // The server stays on the new timeline, whether it restarts as a standby or as a primary.
    two.start_standby(None).await;
    assert_eq!(two.find_end_of_wal().await.timeline, TARGET);
    two.kill().await;
    two.start_primary().await;
    let Observation::Primary(seen) = two.observe().await else { panic!("no primary") };
    assert_eq!(seen.timeline, TARGET);
    admit_and_follow(&mut three, &mut two).await;
    wait_for_target(&three, &two).await;
});

each_major!(p11_a_promotion_without_its_first_record_is_not_complete, async |lab| {
    let (mut two, _three, end, planned) = planted(&lab).await;
    // Pause the promotion just before it writes the new timeline's history file, and kill the server there.
    // At that point PostgreSQL fetches timeline 3's history file, so `restore_command` sleeps on that file.
    //
    // The standby fetches the same file when it searches for newer timelines. So the test waits for that
    // search to end before it sets `restore_command`.
    two.wait_for_log("new target timeline is 3").await;
    let asked = lab.path().join("asked");
    let hold = format!("test %f = 00000003.history && : > {} && /bin/sleep 10; false", asked.display());
    two.override_setting(&format!("restore_command = '{hold}'")).await;
    two.session().await.rows("promote", "SELECT pg_promote(false)", &[]).await.unwrap();
    wait_until("the promotion fetches the history", async || asked.exists()).await;
    two.kill().await;
    let segment = two.control().await.segment.file_name(TARGET, end.lsn);
    assert!(two.layout.wal().join(segment).exists(), "the new timeline has not begun");
    let control = two.control().await;
    assert_eq!(control.reached(), Timeline(1), "{control:?}");

    planted_files::remove(&two.layout.wal(), &planned).unwrap();
    two.start_standby(None).await;
    assert_eq!(two.find_end_of_wal().await, end, "as if nobody had ever promoted it");
});
