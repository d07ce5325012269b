//! Tests that the simulator is deterministic: a seed always gives the same trace and the same events at the
//! same times. Otherwise a failing seed could not be replayed. The tests vary the process, its environment
//! and the number of threads.

use std::fmt::Write;
use std::process::Command;

use sim::{Feature, SeedKind, run::digest};

const SEEDS: u64 = 2;

fn kinds() -> [(SeedKind, &'static [&'static str]); 5] {
    let plain = SeedKind::default();
    [
        (plain, &[]),
        (SeedKind { focus: &["promotion", "change"], ..plain }, &["--focus", "promotion,change"]),
        (
            SeedKind { focus: &["renewal"], ..SeedKind::with(&[Feature::Asynchronous]) },
            &["--with", "asynchronous", "--focus", "renewal"],
        ),
        (SeedKind::with(&[Feature::Pools]), &["--with", "pools"]),
        (SeedKind::with(&[Feature::Upgrades]), &["--with", "upgrades"]),
    ]
}

fn here(kind: SeedKind) -> String {
    (1..=SEEDS).fold(String::new(), |mut all, seed| {
        writeln!(all, "{seed} {:016x}", digest(seed, kind)).expect("memory");
        all
    })
}

fn in_a_process_of_its_own(arguments: &[&str], jobs: &str, home: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_matriarch-sim"))
        .args(["--digest", "--seeds", &SEEDS.to_string(), "--jobs", jobs])
        .args(arguments)
        .env_clear()
        .env("HOME", home)
        .env("TZ", if jobs == "1" { "Asia/Kolkata" } else { "UTC" })
        .output()
        .expect("the simulator starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn one_seed_is_one_world_in_every_process() {
    for (kind, arguments) in kinds() {
        let first = here(kind);
        assert_eq!(first, here(kind), "{kind:?}: twice in one process");
        assert_eq!(first, in_a_process_of_its_own(arguments, "1", "/"), "{kind:?}: alone in a process");
        assert_eq!(first, in_a_process_of_its_own(arguments, "4", "/tmp"), "{kind:?}: on four threads");
    }
}

#[test]
fn another_seed_is_another_world() {
    let worlds: std::collections::BTreeSet<u64> =
        (1..=SEEDS).map(|seed| digest(seed, SeedKind::default())).collect();
    assert_eq!(worlds.len() as u64, SEEDS);
}
