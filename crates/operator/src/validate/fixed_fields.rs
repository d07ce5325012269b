//! Finds the fields that the CRD must let a user correct although the cluster has data.
//!
//! A transition rule sees only the previous spec, which is not always what is in effect. For example, a
//! manifest that is applied over the volumes of a deleted cluster can differ from the one that made them.
//! Without this list, the rule would protect the mistake (K23).

use api::FixedField;

use super::choices::EarlierChoices;
use crate::dereference::{ObservedCluster, volume_note::DataOrigin};

pub(super) fn find_correctable(observed: &ObservedCluster, earlier: &EarlierChoices) -> Vec<FixedField> {
    let Some(choices) = &earlier.choices else { return Vec::new() };
    let spec = &observed.cluster.spec;
    let (origin, wanted) = (observed.data_origin(), DataOrigin::of(spec));
    let is_upgrade = spec.upgrade_from(choices.version).is_some();
    let is_version =
        observed.is_version_known() && (is_upgrade || spec.version.is_none_or(|it| it == choices.version));
    let in_effect = [
        (FixedField::Version, is_version),
        (
            FixedField::Bootstrap,
            origin.as_ref().is_some_and(|it| it.bootstrap.init.is_same_but_for_sql(&wanted.bootstrap.init)),
        ),
    ];
    in_effect.into_iter().filter(|(_, is_in_effect)| !is_in_effect).map(|(field, _)| field).collect()
}
