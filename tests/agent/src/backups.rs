//! Tests of the WAL archive and the backups, with real agents, pgBackRest and an S3 server on loopback.

mod barriers;
mod chain;
mod failover;
mod fixture;
mod identity;
mod lag;
mod last_wal;
mod leftovers;
mod lifecycle;
mod load;
mod logins;
mod parallel;
mod past;
mod released;
mod roll_back;
mod secrets;
pub(crate) mod sites;
mod store;
mod users_settings;
mod without_kubernetes;

use futures::future::LocalBoxFuture;
use libtest_mimic::Trial;

use crate::suite::{NETWORK, trial, unless_hanging};
use fixture::BackedUpCluster;

type Test = for<'a> fn(&'a BackedUpCluster) -> LocalBoxFuture<'a, anyhow::Result<()>>;

const TESTS: [(&str, Test); 48] = [
    ("load-paced-checkpoints", |it| Box::pin(load::checkpoints_are_paced(it))),
    ("load-main-thread", |it| Box::pin(load::main_thread_touches_no_volume(it))),
    ("load-catch-up", |it| Box::pin(load::standby_catches_up_from_the_archive(it))),
    ("load-delta-repair", |it| Box::pin(load::backup_is_restored_over_the_copy(it))),
    ("load-archived-history", |it| Box::pin(load::only_the_leaders_history_is_needed_and_followed(it))),
    ("load-restore-resumes", |it| Box::pin(load::restore_keeps_its_copy(it))),
    ("users-settings", |it| Box::pin(users_settings::disturb_nothing(it))),
    ("restored-logins", |it| Box::pin(logins::original_passwords_are_refused(it))),
    ("without-kubernetes", |it| Box::pin(without_kubernetes::page_brings_the_data_back(it))),
    ("archive-after-failover", |it| Box::pin(failover::unmarked_segment_is_archived(it))),
    ("window-after-failover", |it| Box::pin(failover::window_keeps_its_end(it))),
    ("archive-in-parallel", |it| Box::pin(parallel::overtaken_segment_is_archived(it))),
    ("archive-holds-nothing-up", |it| Box::pin(barriers::pass_while_the_store_is_away(it))),
    ("archive-and-locked-catalog", |it| Box::pin(barriers::pass_without_a_session(it))),
    ("archive-with-a-hole", |it| Box::pin(failover::window_begins_after_a_hole(it))),
    ("identity-instead-of-keys", |it| Box::pin(identity::replaces_keys(it))),
    ("identity-for-a-restore", |it| Box::pin(identity::serves_a_restore(it))),
    ("store-without-tls", |it| Box::pin(identity::plain_http_is_explicit(it))),
    ("history-is-renewed", |it| Box::pin(lifecycle::history_is_renewed(it))),
    ("full-backup-is-lost", |it| Box::pin(lifecycle::lost_full_backup_is_replaced(it))),
    ("retention-is-suspended", |it| Box::pin(lifecycle::retention_is_suspended(it))),
    ("info-files-are-lost", |it| Box::pin(lifecycle::info_files_are_lost(it))),
    ("rolled-back-on-one-timeline", |it| Box::pin(roll_back::on_one_timeline(it))),
    ("rolled-back-over-a-switchover", |it| Box::pin(roll_back::over_a_switchover(it))),
    ("secret-without-api-server", |it| Box::pin(secrets::archive_needs_no_api_server(it))),
    ("secret-deleted-before-stop", |it| Box::pin(secrets::last_wal_needs_no_secret(it))),
    ("archive-falls-behind", |it| Box::pin(lag::is_reported(it))),
    ("chain-newest-rows", |it| Box::pin(chain::newest_rows_return(it))),
    ("chain-logical-slot", |it| Box::pin(chain::logical_slot_is_blocked(it))),
    ("chain-before-import", |it| Box::pin(chain::backups_come_before_an_import(it))),
    ("chain-missing-module", |it| Box::pin(chain::missing_module_is_reported(it))),
    ("leftover-new-database", |it| Box::pin(leftovers::no_new_database_beside_backups(it))),
    ("leftover-restore", |it| Box::pin(leftovers::restore_is_not_repeated_unasked(it))),
    ("leftover-stale-repository", |it| Box::pin(leftovers::stale_repository_is_not_complete(it))),
    ("copied-volumes", |it| Box::pin(leftovers::copied_volumes_leave_the_original_alone(it))),
    ("leftover-jobs-and-slots", |it| Box::pin(leftovers::copy_leaves_the_original_alone(it))),
    ("chain-changed-collation", |it| Box::pin(chain::changed_collation_is_rebuilt(it))),
    ("chain-rehearsed-restore", |it| Box::pin(chain::rehearsed_data_is_verified_once(it))),
    ("last-wal-at-deletion", |it| Box::pin(last_wal::is_not_left_to_a_deleted_standby(it))),
    ("last-wal-of-a-busy-cluster", |it| Box::pin(last_wal::is_whole_after_a_busy_stop(it))),
    ("last-wal-before-first-check", |it| Box::pin(last_wal::reaches_an_unchecked_repository(it))),
    ("chain-doubts", |it| Box::pin(chain::doubts_are_not_none(it))),
    ("past-restore-before-failover", |it| Box::pin(past::restore_before_a_failover_is_backed_up(it))),
    ("past-discarded-wal", |it| Box::pin(past::discarded_wal_is_a_gap(it))),
    ("past-read-only", |it| Box::pin(past::wal_of_a_read_only_time_is_a_gap(it))),
    ("past-stopped-original", |it| Box::pin(past::restore_waits_for_a_stopped_original(it))),
    ("past-abandoned-wal", |it| Box::pin(past::abandoned_wal_is_named(it))),
    ("released-repositories", |it| Box::pin(released::repositories_are_restored(it))),
];
/// These tests run only with `--all`, or by name.
const LONG: [&str; 37] = [
    "load-paced-checkpoints",
    "load-catch-up",
    "load-delta-repair",
    "load-archived-history",
    "load-restore-resumes",
    "full-backup-is-lost",
    "retention-is-suspended",
    "secret-without-api-server",
    "secret-deleted-before-stop",
    "leftover-restore",
    "leftover-stale-repository",
    "copied-volumes",
    "leftover-jobs-and-slots",
    "past-discarded-wal",
    "past-read-only",
    "past-stopped-original",
    "past-abandoned-wal",
    "without-kubernetes",
    "chain-before-import",
    "chain-logical-slot",
    "window-after-failover",
    "chain-doubts",
    "last-wal-at-deletion",
    "last-wal-before-first-check",
    "last-wal-of-a-busy-cluster",
    "chain-missing-module",
    "chain-changed-collation",
    "store-without-tls",
    "load-main-thread",
    "identity-instead-of-keys",
    "history-is-renewed",
    "info-files-are-lost",
    "rolled-back-over-a-switchover",
    "leftover-new-database",
    "past-restore-before-failover",
    "chain-newest-rows",
    "users-settings",
];

pub(crate) fn trials() -> Vec<Trial> {
    let trials = TESTS.map(|(name, test)| {
        let trial = trial(&format!("backups::{name}"), async move |binaries| {
            let cluster = BackedUpCluster::new(NETWORK, binaries).await;
            unless_hanging(test(&cluster)).await.inspect_err(|_| cluster.print_logs())
        });
        let major = match name {
            "released-repositories" | "identity-for-a-restore" => format!(" major={}", released::MAJOR),
            "users-settings" => " major=17".to_owned(),
            "archive-and-locked-catalog" => " major=19".to_owned(),
            _ => String::new(),
        };
        let long = if LONG.contains(&name) { " long" } else { "" };
        trial.with_kind(format!("backup-tools{long}{major}"))
    });
    trials.into_iter().chain(sites::trials()).collect()
}
