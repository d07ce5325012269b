//! Puts the reasons of an agent's decision into words, also those that conditions leave out.

use ha::{Reason, Refusal};

pub(super) fn sentence(reason: &Reason) -> Option<String> {
    Some(match reason {
        Reason::Following { leader, .. } => format!("it follows {}", leader.name),
        Reason::Leading { .. } => "it leads".to_owned(),
        Reason::CommitsAlone => {
            "it commits alone until a standby has joined, because it was promoted by force or was the only member"
                .to_owned()
        }
        Reason::RecordUnknown { why } => {
            format!("it cannot read the cluster's Lease, which an election needs: {why}")
        }
        Reason::RecordMissing => "the cluster's Lease is missing, so it cannot be elected".to_owned(),
        Reason::LeaderSilent { millis } => format!("it has not heard the leader for {} s", millis / 1000),
        Reason::LeaderReleased => "the leader's PostgreSQL has stopped".to_owned(),
        Reason::SuspicionNotShared { .. } => {
            "too few other members miss the leader, so it begins no election".to_owned()
        }
        Reason::AnotherIsBetter { member, .. } => {
            format!("it leaves the election to {}, which has more WAL or is preferred", member.name)
        }
        Reason::Electing { .. } => {
            "it has won the election, and writes that into the cluster's Lease".to_owned()
        }
        Reason::Promoting { .. } => "it is being promoted to primary".to_owned(),
        Reason::AuthorityLost { .. } => {
            "it has stopped leading, because it hears neither its standbys nor the API server".to_owned()
        }
        Reason::Superseded { .. } => "another leader has been elected".to_owned(),
        Reason::ElectorateChange { .. } => "it changes the synchronous standbys".to_owned(),
        Reason::HandingOver => "a switchover is under way".to_owned(),
        Reason::RaisingEpoch { .. } => "it confirms that it still leads".to_owned(),
        Reason::NotElectable => {
            "it may not lead: it is being removed, or was no synchronous standby".to_owned()
        }
        Reason::Terminating => "its pod is terminating".to_owned(),
        Reason::Initialising => "it creates the first primary".to_owned(),
        Reason::Copying { leader } => format!("it clones {}", leader.name),
        Reason::Rewinding { leader } => format!("it is rewound to follow {}", leader.name),
        Reason::StartingAsStandby => "it starts as a standby".to_owned(),
        Reason::Paused => "it does not switch over, because spec.paused is set".to_owned(),
        Reason::Forcing { .. } => "it is promoted by force".to_owned(),
        Reason::ForceRefused { refusal, .. } => match refusal {
            Refusal::LeaderServes => "it refuses the forced promotion, because the leader serves".to_owned(),
            Refusal::Unfit => {
                "it refuses the forced promotion, because it may not lead or its data is unusable".to_owned()
            }
            Refusal::AnotherHoldsMore { member, .. } => {
                format!("it refuses the forced promotion, because {} has more WAL", member.name)
            }
        },
        Reason::PostgresUnknown { why } => format!("its PostgreSQL does not answer: {why}"),
        Reason::PostgresBusy { with } => format!("it is busy with {with}"),
        other => other.sentence()?,
    })
}
