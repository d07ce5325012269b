//! The message that agents send to each other: an announcement for the protocol, and notes for the status and
//! for WAL archiving. Agents ignore unknown fields, so different versions can talk to each other.

use ha::Announcement;
use serde::{Deserialize, Serialize};

use super::notes::MemberNotes;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Message {
    #[serde(flatten)]
    pub(super) announcement: Announcement,
    #[serde(flatten)]
    pub(super) notes: MemberNotes,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, samples, text};

    /// During an upgrade, old and new agents talk to each other.
    #[test]
    fn announcements_of_released_versions_are_understood() {
        for sample in samples("announcements") {
            assert_kept::<Message>(&sample, &text(&sample));
        }
    }
}
