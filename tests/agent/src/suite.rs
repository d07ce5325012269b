//! Lists the tests. `cargo xtask test agent` starts this program once for each, in namespaces of its own. A test's
//! kind tells xtask when to run it and what it needs.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use libtest_mimic::{Arguments, Trial};
use postgres::Binaries;

use crate::faults::{
    damaged_files, disks, full_volumes, late_watches, load, locked_catalog, rejoin, separate_duties,
    stuck_receiver, waiting_commits,
};
use crate::test_cluster::{TestCluster, postgres_binaries};
use crate::{
    authority, backups, collations, corrections, crashes, databases, dirty_pages, hba_secret, import,
    logical_slots, major_upgrade, parameters, passwords, pools, proxy, slow, strangers, subscriptions,
};

/// A test runs its cluster in the loopback network `127.1.<NETWORK>.0/24`.
pub(crate) const NETWORK: u8 = 200;
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn main() -> ExitCode {
    // The slowest come first, so that the others run beside them.
    let trials = [
        crashes::trials(),
        vec![on_new_cluster("slow-operations", slow::scenario).with_kind("long")],
        vec![on_new_cluster("slow-switchover", slow::switch_over_with_dirty_pages).with_kind("long")],
        vec![on_new_cluster("slow-stop", slow::stop_with_dirty_pages).with_kind("long")],
        vec![on_new_cluster("stuck-receiver", stuck_receiver::scenario).with_kind("long")],
        vec![on_new_cluster("late-watches", late_watches::scenario).with_kind("long")],
        vec![on_new_cluster("subscriptions", subscriptions::scenario).with_kind("long")],
        major_upgrade::trials(),
        import::trials(),
        full_volumes::trials(),
        disks::trials(),
        waiting_commits::trials(),
        rejoin::trials(),
        load::trials(),
        locked_catalog::trials(),
        separate_duties::trials(),
        pools::trials(),
        logical_slots::trials(),
        backups::trials(),
        vec![
            on_new_cluster("passwords", passwords::scenario),
            on_new_cluster("collations", collations::scenario).with_kind("long major=17"),
            on_new_cluster("databases", databases::scenario),
            on_new_cluster("one-more-role", databases::neighbours::scenario),
            on_new_cluster("team-logins", databases::logins::scenario),
            on_new_cluster("withdrawn-drops", databases::drops::scenario).with_kind("long"),
            on_new_cluster("parameters-missing-library", parameters::missing_library_is_refused),
            on_new_cluster("parameters-overridden", parameters::overridden_value_is_not_proven),
            on_new_cluster("wrong-hba-line", parameters::wrong_hba_line_stays_refused).with_kind("long"),
            on_new_cluster("wrong-library-value", parameters::wrong_value_of_new_library_is_refused)
                .with_kind("long"),
            on_new_cluster("automatic-value", parameters::automatic_value_needs_no_restart)
                .with_kind("long major=17"),
            on_new_cluster("lost-module", collations::lost_module_is_refused).with_kind("long"),
            on_new_cluster("strangers", strangers::scenario),
            on_new_cluster("authority", authority::scenario),
            on_new_cluster("hba-secret", hba_secret::scenario),
            on_new_cluster("log-records", databases::logs::records),
            on_new_cluster("log-tools", databases::logs::tools).with_kind("major=17"),
            on_new_cluster("log-idle", databases::logs::idle).with_kind("long"),
            on_new_cluster("dirty-pages", dirty_pages::scenario),
        ],
        damaged_files::trials(),
        corrections::trials(),
        proxy::trials(),
    ];
    // Tests of one process would use the same addresses.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, trials.into_iter().flatten().collect()).exit_code()
}

pub(crate) fn trial(name: &str, test: impl AsyncFnOnce(&Binaries) -> Result<()> + Send + 'static) -> Trial {
    Trial::test(name, || {
        runtime().block_on(test(&postgres_binaries())).map_err(|error| format!("{error:#}").into())
    })
}

pub(crate) fn on_new_cluster(
    name: &str,
    test: impl AsyncFnOnce(&TestCluster) -> Result<()> + Send + 'static,
) -> Trial {
    trial(name, async |binaries| {
        let cluster = TestCluster::new(NETWORK, binaries).await;
        unless_hanging(test(&cluster)).await.inspect_err(|_| cluster.print_logs())
    })
}

pub(crate) async fn unless_hanging(test: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::time::timeout(TEST_TIMEOUT, test).await.context("it hangs")?
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}
