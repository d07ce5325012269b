//! Newtypes for the protocol's numbers and identities, so that they cannot be mixed up.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The number of a leader's term. Each election raises it, and a leader may also raise it by itself (I6).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The lowest epoch that the next leader can have.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A PostgreSQL timeline id, starting at 1. No two leaders write to the same timeline (I11).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timeline(pub u32);

impl Timeline {
    /// The timeline with which the name of a WAL segment or a history file begins.
    pub fn of_wal_file(name: &str) -> Option<Self> {
        u32::from_str_radix(name.get(..8)?, 16).ok().map(Self)
    }

    /// The timeline of a history file; `None` for other files.
    pub fn of_history_file(name: &str) -> Option<Self> {
        Self::of_wal_file(name.strip_suffix(".history")?)
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A byte position in the WAL. It is formatted like PostgreSQL's `pg_lsn`, such as `16/B374D848`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a write-ahead log position such as 16/B374D848")]
pub struct InvalidLsn(pub String);

impl FromStr for Lsn {
    type Err = InvalidLsn;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidLsn(text.to_owned());
        let (high, low) = text.split_once('/').ok_or_else(invalid)?;
        let high = u32::from_str_radix(high, 16).map_err(|_| invalid())?;
        let low = u32::from_str_radix(low, 16).map_err(|_| invalid())?;
        Ok(Self(u64::from(high) << 32 | u64::from(low)))
    }
}

impl Serialize for Lsn {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Lsn {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The end of a member's WAL. Positions are ordered by timeline, then by LSN (§4 step 4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The timeline of the last WAL record.
    pub timeline: Timeline,
    /// The end of the last valid WAL record.
    pub lsn: Lsn,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.lsn, self.timeline)
    }
}

macro_rules! hex_identity {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u64::from_str_radix(text, 16).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

hex_identity! {
    /// A random number that identifies a volume. It is stored beside the data directory. A wiped volume gets
    /// a new number, and so counts as a different member (I3, I10).
    Incarnation
}
hex_identity! {
    /// A random number for each start of the supervisor. It distinguishes two lives of the same pod (K3).
    Boot
}

/// A pod's name, such as `pg-0`. The name alone never identifies a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberName(pub String);

impl MemberName {
    /// The ordinal at the end of the name. Names without one sort last.
    pub fn ordinal(&self) -> u32 {
        self.0.rsplit_once('-').and_then(|(_, tail)| tail.parse().ok()).unwrap_or(u32::MAX)
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a member: its pod's name and its volume's incarnation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId {
    pub name: MemberName,
    pub incarnation: Incarnation,
}

impl MemberId {
    /// The member's `application_name` and slot name: `m_` followed by 16 hexadecimal digits. In this format,
    /// PostgreSQL's case folding and truncation cannot make two names equal (§2).
    pub fn application_name(&self) -> String {
        application_name(self.incarnation)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.name, self.incarnation)
    }
}

/// The name that a member uses as its `application_name`, for its slot and for its replication role.
pub fn application_name(incarnation: Incarnation) -> String {
    format!("m_{incarnation}")
}

/// The `application_name` of a passive member. `synchronous_standby_names` never lists such a name, so the
/// member acknowledges nothing. Its slot and its role have the usual name.
pub fn passive_application_name(incarnation: Incarnation) -> String {
    format!("s_{incarnation}")
}

/// A Lease's `resourceVersion`. It is opaque to the protocol. Only the elector orders versions, as numbers.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(pub String);

/// An instant of this machine's boot-time clock (`CLOCK_BOOTTIME`), in nanoseconds. Instants of two machines
/// are never compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Instant(pub u64);

impl Instant {
    /// Time from `earlier` to this instant; zero when `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    #[must_use]
    pub fn after(self, by: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Subtracts `by` from this instant. Saturates at zero, which is when the machine booted.
    #[must_use]
    pub fn before(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_lsn_reads_back_what_it_prints() {
        for n in [0, 1, 0x16_B374_D848, u64::MAX] {
            assert_eq!(Lsn(n).to_string().parse::<Lsn>().unwrap(), Lsn(n));
        }
        assert!("16".parse::<Lsn>().is_err() && "g/0".parse::<Lsn>().is_err());
    }

    #[test]
    fn the_name_of_a_wal_file_begins_with_its_timeline() {
        let read = |name| (Timeline::of_wal_file(name), Timeline::of_history_file(name));
        assert_eq!(read("0000000A00000016000000B3"), (Some(Timeline(10)), None));
        assert_eq!(read("0000000A.history"), (Some(Timeline(10)), Some(Timeline(10))));
        assert_eq!(read("archive_status"), (None, None));
    }

    #[test]
    fn a_later_timeline_beats_a_longer_log() {
        let old = Position { timeline: Timeline(1), lsn: Lsn(900) };
        let new = Position { timeline: Timeline(2), lsn: Lsn(100) };
        assert!(new > old);
    }
}
