//! Decides which tests a command line chooses.

use clap::ValueEnum as _;

use super::case::{TestCase, Tier};
use super::layers::Layer;
use super::results::FailedTests;

/// The command that chooses the tests, unless it names a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scope {
    Check,
    Test,
    Ci,
    /// `test --all`.
    All,
    /// `test --stale` and `test --changed`.
    Ledger,
}

impl Scope {
    pub(super) fn has_layer(self, layer: Layer) -> bool {
        match layer {
            Layer::Tidy => matches!(self, Self::Check | Self::Ci | Self::All),
            Layer::Unit | Layer::Chart | Layer::Sim => self != Self::Ci,
            Layer::Postgres | Layer::Agent | Layer::Operator => {
                matches!(self, Self::Test | Self::All | Self::Ledger)
            }
            Layer::E2e => matches!(self, Self::Ci | Self::All | Self::Ledger),
            Layer::Environments => matches!(self, Self::All | Self::Ledger),
            Layer::Packaging => self == Self::Ledger,
        }
    }

    fn tier(self) -> Tier {
        match self {
            Self::Check => Tier::Check,
            Self::Test | Self::Ci => Tier::Ci,
            Self::All | Self::Ledger => Tier::Long,
        }
    }
}

pub(super) struct Selection {
    pub(super) layer: Option<Layer>,
    pub(super) names: Vec<String>,
    pub(super) is_exact: bool,
    pub(super) scope: Scope,
    pub(super) major: Option<u8>,
    pub(super) failed: Option<FailedTests>,
}

impl Selection {
    pub(super) fn layers(&self) -> Vec<Layer> {
        Layer::value_variants().iter().copied().filter(|layer| self.has_layer(*layer)).collect()
    }

    fn has_layer(&self, layer: Layer) -> bool {
        match (self.layer, &self.failed) {
            (Some(named), _) => named == layer,
            (None, Some(failed)) => failed.has_layer(layer),
            (None, None) => self.scope.has_layer(layer),
        }
    }

    pub(super) fn choose(&self, layer: Layer, mut tests: Vec<TestCase>) -> Vec<TestCase> {
        tests.retain(|case| self.has_test(layer, case));
        tests
    }

    pub(super) fn unmatched_names(&self, chosen: &[TestCase]) -> Vec<&String> {
        self.names.iter().filter(|name| !chosen.iter().any(|case| self.matches(name, case))).collect()
    }

    fn matches(&self, name: &str, case: &TestCase) -> bool {
        if self.is_exact {
            case.name == name || case.name.split('@').next() == Some(name)
        } else {
            case.name.contains(name)
        }
    }

    fn has_test(&self, layer: Layer, case: &TestCase) -> bool {
        let is_named_whole = self.names.contains(&case.name);
        let is_named = self.names.iter().any(|name| self.matches(name, case));
        if !is_named && !self.names.is_empty()
            || self.major.zip(case.major()).is_some_and(|(one, other)| one != other)
        {
            return false;
        }
        match &self.failed {
            Some(failed) if failed.has_test(layer, &case.name) => true,
            Some(failed) if !failed.has_setup(layer) => false,
            _ => {
                let tier = self.scope.tier();
                let has_other_majors = tier == Tier::Long || self.major.is_some() || is_named_whole;
                let has_other_variants = tier == Tier::Long
                    || self.names.iter().any(|name| name.contains('@') && self.matches(name, case));
                (is_named || case.tier <= tier)
                    && (has_other_majors || !case.is_on_other_major)
                    && (has_other_variants || !case.is_other_variant)
                    && (self.scope != Scope::Ledger || case.ledger_row().is_some())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::Need;
    use super::*;

    fn chosen(names: &[&str], change: impl FnOnce(&mut Selection)) -> String {
        let case = |name, major| TestCase::process(name, |_| unreachable!()).needing(Need::Servers(major));
        let other = TestCase { is_on_other_major: true, ..case("15::a", 15) };
        let tests = vec![
            case("17::a", 17),
            case("17::ab", 17).in_tier(Tier::Long),
            other,
            case("17::a", 17).variant("x", |_| Ok(())).unwrap(),
        ];
        let names = names.iter().map(ToString::to_string).collect();
        let mut selection =
            Selection { layer: None, names, is_exact: false, scope: Scope::Test, major: None, failed: None };
        change(&mut selection);
        selection.choose(Layer::Agent, tests).into_iter().map(|case| case.name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_request_runs_long_tests_and_other_majors() {
        assert_eq!(chosen(&[], |_| ()), "17::a");
        assert_eq!(chosen(&[], |it| it.scope = Scope::All), "17::a 17::ab 15::a 17::a@x");
        assert_eq!(chosen(&[], |it| it.major = Some(15)), "15::a");
        assert_eq!(chosen(&["a"], |_| ()), "17::a 17::ab");
        assert_eq!(chosen(&["15::a", "17::a"], |it| it.is_exact = true), "17::a 15::a");
    }

    #[test]
    fn a_variant_is_chosen_by_its_suffix_and_by_a_sweep() {
        assert_eq!(chosen(&["@x"], |_| ()), "17::a@x");
        assert_eq!(chosen(&[], |it| it.scope = Scope::Ledger), "17::ab 17::a@x");
    }

    #[test]
    fn ci_runs_no_layer_twice_and_the_ledger_covers_the_others() {
        for &layer in Layer::value_variants() {
            let [test, ci, ledger] = [Scope::Test, Scope::Ci, Scope::Ledger].map(|it| it.has_layer(layer));
            assert!(!(test && ci) && (test || ci || ledger), "{layer}");
        }
    }

    #[test]
    fn failures_are_chosen_whatever_their_tier_and_a_failed_setup_stands_for_its_layer() {
        let after = |text| chosen(&[], |it| it.failed = Some(FailedTests::parse(text)));
        assert_eq!(after("agent 17::ab\nagent 15::a\npostgres 17::a\n"), "17::ab 15::a");
        assert_eq!(after("agent (setup)\n"), "17::a");
    }
}
