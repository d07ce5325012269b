//! The questions that a client can ask an agent, and their answers. Questions use the peer channel, the same
//! port on which agents announce their state to each other.
//!
//! The client and the agent may run different versions. So the format of an existing answer never changes,
//! and a new kind of answer needs a new question. An unknown question makes the agent disconnect.

use ha::Kept;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "question", rename_all = "camelCase")]
pub enum Question {
    /// Asks the member for its copy of the record, after the Lease that stored the record was deleted (§2).
    LostRecord,
    /// Asks for the newest record that the member knows, whatever the Lease holds (K14). From revision 3 on.
    NewestRecord,
}

impl Question {
    /// Returns `None` if the frame holds anything other than a known question.
    pub fn from_frame(frame: &[u8]) -> Option<Self> {
        serde_json::from_slice(frame).ok()
    }
}

/// The answer to either [`Question`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecordReply {
    /// The member's copy of the record. `None` if the member has a stalled main loop. For
    /// [`Question::LostRecord`], also if the member still finds the Lease or is writing the Lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<Kept>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;

    use ha::{
        Boot, Electorate, Epoch, HistoryEntry, Incarnation, LeaderId, Lsn, MemberId, MemberName, Phase,
        Record, Timeline,
    };

    #[test]
    fn announcements_and_unknown_questions_are_not_parsed_as_questions() {
        let asked = serde_json::to_vec(&Question::LostRecord).unwrap();
        assert_eq!(asked, br#"{"question":"lostRecord"}"#);
        assert_eq!(Question::from_frame(&asked), Some(Question::LostRecord));
        for other in [&br#"{"member":{"name":"pg-0"}}"#[..], br#"{"question":"another"}"#, b"rubbish", b""] {
            assert_eq!(Question::from_frame(other), None);
        }
        let nothing: RecordReply = serde_json::from_slice(br"{}").unwrap();
        assert_eq!(nothing, RecordReply { kept: None });
    }

    /// Uses the longest valid names, the largest numbers, and more members than a cluster can have.
    #[test]
    fn the_longest_record_fits_and_comes_back_as_it_was() {
        let member = |n: u64| MemberId {
            name: MemberName(format!("{}-{n}", "p".repeat(40))),
            incarnation: Incarnation(u64::MAX - n),
        };
        let members = (0..32).map(member).collect();
        let electorate = Electorate::new(member(40), members, u32::MAX);
        let entry = |n: u64| HistoryEntry {
            epoch: Epoch(u64::MAX - n),
            timeline: Timeline(u32::MAX),
            fork_lsn: Some(Lsn(u64::MAX)),
            parent: Some(Timeline(u32::MAX)),
        };
        let record = Record {
            phase: Phase::Running,
            system_identifier: Some(7_710_892_149_182_922_774),
            generation: u64::MAX,
            epoch: Epoch(u64::MAX),
            leader: Some(LeaderId {
                name: member(40).name,
                pod_uid: "u".repeat(36),
                boot: Boot(u64::MAX),
                incarnation: member(40).incarnation,
                node: "n".repeat(253),
                stopped: true,
            }),
            electorates: vec![electorate.clone(), electorate.clone(), electorate],
            history: (0..64).map(entry).collect(),
            history_count: u64::MAX,
            ..Record::uninitialised("c".repeat(36))
        };
        let kept = Kept {
            member: member(0),
            cluster_uid: "c".repeat(36),
            record: Some(record),
            boot: ha::Boot(1),
            older_life: false,
            sealed_below: None,
        };
        let answer = RecordReply { kept: Some(kept) };
        let frame = frame::encode(&answer).unwrap();
        assert!(frame.len() < frame::MAX_FRAME / 2, "{} bytes", frame.len());
        assert_eq!(serde_json::from_slice::<RecordReply>(&frame[4..]).unwrap(), answer);
    }
}
