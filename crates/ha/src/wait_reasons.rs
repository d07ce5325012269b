//! The reasons why a member waits.
//!
//! Each reason has a fixed code, which appears in the log, in decision logs and in `/status`. The codes read
//! like English, but released versions wrote them, so they never change. Users get [`Awaited::sentence`].

use serde::{Deserialize, Serialize};

macro_rules! awaited {
    ($($name:ident = $words:literal,)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Awaited {
            $(#[doc = $words] #[serde(rename = $words)] $name,)+
        }

        impl Awaited {
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The serialized form, which is for programs and developers.
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$name => $words,)+
                }
            }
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
    Checkpoints = "the checkpoints that keep the stop short",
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
    HumanForRole = "a human: the record relies on a passive member",
    SpoolRoom = "room for the spool",
    EndOfSpool = "the release of the last usable WAL",
    EndOfHold = "the end of the hold",
    HaltedDecoding = "the halt of logical decoding",
    Conversion = "the end of the conversion",
    ConvertedMembers = "converted copies on the other members",
    NewImage = "programs of the recorded major version",
    RecordOfUpgrade = "the record that commits the upgrade",
    CloneAfterUpgrade = "a committed epoch of the new system",
    SlowSeals = "the seals of standbys that are still working on them",
    Volume = "a successful probe of the volume",
    RepairTurn = "its turn to be repaired",
    Authority = "a confirmation, before anybody is served",
    Group = "a listing of the group",
    SoleOrigin = "a group without another origin",
    StandbyRecord = "the record of a standby site",
    SiteBackup = "a backup that the tenure continues",
    Rescue = "the rescue of a stranded copy",
    RestoreTurn = "its turn to be restored",
    Takeover = "the best copy to take over",
    ActiveSite = "its site to be active",
}

