//! Draws the rounds. It prefers the entries and pairs that it has tried least.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::counts::Counts;
use super::dice::Dice;
use super::entry::{Entry, EntryKind};
use super::expected::Expected;
use super::steps::{Overlap, Round, Step, Trigger, find_entry};
use super::table;

pub(super) struct Draw {
    dice: Dice,
    entries: Vec<&'static Entry>,
    /// This counts what was drawn, and not what took effect, so that timing does not change the draw.
    tried: Counts,
}

impl Draw {
    /// If `only` is empty, the whole table is drawn from.
    pub(super) fn new(seed: u64, only: &[String]) -> Result<Self> {
        let mut entries = only.iter().map(|name| find_entry(name)).collect::<Result<Vec<_>>>()?;
        if entries.is_empty() {
            entries = table::entries().collect();
        }
        let has_operation = entries.iter().any(|entry| entry.kind == EntryKind::Operation);
        ensure!(has_operation, "each round begins with an operation, so add one to --only");
        // The seed itself draws the first manifest.
        Ok(Self { dice: Dice::new(!seed), entries, tried: Counts::default() })
    }

    pub(super) fn note_tried(&mut self, earlier: Counts) {
        self.tried.absorb(earlier);
    }

    /// Returns `None` if no operation is possible in this state.
    pub(super) fn next_round(&mut self, expected: &Expected) -> Option<Round> {
        let possible: Vec<_> =
            self.entries.iter().copied().filter(|it| (it.may_be_drawn)(expected)).collect();
        let operations = possible.iter().copied().filter(|entry| entry.kind == EntryKind::Operation);
        let first = draw_step(&mut self.dice, operations, |entry| self.tried.of_entry(entry))?;
        let second = if self.dice.one_in(3) { None } else { self.draw_overlap(first.entry, &possible) };
        let round = Round { first, second };
        self.tried.note(&round.entries());
        Some(round)
    }

    fn draw_overlap(&mut self, first: &Entry, possible: &[&'static Entry]) -> Option<Overlap> {
        // Faults only ever come second, so they get most of these turns.
        let kind = if self.dice.one_in(3) { EntryKind::Operation } else { EntryKind::Fault };
        let partners = possible.iter().copied().filter(|second| may_meet(first, second));
        let rank = |it: &Entry| (it.kind != kind, self.tried.of_pair(first, it), self.tried.of_entry(it));
        let step = draw_step(&mut self.dice, partners, rank)?;
        let sign = self.dice.pick(first.shows.iter().copied()).filter(|_| self.dice.one_in(2));
        // Some operations take a second, and others a minute.
        let longest = self.dice.pick([500, 3000, 15_000])?;
        let delay = Duration::from_millis(self.dice.below(longest));
        Some(Overlap { step, trigger: sign.map_or(Trigger::After(delay), Trigger::On) })
    }
}

/// Draws one of the candidates with the lowest rank.
fn draw_step<R: Ord>(
    dice: &mut Dice,
    candidates: impl Iterator<Item = &'static Entry> + Clone,
    rank: impl Fn(&Entry) -> R,
) -> Option<Step> {
    let lowest = candidates.clone().map(&rank).min()?;
    let entry = dice.pick(candidates.filter(|entry| rank(entry) == lowest))?;
    Some(Step { entry, choice: dice.below(1000) })
}

pub(super) fn may_meet(first: &Entry, second: &Entry) -> bool {
    let has = |names: &[&str], entry: &Entry| names.contains(&entry.name) || names.contains(&"*");
    let is_excused = table::NEVER_DRAWN.iter().any(|pairs| {
        has(pairs.these, first) && has(pairs.those, second)
            || has(pairs.these, second) && has(pairs.those, first)
    });
    first.name != second.name && !is_excused
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::life::entry::Excuse;
    use crate::life::expected::MOST_MEMBERS;
    use crate::life::setup::draw_first_state;

    fn rounds(seed: u64, only: &[&str], count: usize) -> Vec<Round> {
        let expected = draw_first_state(&mut Dice::new(seed), false);
        let only: Vec<String> = only.iter().map(|name| (*name).to_owned()).collect();
        let mut draw = Draw::new(seed, &only).unwrap();
        (0..count).map(|_| draw.next_round(&expected).unwrap()).collect()
    }

    #[test]
    fn a_seed_decides_its_rounds() {
        let text = |seed| rounds(seed, &[], 20).iter().map(Round::to_string).collect::<Vec<_>>();
        assert_eq!(text(1), text(1));
        assert_ne!(text(1), text(2));
    }

    #[test]
    fn two_of_three_rounds_have_an_allowed_pair() {
        let drawn = rounds(3, &[], 900);
        let pairs: Vec<_> = drawn.iter().map(Round::entries).filter(|entries| entries.len() == 2).collect();
        assert!((520..660).contains(&pairs.len()), "{}", pairs.len());
        assert!(pairs.iter().all(|pair| pair[0].kind == EntryKind::Operation && may_meet(pair[0], pair[1])));
    }

    #[test]
    fn no_pair_is_repeated_while_another_is_untried() {
        let only = ["backup", "primary-crashes", "standby-crashes", "pod-deleted"];
        for seed in 0..20 {
            let drawn = rounds(seed, &only, 30);
            let seconds = drawn.iter().filter_map(|round| Some(round.second?.step.entry.name));
            assert_eq!(seconds.take(3).collect::<BTreeSet<_>>(), only[1..].iter().copied().collect());
        }
    }

    #[test]
    fn a_choice_of_entries_needs_known_names_and_an_operation() {
        assert!(Draw::new(1, &["no-such-entry".to_owned()]).is_err());
        assert!(Draw::new(1, &["primary-crashes".to_owned()]).is_err());
    }

    #[test]
    fn first_manifests_are_small_clusters() {
        for seed in 0..200 {
            let mut members = 0;
            for site in draw_first_state(&mut Dice::new(seed), seed % 2 == 0).sites {
                members += site.members();
                serde_json::from_value::<api::PostgresCluster>(site.manifest).unwrap();
            }
            assert!((2..=MOST_MEMBERS).contains(&members), "seed {seed}");
        }
    }

    #[test]
    fn each_pair_that_is_never_drawn_has_its_excuse() {
        for pairs in table::NEVER_DRAWN {
            for name in pairs.these.iter().chain(pairs.those).filter(|name| **name != "*") {
                find_entry(name).unwrap();
            }
            match pairs.excuse {
                Excuse::Manual { page, sentence } => {
                    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
                    assert!(std::fs::read_to_string(path).unwrap().contains(sentence), "{page}: {sentence}");
                }
                Excuse::KnownFault(description) => assert!(!description.is_empty()),
            }
        }
    }
}
