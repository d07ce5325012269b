//! Decides whether a deleted resource drops its role or database. Each reconciliation decides anew, because a
//! drop can wait for days, and its reason may end meanwhile.

use api::PostgresCluster;

use super::{
    admission::{assignee, is_allowed},
    resource::Resource,
};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ObjectFate {
    Dropped,
    Retained,
    /// The object stays despite `deletionPolicy: Delete`. The text says what claims it.
    Claimed(String),
}

/// `all` are the cluster's resources. Refused ones claim their names too, because a typo must not cost the data.
pub(super) fn fate(cluster: &PostgresCluster, deleted: &Resource, all: &[Resource]) -> ObjectFate {
    // The deletion policy of a deleted cluster decides about all of its data.
    if !deleted.drops || cluster.is_standby_site() || cluster.metadata.deletion_timestamp.is_some() {
        return ObjectFate::Retained;
    }
    if let Some(other) = assignee(cluster, deleted).filter(|it| *it != deleted.namespace()) {
        return ObjectFate::Claimed(format!("spec.databaseAssignments gives it to the namespace {other}"));
    }
    // A namespace that could not take the object over must not keep another team from deleting its data.
    let is_protected = is_allowed(cluster, deleted);
    let successor = all
        .iter()
        .filter(|it| !it.is_deleted() && it.kind == deleted.kind && it.name == deleted.name)
        .find(|it| it.namespace() == deleted.namespace() || !(it.foreign || is_protected));
    successor.map_or(ObjectFate::Dropped, |it| {
        ObjectFate::Claimed(format!("{}/{} declares it too", it.namespace(), it.object_name()))
    })
}
