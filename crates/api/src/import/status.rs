//! `status.import`: how far an import has come, and how the copy differs from its source.

use std::{borrow::Cow, collections::BTreeMap, ops::Deref};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::{
    PostgresCluster,
    requests::{Request as _, Restart},
};

/// The present or last attempt at an import.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportStatus {
    /// `Checking`, `Roles`, then `Schema`, `Rows`, `Indexes` and `Analysing` for each database, `Finishing` and
    /// `Done`. After `Failed` another attempt follows, and after `GivenUp` none. Newer agents may add values.
    #[schemars(with = "String", length(max = 64))]
    pub phase: ImportPhase,
    /// The member that imports.
    #[schemars(length(max = 63))]
    pub member: String,
    /// The generation of the PostgresCluster that the member knew when it wrote this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The annotation `matriarch.dev/restarted-at` that the member knew when it wrote this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_at: Option<String>,
    /// When the member last reported a running attempt. If it stays silent, another member takes over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_at: Option<Time>,
    /// The database that is being copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub database: Option<String>,
    /// An estimate of how much of `totalBytes` is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<i64>,
    /// The size of all tables on the source's disk, without indexes. Absent until it is measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_bytes: Option<i64>,
    /// How many tables are copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<i64>,
    /// How many tables there are to copy. Absent until they are counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_tables: Option<i64>,
    /// Why the last attempt failed: each obstacle with its remedy, or one error. With `Finishing`: what must be
    /// corrected before the complete copy can start.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub obstacles: ShortList<2048>,
    /// How many attempts with these `inputs` have failed after the copy of data had begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_copies: Option<i32>,
    /// A digest of the settings and the annotation `restarted-at` that the attempt began with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub inputs: Option<String>,
    /// When the next attempt begins, unless the spec changes earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt: Option<Time>,
    /// How the copy differs from the source. The last entry of a list that is too long says how many are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<ImportSummary>,
}

impl PostgresCluster {
    /// `status.import`, for as long as the spec has `bootstrap.import`.
    pub fn import_status(&self) -> Option<&ImportStatus> {
        self.spec.bootstrap.import.as_ref().and(self.status.as_ref()?.import.as_deref())
    }
}

impl ImportStatus {
    /// Whether the last attempt has failed, and no other has got past its obstacles yet.
    pub fn has_failed(&self) -> bool {
        match self.phase {
            ImportPhase::Failed | ImportPhase::GivenUp => true,
            ImportPhase::Checking | ImportPhase::Roles => !self.obstacles.is_empty(),
            _ => false,
        }
    }

    /// Whether the copy is complete, but stays closed because the source was written to.
    pub fn awaits_acceptance(&self) -> bool {
        self.phase == ImportPhase::Finishing
            && !self.obstacles.is_empty()
            && self.report.as_ref().is_some_and(|it| !it.changed_tables.is_empty())
    }

    /// Whether the member knew the cluster's present spec and restart. A failure outlives its correction.
    pub fn is_about(&self, cluster: &PostgresCluster) -> bool {
        self.observed_generation >= cluster.metadata.generation
            && Restart::of(cluster).is_none_or(|request| self.restarted_at == Some(request.0))
    }

    /// How much of the tables' bytes is copied. `None` until they are measured.
    pub fn percent(&self) -> Option<u64> {
        let (bytes, total) = (u64::try_from(self.bytes?).ok()?, u64::try_from(self.total_bytes?).ok()?);
        Some(bytes.min(total).saturating_mul(100).checked_div(total).unwrap_or(100))
    }

    /// The obstacles as one text, which leaves room for more in the 32 KiB of a condition's message.
    pub fn join_obstacles(&self) -> String {
        text::shorten(&self.obstacles.join("; "), 24_000)
    }
}

/// The step that an import is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportPhase {
    /// The member looks for obstacles.
    #[default]
    Checking,
    /// Roles are created.
    Roles,
    /// A database and its tables are created.
    Schema,
    /// Rows are copied.
    Rows,
    /// Indexes and constraints are built.
    Indexes,
    /// Statistics for the planner are collected.
    Analysing,
    /// Roles get their final names and rights, and the data is flushed.
    Finishing,
    /// The copy is complete.
    Done,
    /// The attempt has failed, and another one follows.
    Failed,
    /// No attempt follows until the spec or the annotation `restarted-at` changes.
    GivenUp,
    /// A phase of a newer agent.
    #[serde(other)]
    Unknown,
}

