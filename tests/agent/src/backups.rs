//! Tests of the WAL archive and the backups, with real agents, pgBackRest and an S3 server on loopback.
//!
//! Arguments after `backups` choose the tests whose names contain them.

mod chain;
mod failover;
mod fixture;
mod identity;
mod lag;
mod lifecycle;
mod parallel;
mod released;
mod roll_back;
mod store;
mod without_kubernetes;

use std::process::ExitCode;
use std::time::Instant;

use futures::StreamExt as _;
use futures::future::LocalBoxFuture;

use crate::test_cluster::postgres_binaries;
use fixture::BackedUpCluster;

type Test = for<'a> fn(&'a BackedUpCluster) -> LocalBoxFuture<'a, anyhow::Result<()>>;

const TESTS: [(&str, Test); 15] = [
    ("without-kubernetes", |it| Box::pin(without_kubernetes::page_brings_the_data_back(it))),
    ("archive-after-failover", |it| Box::pin(failover::unmarked_segment_is_archived(it))),
    ("archive-in-parallel", |it| Box::pin(parallel::overtaken_segment_is_archived(it))),
    ("archive-with-a-hole", |it| Box::pin(failover::window_begins_after_a_hole(it))),
    ("identity-instead-of-keys", |it| Box::pin(identity::replaces_keys(it))),
    ("identity-for-a-restore", |it| Box::pin(identity::serves_a_restore(it))),
    ("store-without-tls", |it| Box::pin(identity::plain_http_is_explicit(it))),
    ("history-is-renewed", |it| Box::pin(lifecycle::history_is_renewed(it))),
    ("info-files-are-lost", |it| Box::pin(lifecycle::info_files_are_lost(it))),
    ("rolled-back-on-one-timeline", |it| Box::pin(roll_back::on_one_timeline(it))),
    ("rolled-back-over-a-switchover", |it| Box::pin(roll_back::over_a_switchover(it))),
    ("archive-falls-behind", |it| Box::pin(lag::is_reported(it))),
    ("chain-newest-rows", |it| Box::pin(chain::newest_rows_return(it))),
    ("chain-doubts", |it| Box::pin(chain::doubts_are_not_none(it))),
    ("released-repositories", |it| Box::pin(released::repositories_are_restored(it))),
];
/// These tests run only with `--all`, or by name.
const LONG: [&str; 2] = ["chain-doubts", "store-without-tls"];
/// The tests mostly wait, so several run at once.
const AT_ONCE: usize = 4;
/// The first test runs its cluster in the loopback network `127.1.<number>.0/24`, the others in the next ones.
const FIRST_NETWORK: u8 = 200;

pub(crate) fn main() -> ExitCode {
    let (flags, words): (Vec<_>, Vec<_>) = std::env::args().skip(2).partition(|word| word == "--all");
    let (binaries, is_all) = (&postgres_binaries(), !flags.is_empty());
    let is_chosen = |name: &str| {
        words.iter().any(|word| name.contains(word))
            || (words.is_empty() && (is_all || !LONG.contains(&name)))
    };
    let chosen = (FIRST_NETWORK..=u8::MAX).zip(TESTS).filter(|(_, (name, _))| is_chosen(name));
    let runs = futures::stream::iter(chosen).map(|(network, (name, test))| async move {
        let (cluster, start) = (BackedUpCluster::new(network, binaries).await, Instant::now());
        cluster.report(name, start, &test(&cluster).await)
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let results: Vec<bool> = runtime.block_on(runs.buffer_unordered(AT_ONCE).collect());
    let failed = results.iter().filter(|passed| !**passed).count();
    println!("{} passed, {failed} failed", results.len() - failed);
    if failed == 0 && !results.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
