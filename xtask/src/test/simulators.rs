//! The layer `sim` runs four checkers: the protocol's simulator, its model checker, and the simulators of the
//! elector and the proxy. None may find a violation in the unchanged algorithm. `--mutations` switches off one rule
//! at a time, and then each checker must find a violation.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use super::case::{TestCase, Tier};
use super::fixtures::Need;
use crate::sim;

/// Each test with its arguments of `cargo xtask sim`.
const FIXED: &[(&str, Tier, &str)] = &[
    ("protocol::seeds", Tier::Check, "--seeds 150"),
    ("protocol::clone-fails-twice", Tier::Check, "--seeds 1 --from 7104533"),
    ("protocol::voter-is-half-rewound", Tier::Check, "--seeds 1 --from 6453"),
    ("protocol::asynchronous", Tier::Check, "--with asynchronous --seeds 75"),
    ("protocol::proxies", Tier::Check, "--with proxies --seeds 100"),
    ("protocol::asynchronous-proxies", Tier::Check, "--with proxies,asynchronous --seeds 100"),
    ("protocol::pools", Tier::Check, "--with pools --seeds 75"),
    ("protocol::asynchronous-pools", Tier::Check, "--with pools,asynchronous --seeds 75"),
    ("protocol::volumes", Tier::Check, "--with volumes --seeds 60"),
    ("protocol::rolled-back-to-initdb", Tier::Check, "--with volumes --seeds 1 --from 3981"),
    ("protocol::shortened-winner", Tier::Check, "--with volumes --seeds 1 --from 9014"),
    ("protocol::sealed-after-rollback", Tier::Check, "--with volumes --seeds 1 --from 13594"),
    ("protocol::unstored-win", Tier::Check, "--with volumes --seeds 1 --from 2583"),
    ("protocol::late-switchover", Tier::Check, "--with volumes,asynchronous,proxies --seeds 1 --from 158"),
    ("protocol::zones", Tier::Check, "--with zones --seeds 40"),
    ("protocol::needed-standby-diverges", Tier::Check, "--with zones,volumes --seeds 1 --from 1777"),
    ("protocol::logical", Tier::Check, "--with logical --seeds 60"),
    ("protocol::major-upgrades", Tier::Check, "--with upgrades --seeds 200"),
    ("protocol::major-upgrades-pools", Tier::Check, "--with upgrades,pools --seeds 40"),
    ("protocol::major-upgrades-asynchronous", Tier::Check, "--with upgrades,asynchronous,proxies --seeds 60"),
    ("protocol::conversion-rolled-back", Tier::Check, "--with upgrades,volumes --seeds 1 --from 495"),
    ("protocol::removed-member-is-silent", Tier::Check, "--with pools,volumes --seeds 1 --from 8800329"),
    ("protocol::damaged-shadow", Tier::Check, "--with proxies,pools,zones,volumes --seeds 1 --from 4320"),
    ("protocol::diverged-copy-lags", Tier::Check, "--with asynchronous,pools --seeds 1 --from 10501"),
    ("protocol::passive-voter", Tier::Check, "--with pools,logical,volumes --seeds 1 --from 11641"),
    ("protocol::forgotten-win", Tier::Check, "--with proxies,pools,zones,volumes --seeds 1 --from 17592"),
    ("protocol::grows-during-win", Tier::Check, "--with pools --seeds 1 --from 12793"),
    (
        "protocol::passive-after-restore",
        Tier::Check,
        "--with proxies,pools,logical,volumes --seeds 1 --from 1799031705053053",
    ),
    ("protocol::clone-without-record", Tier::Check, "--with volumes --seeds 1 --from 1799551377476004"),
    ("protocol::mixed", Tier::Long, "--mixed --seeds 20000 --per-pair 200"),
    ("protocol::mutations", Tier::Long, "--mutations --check"),
    ("sites::seeds", Tier::Check, "--sites --seeds 50"),
    ("sites::volume-recovers", Tier::Check, "--sites --seeds 1 --from 11764"),
    ("sites::leader-lost-before-rewind", Tier::Check, "--sites --seeds 1 --from 48004"),
    ("sites::damage-after-seal", Tier::Check, "--sites --seeds 1 --from 2725"),
    ("sites::more-seeds", Tier::Long, "--sites --seeds 20000"),
    ("sites::mutations", Tier::Long, "--sites --mutations --seeds 20000"),
    ("model::states", Tier::Long, "--exhaustive"),
    ("model::two-members", Tier::Long, "--exhaustive --bound two"),
    ("model::major-upgrade", Tier::Long, "--exhaustive --bound upgrade-two"),
    ("model::second-major-upgrade", Tier::Long, "--exhaustive --bound upgrade-again"),
    ("model::mutations", Tier::Long, "--exhaustive --mutations"),
    ("elector::seeds", Tier::Check, "--elector --seeds 2000"),
    ("elector::mutations", Tier::Long, "--elector --mutations"),
    ("proxy::seeds", Tier::Check, "--proxy --seeds 30"),
    ("proxy::every-byte", Tier::Check, "--proxy --every-byte --seeds 3 --from 151"),
    ("proxy::pooled", Tier::Check, "--proxy --seeds 10 --from 1000000"),
    ("proxy::execute-shared-statement", Tier::Check, "--proxy --seeds 1 --from 1000100"),
    ("proxy::bind-after-deallocate", Tier::Check, "--proxy --seeds 1 --from 266"),
    ("proxy::bind-after-failed-parse", Tier::Check, "--proxy --seeds 1 --from 5242"),
    ("proxy::terminated-during-reset", Tier::Check, "--proxy --seeds 1 --from 1000028"),
    ("proxy::cancelled-wait-in-pipeline", Tier::Check, "--proxy --seeds 1 --from 5478"),
    ("proxy::rest-of-a-failed-copy", Tier::Check, "--proxy --seeds 1 --from 1000084"),
    ("proxy::crash-during-drain", Tier::Check, "--proxy --seeds 1 --from 22033"),
    ("proxy::mutations", Tier::Long, "--proxy --mutations"),
];

