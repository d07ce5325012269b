//! The reasons why a member waits.
//!
//! Each reason has a fixed text, which appears in the log and in `/status`. Tests compare these texts.

use serde::{Deserialize, Serialize};

macro_rules! awaited {
    ($($name:ident = $words:literal,)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Awaited {
            $(#[doc = $words] #[serde(rename = $words)] $name,)+
        }
    };
}

awaited! {
    AnsweredSwap = "the outcome of an earlier compare-and-swap",
    Recovery = "the end of crash recovery",
    Promotion = "the end of the promotion",
    EndOfPod = "the end of the pod",
    DataAtRest = "a data directory at rest",
    LookAtRecord = "a look at the record: another member has data",
    LowerOrdinal = "a member of a lower ordinal to initialise the cluster",
    EpochAboveSeal = "an epoch that is not below this member's seal",
    NewerRecord = "a record that is not older than what this member knew before",
    RecordOfTimeline = "a newer record: this log is on a later timeline",
    LeaderServes = "the recorded leader to serve",
    OpenGate = "the recorded leader to open its gate, or a moment",
    HigherEpoch = "the leader, which is heard, to raise its epoch over this member's seal",
    LeaderToCopy = "a leader to copy from",
    CommittedEpoch = "the leader's epoch to be committed before rewinding to it",
    LeaderWithoutMe = "the leader to leave this member out of its electorate before its copy is replaced",
    AnotherCopy = "another good copy besides the leader's before a half-rewound one is rebuilt",
    HumanForLostData = "a human: the data directory of a recorded member is gone",
    HumanForHalfRewound = "a human: a half-rewound directory is the recorded leader's",
    Standbys = "the standbys, which may elect one of them",
    Successor = "a successor that holds everything",
    NextSwitchover = "half a minute after a hand-over that came to nothing",
    FreshWin = "an election: recorded, but without proof of a fresh win",
    ElectionAfterStream = "an election: the stream was opened again after the win",
    ElectionAfterMove = "an election: the log does not end where it was won",
    RecordToServe = "the record, before anybody is served",
    NamesInForce = "the names to be in force",
    FenceXid = "the first transaction id of this term",
    Acknowledgers = "enough standbys to acknowledge, since writes block without them",
    EndOfLease = "the lease of the recorded leader to end",
    RenewedLease = "the lease to be renewed",
}

#[cfg(test)]
mod tests {
    use super::Awaited;

    #[test]
    fn a_wait_reason_serializes_as_its_text() {
        let said = serde_json::to_string(&Awaited::Successor).unwrap();
        assert_eq!(said, r#""a successor that holds everything""#);
        assert_eq!(serde_json::from_str::<Awaited>(&said).unwrap(), Awaited::Successor);
    }
}
