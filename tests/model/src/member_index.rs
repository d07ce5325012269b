//! Member indexes and sets of them. There are at most three members, so no index can be out of range.

use std::fmt;

use ha::{Incarnation, MemberId, MemberName};

/// One of at most three members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberIndex {
    /// `pg-0`.
    A,
    /// `pg-1`.
    B,
    /// `pg-2`.
    C,
}

impl MemberIndex {
    pub const ALL: [Self; 3] = [Self::A, Self::B, Self::C];

    /// The first `n`.
    pub fn first(n: usize) -> impl Iterator<Item = Self> + Clone {
        Self::ALL.into_iter().take(n)
    }

    pub const fn ordinal(self) -> u8 {
        match self {
            Self::A => 0,
            Self::B => 1,
            Self::C => 2,
        }
    }

    pub fn name(self) -> MemberName {
        MemberName(format!("pg-{}", self.ordinal()))
    }

    /// The incarnation: no volume is lost in the model.
    pub const fn incarnation(self) -> Incarnation {
        Incarnation(0xA0 + self.ordinal() as u64)
    }

    pub fn id(self) -> MemberId {
        MemberId { name: self.name(), incarnation: self.incarnation() }
    }

    /// The member with this incarnation.
    pub fn of(incarnation: Incarnation) -> Option<Self> {
        Self::ALL.into_iter().find(|who| who.incarnation() == incarnation)
    }
}

/// One thing for each member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct PerMember<T>(pub [T; 3]);

impl<T> PerMember<T> {
    pub const fn of(&self, who: MemberIndex) -> &T {
        let [a, b, c] = &self.0;
        match who {
            MemberIndex::A => a,
            MemberIndex::B => b,
            MemberIndex::C => c,
        }
    }

    pub const fn of_mut(&mut self, who: MemberIndex) -> &mut T {
        let [a, b, c] = &mut self.0;
        match who {
            MemberIndex::A => a,
            MemberIndex::B => b,
            MemberIndex::C => c,
        }
    }

    /// Made from each member.
    pub fn from_fn(mut make: impl FnMut(MemberIndex) -> T) -> Self {
        Self(MemberIndex::ALL.map(&mut make))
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

    /// The members in order.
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
