//! Tenures and their notices. Stores keep these as JSON, so a new field needs a serde default.

use serde::{Deserialize, Serialize};

use crate::{BackupDirectory, Position};

const ANCESTORS_KEPT: usize = 8;

/// One site's time as the active one. Numbers can repeat, so tenures are compared by all fields,
/// in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tenure {
    pub number: u16,
    pub cluster_uid: String,
    pub major: u16,
    /// Whether a major upgrade has begun its backup directory.
    pub is_upgraded: bool,
}

impl Tenure {
    pub fn directory(&self) -> BackupDirectory {
        BackupDirectory {
            cluster_uid: self.cluster_uid.clone(),
            tenure: self.number,
            upgraded_to: self.is_upgraded.then_some(self.major),
        }
    }
}

/// An earlier tenure whose WAL a later one continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ancestor {
    pub tenure: Tenure,
    /// Where its WAL was left. This is never beyond the fork of a later ancestor.
    pub fork: Position,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StartNotice {
    pub tenure: Tenure,
    pub site: String,
    pub system_identifier: u64,
    /// The cluster of the first tenure. Notices of another origin are about another database.
    pub origin: String,
    /// The oldest comes first.
    pub ancestors: Vec<Ancestor>,
}

impl StartNotice {
    /// Where this tenure's own WAL begins. `None` if it continues no other.
    pub fn fork(&self) -> Option<Position> {
        self.ancestors.last().map(|ancestor| ancestor.fork)
    }

    /// Whether a copy of the earlier tenure `copy`, whose WAL ends at `end`, may receive this tenure's WAL.
    pub fn continues(&self, copy: &Tenure, end: Position) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.tenure == *copy && end <= ancestor.fork)
    }

    /// The notice of a tenure that begins where a copy of this one ends.
    pub(crate) fn forked_at(&self, end: Position, number: u16, cluster_uid: &str, site: &str) -> Self {
        let kept = self.ancestors.iter().skip((self.ancestors.len() + 1).saturating_sub(ANCESTORS_KEPT));
        let earlier = kept.map(|it| Ancestor { tenure: it.tenure.clone(), fork: it.fork.min(end) });
        Self {
            tenure: Tenure {
                number,
                cluster_uid: cluster_uid.to_owned(),
                major: self.tenure.major,
                is_upgraded: false,
            },
            site: site.to_owned(),
            ancestors: earlier.chain([Ancestor { tenure: self.tenure.clone(), fork: end }]).collect(),
            ..self.clone()
        }
    }

    /// Notes a major upgrade. The number stays, so that a partner which was promoted meanwhile still
    /// outranks this tenure.
    pub(crate) fn upgrade(&mut self, major: u16, system_identifier: u64) {
        self.tenure.major = major;
        self.tenure.is_upgraded = true;
        self.system_identifier = system_identifier;
        self.ancestors.clear();
    }
}

/// Says that a tenure has ended with a switchover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndNotice {
    /// The UID of the only cluster that may take over.
    pub successor: String,
    pub end: Position,
    /// The used bytes of the last segment, in base64. They hold the shutdown checkpoint,
    /// which is never archived.
    pub tail: String,
}

/// All that is known of one tenure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Notices {
    pub start: StartNotice,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<EndNotice>,
}

impl Notices {
    pub fn rank(&self) -> (&Tenure, bool) {
        (&self.start.tenure, self.end.is_some())
    }

    pub fn outranks(&self, other: &Self) -> bool {
        self.start.origin == other.start.origin && self.rank() > other.rank()
    }
}

impl From<StartNotice> for Notices {
    fn from(start: StartNotice) -> Self {
        Self { start, end: None }
    }
}
