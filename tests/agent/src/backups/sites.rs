//! Tests of two sites. Each has its own API server and CA, so they can only talk through the stores.

pub(crate) mod bench;
mod catch_up;
mod departure;
mod disaster;
mod earlier_backups;
mod fixture;
mod mistakes;
mod mixed_releases;
mod real_stores;
mod shared_store;
mod switchover;
mod warnings;

use anyhow::Result;
use libtest_mimic::Trial;
use postgres::Binaries;

use crate::faults::full_volumes::mounting_trial;
use crate::suite::trial;
use catch_up::obstacles;
use fixture::{Sites, Size};

const SMALLEST: Size = Size { members: 1, stores: 1 };
const TWO_MEMBERS: Size = Size { members: 2, stores: 1 };
const TWO_STORES: Size = Size { members: 1, stores: 2 };

pub(super) fn trials() -> impl Iterator<Item = Trial> {
    let trials = vec![
        quick_test("switchover", TWO_MEMBERS, switchover::loses_no_row),
        long_test("pgbench", TWO_MEMBERS, switchover::six_times_under_pgbench),
        long_test("mixed-releases", TWO_STORES, mixed_releases::switch_over_and_back)
            .with_kind("backup-tools long released-agent"),
        long_test("killed-agents", SMALLEST, switchover::survives_a_kill_at_each_step),
        long_test("store-away", SMALLEST, switchover::outlasts_a_lost_store),
        long_test("removal-during-promotion", SMALLEST, departure::departure_awaits_a_promotion),
        long_test("site-removed", TWO_STORES, departure::only_the_successor_leaves),
        long_test("disaster", TWO_MEMBERS, disaster::old_site_returns),
        long_test("promote-gap", TWO_MEMBERS, catch_up::promotion_crosses_a_gap),
        long_test("promote-without-secret", SMALLEST, catch_up::promotion_needs_no_secret),
        long_test("promote-crash", SMALLEST, catch_up::exchange_survives_a_crash_without_stores),
        long_test("promote-short", SMALLEST, catch_up::failed_restore_promotes_the_kept_copy),
        long_test("promote-skip", SMALLEST, catch_up::restore_is_withdrawn_and_skipped),
        long_test("promote-stranded", SMALLEST, catch_up::stranded_copy_is_rescued_and_restored),
        long_test("promote-silent", TWO_STORES, catch_up::silent_store_hides_no_other),
        long_test("promote-unread", TWO_STORES, catch_up::unread_store_refuses_a_plain_promotion),
        long_test("promote-blocked", SMALLEST, catch_up::promotion_ends_a_query_and_a_pause),
        long_test("promote-slow", TWO_STORES, obstacles::slow_store_is_awaited),
        long_test("promote-timelines", SMALLEST, obstacles::timeline_switches_are_crossed),
        long_test("promote-outage", SMALLEST, obstacles::restore_outlasts_an_outage),
        long_test("promote-catalog", TWO_STORES, obstacles::damaged_catalog_hides_no_other),
        mounting_trial("sites::promote-no-room", async |binaries| {
            run(binaries, SMALLEST, obstacles::small_volume_keeps_its_copy).await
        })
        .with_kind("backup-tools long"),
        long_test("gap-heals", TWO_STORES, catch_up::gap_heals_while_a_store_is_silent),
        long_test("damaged-files", TWO_STORES, catch_up::damaged_files_come_from_the_other_store),
        long_test("idle-log", SMALLEST, catch_up::idle_member_logs_little),
        long_test("warnings", SMALLEST, warnings::show_at_both_sites_until_corrected),
        long_test("archive-timeout", SMALLEST, warnings::new_archive_timeout_blames_nobody),
        long_test("replayed-time", SMALLEST, warnings::replayed_time_outlasts_a_restart),
        long_test("earlier-backups", SMALLEST, earlier_backups::stay_restorable_by_time),
        long_test("running-partner", SMALLEST, disaster::running_partner_stops),
        long_test("mistakes", SMALLEST, mistakes::make_no_second_database),
        long_test("idle-requests", Size { members: 3, stores: 1 }, real_stores::idle_pair_lists_little),
        long_test("stalled-writes", SMALLEST, real_stores::stalled_writes_delay_no_look),
        long_test("doubtful-reports", SMALLEST, real_stores::late_or_damaged_report_is_no_silence),
        long_test("namesake", SMALLEST, real_stores::second_cluster_of_a_name_is_a_conflict),
        long_test("early-refusal", TWO_STORES, real_stores::switchover_refuses_before_it_stops),
        long_test("half-the-stores", TWO_STORES, real_stores::silent_store_blocks_no_copy_or_rescue),
    ];
    trials.into_iter()
}

async fn run(binaries: &Binaries, size: Size, test: impl AsyncFnOnce(&Sites) -> Result<()>) -> Result<()> {
    let sites = Sites::new(binaries, size).await?;
    test(&sites).await.inspect_err(|_| sites.both().iter().for_each(|site| site.print_logs()))
}

fn quick_test(
    name: &str,
    size: Size,
    test: impl AsyncFnOnce(&Sites) -> Result<()> + Send + 'static,
) -> Trial {
    let trial = trial(&format!("sites::{name}"), async move |binaries| run(binaries, size, test).await);
    trial.with_kind("backup-tools")
}

fn long_test(name: &str, size: Size, test: impl AsyncFnOnce(&Sites) -> Result<()> + Send + 'static) -> Trial {
    quick_test(name, size, test).with_kind("backup-tools long")
}
