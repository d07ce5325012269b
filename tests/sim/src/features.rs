//! The features that a world can have, and which of them go together.

use std::fmt;

use clap::ValueEnum;

use crate::dice::Dice;

/// A mixed seed draws each feature with this chance, so that plain worlds stay frequent too.
const FEATURE_PER_MILLE: u64 = 330;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    // Doc comments would switch `--help` to its long form. `protocol-tests.md` describes each feature.
    Asynchronous,
    Proxies,
    Pools,
    Zones,
    Logical,
    Upgrades,
    Volumes,
}

/// The pairs that no world has, each with its reason.
pub const EXCLUDED: [(Feature, Feature, &str); 3] = [
    (Feature::Asynchronous, Feature::Zones, "`acrossZones` has no effect when commits wait for no standby"),
    (Feature::Asynchronous, Feature::Logical, "the CRD refuses logical replication in asynchronous mode"),
    (Feature::Logical, Feature::Upgrades, "the model does not carry logical slots into a new system"),
];

impl Feature {
    fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }
}

/// A set of features. It prints as the value of `--with`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    pub const NONE: Self = Self(0);

    /// Draws the features of a mixed seed. A generator of its own leaves the rest of the seed's world as it
    /// is, so `--with` replays that world, even after the chances have changed.
    pub fn draw(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0xFEA7_0BE5);
        loop {
            let drawn: Self = Feature::all().filter(|_| dice.permille(FEATURE_PER_MILLE)).collect();
            if drawn.conflict().is_none() {
                return drawn;
            }
        }
    }

    /// Every set of two features that is not excluded.
    pub fn allowed_pairs() -> impl Iterator<Item = Self> {
        let pairs_from = |first| {
            Feature::all().filter(move |it| first < *it).map(move |second| Self::from_iter([first, second]))
        };
        Feature::all().flat_map(pairs_from).filter(|pair| pair.conflict().is_none())
    }

    #[must_use]
    pub const fn with(self, feature: Feature) -> Self {
        Self(self.0 | (1 << feature as u32))
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn has(self, feature: Feature) -> bool {
        self.with(feature) == self
    }

    pub fn has_all(self, other: Self) -> bool {
        self.union(other) == self
    }

    /// Why no world has these features together.
    pub fn conflict(self) -> Option<&'static str> {
        EXCLUDED.iter().find(|(one, other, _)| self.has(*one) && self.has(*other)).map(|(.., why)| *why)
    }
}

impl FromIterator<Feature> for Features {
    fn from_iter<T: IntoIterator<Item = Feature>>(features: T) -> Self {
        features.into_iter().fold(Self::NONE, Self::with)
    }
}

impl fmt::Display for Features {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = Feature::all().filter(|it| self.has(*it)).filter_map(|it| it.to_possible_value());
        let names: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
        formatter.pad(&names.join(","))
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "[{self}]")
    }
}