impl ImportPhase {
    /// The phase in words.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Checking => "checking the source",
            Self::Roles => "creating roles",
            Self::Schema => "creating tables",
            Self::Rows => "copying rows",
            Self::Indexes => "building indexes and constraints",
            Self::Analysing => "analysing tables",
            Self::Finishing => "finishing",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::GivenUp => "given up",
            Self::Unknown => "in a step of a newer version",
        }
    }
}

/// How a finished copy differs from its source.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportSummary {
    /// What was copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<ImportSource>,
    /// The moment that the copy of the first database shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_at: Option<Time>,
    /// Tables that were written to on the source between the snapshot and the end of the import.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub changed_tables: ShortList,
    /// Why it is not known whether the source was written to, for example because it is a standby.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub changes_unknown: ShortList,
    /// Databases of the source that were not copied.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub databases_left_out: ShortList,
    /// The name that the source's role `postgres` has here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub postgres_renamed_to: Option<String>,
    /// Roles with the rights that they have lost, such as `admin: SUPERUSER, LOGIN`.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub lost_rights: ShortList,
    /// Roles that may log in, but have arrived without a SCRAM password.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub roles_without_password: ShortList,
    /// Event triggers that were disabled, because they would run their code as superuser.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub disabled_event_triggers: ShortList,
    /// Grants that were left out, because their role or function does not exist here.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub skipped_grants: ShortList,
    /// Other differences.
    #[serde(default, skip_serializing_if = "ShortList::is_empty")]
    pub notes: ShortList<1024>,
}

/// The parts of `bootstrap.import` that decide which data it gives.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportSource {
    /// Host of the source.
    pub host: String,
    /// Port of the source.
    pub port: i32,
    /// For each database of the copy, its name on the source.
    pub databases: BTreeMap<String, String>,
    /// Schemas that were left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude_schemas: Vec<String>,
    /// Extensions that were left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude_extensions: Vec<String>,
}

/// Texts that always fit into their schema, so that no source can make the API server refuse the status.
/// `collect` escapes control characters, cuts each text to `BYTES`, and counts the texts that have no room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShortList<const BYTES: usize = 512>(Vec<String>);

const MAX_ENTRIES: usize = 50;

impl<const BYTES: usize> ShortList<BYTES> {
    /// Whether there is no text.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<const BYTES: usize, T: AsRef<str>> FromIterator<T> for ShortList<BYTES> {
    fn from_iter<I: IntoIterator<Item = T>>(texts: I) -> Self {
        let fit = |entry: T| text::shorten(&text::printable(entry.as_ref()), BYTES);
        let mut kept: Vec<String> = texts.into_iter().map(fit).collect();
        text::shorten_list(&mut kept, MAX_ENTRIES);
        Self(kept)
    }
}

impl<const BYTES: usize> Deref for ShortList<BYTES> {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

impl<const BYTES: usize> JsonSchema for ShortList<BYTES> {
    fn schema_name() -> Cow<'static, str> {
        format!("ShortList{BYTES}").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "array", "maxItems": MAX_ENTRIES, "items": {"type": "string", "maxLength": BYTES}})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_says_how_many_entries_it_lacks() {
        for (count, last) in [(50, "t50"), (51, "and 2 more"), (5000, "and 4951 more")] {
            let list: ShortList = (1..=count).map(|n| format!("t{n}")).collect();
            assert_eq!((list.len(), list[49].as_str()), (MAX_ENTRIES, last));
        }
    }

    #[test]
    fn entries_are_escaped_before_they_are_cut() {
        let list: ShortList<12> = ["a\nb", "\x1b[2J\x1b[2J", "äääääää", "\u{202e}\"\\"].into_iter().collect();
        assert_eq!(*list, ["a\\nb", "\\u{1b}[2J…", "ääää…", "\\u{202e}\"\\"]);
    }
}