impl Awaited {
    /// What the member waits for, in the words of a PostgreSQL administrator. "It" is the member.
    #[expect(clippy::too_many_lines, reason = "a table with one entry for each variant")]
    pub const fn sentence(self) -> &'static str {
        match self {
            Self::AnsweredSwap => {
                "it waits for the Kubernetes API server to confirm an update of the cluster's Lease"
            }
            Self::Recovery => "PostgreSQL replays WAL",
            Self::Group => {
                "it reads in the backup repositories which site is active; the condition StandbySiteCurrent says what it finds"
            }
            Self::SoleOrigin => {
                "it accepts clients once every repository shows that the partner site has created no database; see the conditions StandbySiteCurrent and SiteConflict"
            }
            Self::StandbyRecord => {
                "the partner site has taken over, so this one stops and becomes the standby site"
            }
            Self::SiteBackup => "it waits for a backup of the active site that has its major version",
            Self::Rescue => {
                "it may have commits that the active site lacks, and is restored anew once they are in a repository"
            }
            Self::RestoreTurn => {
                "it cannot follow the active site, and is restored anew after another member"
            }
            Self::Takeover => "its site takes over once a member has all that is archived; see status.site",
            Self::ActiveSite => "delayed standbys rest while their site is the standby site",
            Self::Promotion => "it is being promoted to primary",
            Self::EndOfPod => "its pod is terminating",
            Self::DataAtRest => "it waits for PostgreSQL to stop, before the first primary is chosen",
            Self::LookAtRecord => {
                "another member has data already, so it waits to read the leader's name from the cluster's Lease"
            }
            Self::LowerOrdinal => "it waits for a member with a lower number to create the first primary",
            Self::EpochAboveSeal => {
                "it has joined an election, and waits for a leader to be elected or confirmed"
            }
            Self::NewerRecord => {
                "the cluster's Lease is older than one that this member has seen, so it waits for the current one"
            }
            Self::RecordOfTimeline => {
                "its WAL is on a later timeline than the cluster's Lease shows, so it waits for the current Lease"
            }
            Self::LeaderServes => "it waits for the leader to run as primary",
            Self::OpenGate => "it waits a moment, so that the new primary can accept clients first",
            Self::HigherEpoch => {
                "it has stopped streaming for an election, and waits for the leader to confirm that it still leads"
            }
            Self::LeaderToCopy => "it waits for a running primary to clone",
            Self::CommittedEpoch => {
                "it waits with pg_rewind until the new primary has written a checkpoint and its synchronous standbys follow it"
            }
            Self::LeaderWithoutMe => {
                "it is cloned anew once the leader no longer counts it as a synchronous standby"
            }
            Self::AnotherCopy => {
                "its data is replaced once another standby has a good copy, or the leader has run long enough without one"
            }
            Self::HumanForLostData => {
                "its data directory is gone, although the record relies on it; bring its volume back, or see docs/failover.md#several-at-once"
            }
            Self::HumanForHalfRewound => {
                "it is the recorded leader, and its half-rewound data cannot be started; see docs/failover.md#several-at-once"
            }
            Self::Standbys => {
                "it gives the standbys time to elect a new leader, before it starts as primary again"
            }
            Self::SlowSeals => {
                "the election waits for standbys that must first replay a slow WAL record, or read much WAL"
            }
            Self::Successor => "a switchover waits for a standby that has received and replayed all WAL",
            Self::Checkpoints => "a switchover waits for checkpoints, which keep the pause in writes short",
            Self::NextSwitchover => "a switchover did not complete, and is tried again after half a minute",
            Self::FreshWin => "it was the leader and now runs as a standby, so it waits for a new election",
            Self::ElectionAfterStream => {
                "it has streamed WAL since it was elected, so it waits for a new election"
            }
            Self::ElectionAfterMove => {
                "its WAL no longer ends where it did when it was elected, so it waits for a new election"
            }
            Self::RecordToServe => {
                "it accepts clients once it can read the cluster's Lease from the Kubernetes API server"
            }
            Self::NamesInForce => "it waits for a change of synchronous_standby_names to take effect",
            Self::FenceXid => "it accepts clients once its first transaction as primary has been written",
            Self::Acknowledgers => {
                "it accepts clients once enough standbys have a copy; to accept them sooner and commit on one volume, set spec.durability.whenShort to continue"
            }
            Self::EndOfLease => {
                "the former primary may still accept writes, so the failover waits until that is ruled out"
            }
            Self::RenewedLease => {
                "it renews the cluster's Lease, which an asynchronous primary needs to keep accepting writes"
            }
            Self::HumanForRole => {
                "it was a spare and may have commits that the others lack; if no leader is elected, add its pool again with role spare"
            }
            Self::SpoolRoom => {
                "it has stopped receiving WAL because its volume is nearly full; raise its pool's storage.size or shorten the delay"
            }
            Self::EndOfSpool => {
                "the leader no longer has the WAL that it needs next, so it replays what it has received on schedule and is then cloned anew"
            }
            Self::HaltedDecoding => {
                "it waits for the primary to pause logical decoding, so that consumers get no commit that the standbys lack"
            }
            Self::Conversion => "pg_upgrade converts its data to the new major version",
            Self::ConvertedMembers => "the major upgrade waits for the standbys to convert their data",
            Self::NewImage => {
                "the cluster has been upgraded, so it waits for the image of the new major version"
            }
            Self::RecordOfUpgrade => {
                "it has the image of the new major version, but has not read of the upgrade in the cluster's Lease; if the upgrade has failed, give the pod its old image back"
            }
            Self::CloneAfterUpgrade => {
                "its data is from before the major upgrade, so it is cloned anew once another member runs as primary"
            }
            Self::Volume => "it starts PostgreSQL once its volume completes a write",
            Self::RepairTurn => "it is cloned anew once the leader is intact and the other standbys stream",
            Self::Authority => {
                "it accepts clients once a standby or the Kubernetes API server confirms that it still leads"
            }
            Self::EndOfHold => {
                "it can no longer follow the leader, and is cloned anew when it is no longer held; dump what you need before you end the hold"
            }
        }
    }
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

    #[test]
    fn every_wait_reason_has_a_sentence_of_its_own() {
        let sentences: std::collections::BTreeSet<_> = Awaited::ALL.iter().map(|it| it.sentence()).collect();
        assert_eq!(sentences.len(), Awaited::ALL.len());
        for what in Awaited::ALL {
            assert!(!what.sentence().contains(what.code()), "{what:?}");
        }
    }
}
