//! Reads and writes the record (leader, epoch, electorates), an annotation on the cluster's Lease (§2, K20).
//!
//! The record changes only by compare-and-swap. The caller passes the [`RecordSnapshot`] that led to its
//! decision, and the write fails if the Lease has changed since. If a write gets no answer, the caller must
//! read the record to learn the outcome. Only the operator creates a record.

use crate::{
    apply::FieldManager,
    call::{CallError, Calls, ErrorClass},
};
use ha::{Instant, Record, RecordView, Version};
use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use std::sync::Arc;
use thiserror::Error;

/// The annotation that holds the record as JSON. The Lease's spec only mirrors parts of the record.
pub const RECORD_ANNOTATION: &str = "matriarch.dev/record";

/// The annotation that marks a Lease as a [`Placeholder`] (§2).
pub const PLACEHOLDER_ANNOTATION: &str = "matriarch.dev/record-awaited";

/// `spec.leaseDurationSeconds` in quorum mode, where it is only informational. The leader renews every 10 s.
const DURATION_SECONDS: i32 = 30;

/// One version of the record, and everything that a compare-and-swap on it needs.
#[derive(Debug, Clone)]
pub struct RecordSnapshot {
    record: Box<Record>,
    version: Version,
    lease_uid: String,
    lease: Arc<Lease>,
}

impl RecordSnapshot {
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The resourceVersion of the Lease.
    pub fn version(&self) -> &Version {
        &self.version
    }

    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    pub fn lease_uid(&self) -> &str {
        &self.lease_uid
    }
}

/// An empty Lease that stands in for a lost record. The write that restores the record succeeds only if the
/// placeholder is unchanged, so that a delayed request cannot overwrite a newer record.
#[derive(Debug, Clone)]
pub struct Placeholder {
    lease: Arc<Lease>,
}

/// The result of reading the record from the Lease.
#[derive(Debug, Clone)]
pub enum RecordRead {
    /// The record at the time of the read.
    Known(RecordSnapshot),
    /// There is no Lease. A leader may still be running, though.
    Missing,
    /// The record is missing, and the operator has created a placeholder in order to restore the record.
    Awaited(Placeholder),
    /// The Lease has content that neither an agent nor the operator would have written.
    Tampered { why: String },
    /// The read failed.
    Unknown {
        why: String,
        /// The API server answered 401 or 403 (K11).
        denied: bool,
    },
}

impl RecordRead {
    pub fn of(lease: Lease) -> Self {
        let has = |annotation: &str| {
            lease.metadata.annotations.as_ref().is_some_and(|there| there.contains_key(annotation))
        };
        if has(PLACEHOLDER_ANNOTATION) && !has(RECORD_ANNOTATION) {
            return Self::Awaited(Placeholder { lease: Arc::new(lease) });
        }
        match parse_lease(lease) {
            Ok(snapshot) => Self::Known(snapshot),
            Err(why) => Self::Tampered { why: text::report(&why) },
        }
    }

    fn of_error(error: &CallError) -> Self {
        Self::Unknown { why: text::report(error), denied: error.class() == ErrorClass::Denied }
    }

    /// Converts this read into the input of `ha::decide`. `confirmed_at` is when the read request started.
    /// `changed_at` is when this member first saw this version of the Lease.
    pub fn view(&self, confirmed_at: Instant, changed_at: Instant) -> RecordView {
        match self {
            Self::Known(snapshot) => RecordView::Known {
                record: snapshot.record.clone(),
                version: snapshot.version.clone(),
                lease_uid: snapshot.lease_uid.clone(),
                confirmed_at,
                changed_at,
            },
            Self::Missing | Self::Awaited(_) => RecordView::Missing,
            Self::Tampered { why } => RecordView::Tampered { why: why.clone() },
            Self::Unknown { why, .. } => RecordView::Unknown { why: why.clone() },
        }
    }
}