/// These take their seeds from the clock. CI leaves them out, because they could fail a change that is not to
/// blame. A seed that fails is printed with the command that replays it.
const FRESH: [(&str, Range<u64>, &str); 5] = [
    ("fresh::mixed", ANY_SEED, "--mixed --for 4m"),
    ("fresh::mutations", ANY_SEED, "--mutations --safety --seeds 3000"),
    ("fresh::elector", ANY_SEED, "--elector --seeds 400"),
    // The proxy's seeds from 1 000 000 on use transaction pooling.
    ("fresh::proxy", 1..999_000, "--proxy --seeds 300"),
    ("fresh::proxy-pooled", 1_000_000..1 << 40, "--proxy --seeds 100"),
];
const ANY_SEED: Range<u64> = 0..u64::MAX;

pub(super) fn tests() -> Vec<TestCase> {
    let case = |name, tier, arguments: &'static str, fresh_seeds: Option<Range<u64>>| {
        // Only long runs make up for the time of a release build.
        let profile = if tier == Tier::Long { "release" } else { "dev" };
        let case = TestCase::process(name, move |_| {
            let mut simulator = sim::simulator(profile, &arguments.split(' ').collect::<Vec<_>>())?;
            if let Some(Range { start, end }) = fresh_seeds {
                let now = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros())?;
                simulator.arg(format!("--from={}", start + now % (end - start)));
            }
            Ok(simulator)
        });
        case.in_tier(tier).needing(Need::Simulators { profile })
    };
    let fixed = FIXED.iter().map(|&(name, tier, arguments)| case(name, tier, arguments, None));
    let fresh = FRESH.map(|(name, seeds, arguments)| case(name, Tier::Long, arguments, Some(seeds)));
    fixed.chain(fresh).collect()
}
