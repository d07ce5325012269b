//! Member indexes and sets of them. There are at most three members, so no index can be out of range.

use std::fmt;

use ha::{Incarnation, MemberId, MemberName};

/// The members `pg-0`, `pg-1` and `pg-2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum MemberIndex {
    #[default]
    A,
    B,
    C,
}

impl MemberIndex {
    pub const ALL: [Self; 3] = [Self::A, Self::B, Self::C];

    pub fn first(n: usize) -> impl Iterator<Item = Self> + Clone {
        Self::ALL.into_iter().take(n)
    }

    pub const fn ordinal(self) -> u8 {
        self as u8
    }

    pub fn name(self) -> MemberName {
        MemberName(format!("pg-{}", self.ordinal()))
    }

    /// A constant for each member, because no volume is ever lost in the model.
    pub const fn incarnation(self) -> Incarnation {
        Incarnation(0xA0 + self.ordinal() as u64)
    }

    pub fn id(self) -> MemberId {
        MemberId { name: self.name(), incarnation: self.incarnation() }
    }

    pub fn of(incarnation: Incarnation) -> Option<Self> {
        Self::ALL.into_iter().find(|who| who.incarnation() == incarnation)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct PerMember<T>(pub [T; 3]);

impl<T> PerMember<T> {
    pub const fn of(&self, who: MemberIndex) -> &T {
        &self.0[who as usize]
    }

    pub const fn of_mut(&mut self, who: MemberIndex) -> &mut T {
        &mut self.0[who as usize]
    }

    pub fn from_fn(make: impl FnMut(MemberIndex) -> T) -> Self {
        Self(MemberIndex::ALL.map(make))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct MemberSet(u8);

impl MemberSet {
    #[must_use]
    pub const fn with(self, who: MemberIndex) -> Self {
        Self(self.0 | 1 << who.ordinal())
    }

    pub const fn contains(self, who: MemberIndex) -> bool {
        self.0 & 1 << who.ordinal() != 0
    }

    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn iter(self) -> impl Iterator<Item = MemberIndex> {
        MemberIndex::ALL.into_iter().filter(move |who| self.contains(*who))
    }
}

impl FromIterator<MemberIndex> for MemberSet {
    fn from_iter<I: IntoIterator<Item = MemberIndex>>(members: I) -> Self {
        members.into_iter().fold(Self::default(), Self::with)
    }
}

impl fmt::Debug for MemberSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