/// The result of a compare-and-swap on the record.
#[derive(Debug, Clone)]
pub enum Swapped {
    /// The record has the new content.
    Won(RecordSnapshot),
    /// Another write came first. Contains the result of reading the Lease afterwards.
    Lost(RecordRead),
    /// The API server refused the content as invalid (400, 422) and has written nothing.
    Refused { why: String },
    /// The write may have taken effect, or may still do so. Read the record again before deciding anything.
    Unknown {
        why: String,
        /// The API server answered 401 or 403 (K11).
        denied: bool,
    },
}

/// The result of creating or restoring the record.
#[derive(Debug, Clone)]
pub enum Created {
    Made(RecordSnapshot),
    /// Somebody else has created, changed or deleted the Lease. Contains the result of reading it afterwards.
    Existed(RecordRead),
}

/// Why a Lease does not hold a valid record.
#[derive(Debug, Error)]
pub enum Tampering {
    #[error("the Lease has no annotation {RECORD_ANNOTATION}")]
    NoAnnotation,
    #[error("the annotation {RECORD_ANNOTATION} is not a record")]
    Parse(#[source] serde_json::Error),
    /// The spec contradicts the annotation, so somebody has edited the spec or the annotation.
    #[error("spec.{field} is {spec:?} where the record says {record:?}")]
    Mirror { field: &'static str, spec: String, record: String },
    /// The Lease was deleted and created again with the old annotation.
    #[error("the Lease has UID {lease:?} where the record says {record:?}")]
    OtherLease { lease: String, record: String },
    /// The Lease lacks a metadata field that the API server always sets.
    #[error("the Lease has no {0}")]
    NoMetadata(&'static str),
}

/// Reads and writes the record of one cluster.
#[derive(Debug, Clone)]
pub struct RecordStore {
    calls: Calls,
    namespace: String,
    name: String,
}

impl RecordStore {
    /// `name` is the name of the Lease, which is also the name of the cluster.
    pub fn new(calls: Calls, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { calls, namespace: namespace.into(), name: name.into() }
    }

    /// Reads the newest version from the API server, never from a cache.
    pub async fn read(&self) -> RecordRead {
        match self.calls.get::<Lease>(&self.namespace, &self.name).await {
            Ok(Some(lease)) => RecordRead::of(lease),
            Ok(None) => RecordRead::Missing,
            Err(error) => RecordRead::of_error(&error),
        }
    }

    /// Creates the record of a cluster that has no data yet, unless the Lease exists. **Only the operator may
    /// call this.** If agents could, deleting the record would make them initialize an empty database.
    pub async fn create_uninitialised(
        &self,
        cluster_uid: &str,
        metadata: ObjectMeta,
    ) -> Result<Created, CallError> {
        let lease = build_lease(self.named(metadata), &Record::uninitialised(cluster_uid))?;
        let api = self.calls.api::<Lease>(&self.namespace);
        let params = FieldManager::OPERATOR.post_params();
        let made = self.calls.send("create record", api.create(&params, &lease)).await;
        self.resolve_creation(made).await
    }

    /// Creates the [`Placeholder`] of a lost record. The placeholder must exist before the operator asks the
    /// members for their copies of the record. **Only the operator may call this.**
    pub async fn create_placeholder(&self, metadata: ObjectMeta) -> Result<RecordRead, CallError> {
        let mut metadata = self.named(metadata);
        metadata
            .annotations
            .get_or_insert_default()
            .insert(PLACEHOLDER_ANNOTATION.to_owned(), "true".to_owned());
        let lease = Lease { metadata, spec: None };
        let api = self.calls.api::<Lease>(&self.namespace);
        match self.calls.send("await record", api.create(&FieldManager::OPERATOR.post_params(), &lease)).await
        {
            Ok(lease) => Ok(RecordRead::of(lease)),
            Err(error) if error.class() == ErrorClass::AlreadyExists => Ok(self.read().await),
            Err(error) => Err(error),
        }
    }

    /// Replaces the placeholder with `record`, unless the placeholder has changed. The caller must first read
    /// `placeholder`, then ask *all* members for their copies of the record, and choose `record` from those
    /// copies. **Only the operator may call this.**
    pub async fn restore_record(
        &self,
        placeholder: &Placeholder,
        record: &Record,
    ) -> Result<Created, CallError> {
        // The placeholder's UID and resourceVersion are the precondition of the write.
        let mut metadata = placeholder.lease.metadata.clone();
        metadata.managed_fields = None;
        metadata.annotations.get_or_insert_default().remove(PLACEHOLDER_ANNOTATION);
        let lease = build_lease(metadata, record)?;
        let api = self.calls.api::<Lease>(&self.namespace);
        let params = FieldManager::OPERATOR.post_params();
        let put = self.calls.send("put record back", api.replace(&self.name, &params, &lease)).await;
        self.resolve_creation(put).await
    }

    fn named(&self, metadata: ObjectMeta) -> ObjectMeta {
        ObjectMeta { name: Some(self.name.clone()), namespace: Some(self.namespace.clone()), ..metadata }
    }

    /// Interprets the answer to a request that creates or restores the record. Rereads after a conflict.
    async fn resolve_creation(&self, outcome: Result<Lease, CallError>) -> Result<Created, CallError> {
        match outcome {
            Ok(lease) => match RecordRead::of(lease) {
                RecordRead::Known(snapshot) => Ok(Created::Made(snapshot)),
                other => Ok(Created::Existed(other)),
            },
            Err(error)
                if matches!(
                    error.class(),
                    ErrorClass::AlreadyExists | ErrorClass::Conflict | ErrorClass::NotFound
                ) =>
            {
                match self.read().await {
                    RecordRead::Unknown { .. } => Err(error),
                    read => Ok(Created::Existed(read)),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Writes `record` if the Lease still has the version `on`. Adds the Lease's UID to the record (K20).
    pub async fn swap(&self, on: &RecordSnapshot, record: &Record) -> Swapped {
        let mut wanted = record.clone();
        wanted.lease_uid = Some(on.lease_uid.clone());
        self.replace(on, &wanted).await
    }

    /// Writes the same record with a newer `renewTime`. The Lease gets a new version, so a swap that expects
    /// the old version fails. In quorum mode the leader calls this every 10 s, only to show that it is alive.
    pub async fn renew(&self, on: &RecordSnapshot) -> Swapped {
        self.swap(on, &on.record).await
    }

    /// Reads the record to find out whether an earlier swap to `wanted` has taken effect. `Lost` is final
    /// only if the Lease no longer has the version that the swap expected. Otherwise the swap may just be
    /// delayed, and can still succeed.
    pub async fn resolve_swap(&self, wanted: &Record) -> Swapped {
        match self.read().await {
            RecordRead::Known(now) if has_same_content(&now.record, wanted) => Swapped::Won(now),
            RecordRead::Unknown { why, denied } => Swapped::Unknown { why, denied },
            read => Swapped::Lost(read),
        }
    }

    async fn replace(&self, on: &RecordSnapshot, wanted: &Record) -> Swapped {
        let mut metadata = on.lease.metadata.clone();
        metadata.managed_fields = None;
        let lease = match lease_with_record("swap record", metadata, wanted, Some(on)) {
            Ok(lease) => lease,
            Err(error) => return Swapped::Refused { why: text::report(&error) },
        };
        let api = self.calls.api::<Lease>(&self.namespace);
        let params = FieldManager::AGENT.post_params();
        let swapped = self.calls.send("swap record", api.replace(&self.name, &params, &lease)).await;
        match swapped.inspect(|lease| self.calls.note_version(lease)) {
            Ok(lease) => match RecordRead::of(lease) {
                RecordRead::Known(snapshot) if has_same_content(&snapshot.record, wanted) => {
                    Swapped::Won(snapshot)
                }
                other => Swapped::Lost(other),
            },
            Err(error) => match error.class() {
                // The conflict may come from an earlier request of this agent that succeeded, so read the
                // record. That read also shows whether the Lease is missing.
                ErrorClass::Conflict | ErrorClass::NotFound | ErrorClass::AlreadyExists => {
                    self.resolve_swap(wanted).await
                }
                ErrorClass::Invalid => Swapped::Refused { why: error.message() },
                ErrorClass::Denied | ErrorClass::Unknown => Swapped::Unknown {
                    why: text::report(&error),
                    denied: error.class() == ErrorClass::Denied,
                },
            },
        }
    }
}

/// Whether the records are equal, ignoring `lease_uid`. The author of `wanted` may not have known that UID.
fn has_same_content(current: &Record, wanted: &Record) -> bool {
    let uid = current.lease_uid.clone();
    *current == Record { lease_uid: uid, ..wanted.clone() }
}

fn lease_transitions(record: &Record) -> i32 {
    i32::try_from(record.epoch.0).unwrap_or(i32::MAX)
}

fn holder_identity(record: &Record) -> Option<&str> {
    record.leader.as_ref().map(|leader| leader.name.0.as_str())
}

/// Builds a new Lease with `record` in an annotation, and with leader and epoch repeated in the spec (K20).
/// The stored record has no `lease_uid`, because the UID is unknown until the Lease exists.
pub fn build_lease(metadata: ObjectMeta, record: &Record) -> Result<Lease, CallError> {
    lease_with_record("create record", metadata, &Record { lease_uid: None, ..record.clone() }, None)
}

fn lease_with_record(
    call: &'static str,
    mut metadata: ObjectMeta,
    record: &Record,
    on: Option<&RecordSnapshot>,
) -> Result<Lease, CallError> {
    let text = serde_json::to_string(record)
        .map_err(|source| CallError::Api { call, source: Box::new(kube::Error::SerdeError(source)) })?;
    metadata.annotations.get_or_insert_default().insert(RECORD_ANNOTATION.to_owned(), text);
    let now = MicroTime(Timestamp::now());
    let kept = on
        .filter(|on| on.record.leader == record.leader && on.record.epoch == record.epoch)
        .and_then(|on| on.lease.spec.as_ref()?.acquire_time.clone());
    let duration = record
        .lease_millis
        .map_or(DURATION_SECONDS, |millis| i32::try_from(millis.div_ceil(1000)).unwrap_or(i32::MAX).max(1));
    let spec = LeaseSpec {
        holder_identity: holder_identity(record).map(ToOwned::to_owned),
        lease_transitions: Some(lease_transitions(record)),
        lease_duration_seconds: Some(duration),
        acquire_time: record.leader.is_some().then(|| kept.unwrap_or_else(|| now.clone())),
        renew_time: record.leader.is_some().then_some(now),
        ..LeaseSpec::default()
    };
    Ok(Lease { metadata, spec: Some(spec) })
}

fn parse_lease(lease: Lease) -> Result<RecordSnapshot, Tampering> {
    let metadata = &lease.metadata;
    let version = metadata.resource_version.clone().ok_or(Tampering::NoMetadata("resourceVersion"))?;
    let lease_uid = metadata.uid.clone().ok_or(Tampering::NoMetadata("uid"))?;
    let text = metadata
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(RECORD_ANNOTATION))
        .ok_or(Tampering::NoAnnotation)?;
    let record: Record = serde_json::from_str(text).map_err(Tampering::Parse)?;
    if let Some(recorded) = record.lease_uid.as_ref().filter(|recorded| **recorded != lease_uid) {
        return Err(Tampering::OtherLease { lease: lease_uid, record: recorded.clone() });
    }
    let spec = lease.spec.clone().unwrap_or_default();
    let found = spec.holder_identity.as_deref().unwrap_or_default();
    let wanted = holder_identity(&record).unwrap_or_default();
    if found != wanted {
        let (spec, record) = (found.to_owned(), wanted.to_owned());
        return Err(Tampering::Mirror { field: "holderIdentity", spec, record });
    }
    let (found, wanted) = (spec.lease_transitions.unwrap_or_default(), lease_transitions(&record));
    if found != wanted {
        let (spec, record) = (found.to_string(), wanted.to_string());
        return Err(Tampering::Mirror { field: "leaseTransitions", spec, record });
    }
    Ok(RecordSnapshot {
        record: Box::new(record),
        version: Version(version),
        lease_uid,
        lease: Arc::new(lease),
    })
}

#[cfg(test)]
mod tests;
