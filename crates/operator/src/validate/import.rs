//! The checks of `bootstrap.import` that need more than the spec. The CRD makes the others.

use api::Origin;

use super::refusal::SpecRefusal;
use crate::dereference::ObservedCluster;

/// The first major version whose `pg_dump` has `--exclude-extension`.
const EXCLUDES_EXTENSIONS: i32 = 17;

pub(super) fn check(observed: &ObservedCluster, major: i32) -> Result<(), SpecRefusal> {
    let status = observed.cluster.status.as_ref();
    // `has_data` also holds when one read of the record fails, which must not let a removal through.
    let has_begun = status.is_some_and(|it| it.import.is_some() && it.operator.system_identifier.is_none());
    if observed.has_data() && (!has_begun || observed.objects.known_record().is_some()) {
        return Ok(());
    }
    match observed.cluster.spec.bootstrap.origin() {
        Origin::Import { import, .. }
            if major < EXCLUDES_EXTENSIONS && !import.exclude_extensions.is_empty() =>
        {
            Err(SpecRefusal::ExcludedExtensions { major })
        }
        // Within seconds the cluster would be ready and empty, and no edit could take that back.
        Origin::Empty if has_begun => Err(SpecRefusal::ImportRemoved),
        Origin::Restore(restore) if has_begun && restore.optional => Err(SpecRefusal::ImportRemoved),
        Origin::Empty | Origin::Restore(_) | Origin::Import { .. } => Ok(()),
    }
}
