//! Read-only access to the protocol's state, for the parts of the agent that must not change it.

use ha::{MemberId, MemberName, Record, RecordView, View};

use super::promise::PromiseStore;
use super::record::RecordClient;

#[derive(Clone)]
pub(crate) struct ProtocolReader {
    name: MemberName,
    record: RecordClient,
    promise: PromiseStore,
}

impl ProtocolReader {
    pub(crate) fn new(name: MemberName, record: RecordClient, promise: PromiseStore) -> Self {
        Self { name, record, promise }
    }

    pub(crate) fn member(&self) -> MemberId {
        MemberId { name: self.name.clone(), incarnation: self.promise.get().incarnation }
    }

    /// Returns the record as last read, or else the copy in the promise.
    pub(crate) fn last_known_record(&self) -> Option<Record> {
        self.record.get().record().cloned().or_else(|| self.promise.get().last_record)
    }
}

/// Returns the record as read from the API server, or else the last record that the promise stores. An agent that
/// restarts without the API server knows only the latter.
pub(crate) fn known_record(view: &View) -> Option<&Record> {
    match &view.record {
        RecordView::Known { record, .. } => Some(record.as_ref()),
        _ => view.promise.last_record.as_ref(),
    }
}
