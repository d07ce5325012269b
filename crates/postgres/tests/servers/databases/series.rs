//! A seeded property test: the rights after any series of edits are those of the last manifests in a new cluster.
//!
//! Each series runs on one set of roles with a database. A second set then gets only the final manifests and tables.
//! Each role of both sets logs in and tries the same statements. A refused edit counts only with what it takes away,
//! and [`model`] must have predicted the refusal.

mod model;
mod probe;
mod run;
mod steps;

use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::resources::trusting;
use super::*;

/// Each step of shrinking runs a series.
const MOST_SHRINKS: usize = 500;

/// Panics with the smallest failing series that it finds. Returns the refusals of the series.
async fn check_seed(one: &PgMember, session: &Session, seed: u64) -> Vec<model::Refusal> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let mut runner =
        TestRunner::new_with_rng(Config::default(), TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let mut tree = steps::series().new_tree(&mut runner).unwrap();
    let mut failure = match run::check(one, session, &tree.current()).await {
        Ok(refusals) => return refusals,
        Err(why) => (tree.current(), why),
    };
    let mut has_failed = true;
    for _ in 0..MOST_SHRINKS {
        if !(if has_failed { tree.simplify() } else { tree.complicate() }) {
            break;
        }
        let outcome = run::check(one, session, &tree.current()).await;
        has_failed = outcome.is_err();
        if let Err(why) = outcome {
            failure = (tree.current(), why);
        }
    }
    panic!("seed {seed}: {}\nafter {:?}", failure.1, failure.0);
}

each_major!(rights_depend_only_on_the_last_manifests, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    for seed in 0..8 {
        check_seed(&one, &session, seed).await;
    }
});

each_major!(long_rights_depend_only_on_the_last_manifests_in_2000_series, async |lab| {
    let one = trusting(&lab).await;
    let session = one.session().await;
    let mut counts = std::collections::BTreeMap::<_, usize>::new();
    for seed in 0..2000 {
        for refusal in BTreeSet::from_iter(check_seed(&one, &session, seed).await) {
            *counts.entry(refusal).or_default() += 1;
        }
        // The runner takes a test that prints nothing for a long time for a hung one.
        if seed % 100 == 99 {
            println!("{} series have passed; those with each refusal: {counts:?}", seed + 1);
        }
    }
    assert_eq!(counts.len(), model::Refusal::COUNT, "some refusal was never drawn");
});
