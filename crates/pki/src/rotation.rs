//! Decides the next step when a new certificate authority replaces an old one (K10).
//!
//! Each member sees a changed Secret after a different delay. So the operator publishes the new authority
//! beside the old one, and waits until *every* member trusts both. Only then does the new authority sign
//! certificates. The old authority stays trusted until none of its certificates is in use.
//!
//! Each step depends only on the stored Kubernetes objects, so the operator can restart between steps.

use crate::bundle::Fingerprint;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationState {
    /// The authority that currently signs certificates.
    pub current: Fingerprint,
    /// Whether `current` is past two thirds of its lifetime, or a user has requested a new authority.
    pub renewal_due: bool,
    pub next: Option<Fingerprint>,
    pub bundle: BTreeSet<Fingerprint>,
    /// The authorities that each member trusts. `None` means that the member has not reported yet, and the
    /// rotation waits for its report.
    pub members: BTreeMap<String, Option<BTreeSet<Fingerprint>>>,
    /// The authorities whose certificates are still used by a member or stored in a Secret.
    pub in_use: BTreeSet<Fingerprint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RotationStep {
    Idle,
    /// Create and store the successor, the authority that will replace the current one.
    CreateSuccessor,
    /// Publish this set as the bundle, the list of authorities that the members trust.
    PublishBundle(BTreeSet<Fingerprint>),
    /// Wait for these members, which do not trust the successor yet.
    AwaitMembers(BTreeSet<String>),
    /// Make the successor the signing authority and replace every certificate.
    SignWithSuccessor(Fingerprint),
    /// Wait until no certificate of these authorities is in use.
    AwaitCertificates(BTreeSet<Fingerprint>),
}

#[must_use]
pub fn next_rotation_step(observed: &RotationState) -> RotationStep {
    let Some(next) = observed.next else {
        return without_successor(observed);
    };
    let wanted: BTreeSet<_> = observed.bundle.iter().copied().chain([observed.current, next]).collect();
    if observed.bundle != wanted {
        return RotationStep::PublishBundle(wanted);
    }
    let missing: BTreeSet<String> = observed
        .members
        .iter()
        .filter(|(_, trusts)| !trusts.as_ref().is_some_and(|trusts| trusts.contains(&next)))
        .map(|(name, _)| name.clone())
        .collect();
    if missing.is_empty() {
        RotationStep::SignWithSuccessor(next)
    } else {
        RotationStep::AwaitMembers(missing)
    }
}

fn without_successor(observed: &RotationState) -> RotationStep {
    if !observed.bundle.contains(&observed.current) {
        return RotationStep::PublishBundle(
            observed.bundle.iter().copied().chain([observed.current]).collect(),
        );
    }
    let retired: BTreeSet<_> = observed.bundle.iter().copied().filter(|a| *a != observed.current).collect();
    if !retired.is_empty() {
        let used: BTreeSet<_> = retired.intersection(&observed.in_use).copied().collect();
        return if used.is_empty() {
            RotationStep::PublishBundle([observed.current].into())
        } else {
            RotationStep::AwaitCertificates(used)
        };
    }
    if observed.renewal_due { RotationStep::CreateSuccessor } else { RotationStep::Idle }
}

#[cfg(test)]
mod tests {
    use super::{RotationState, RotationStep, next_rotation_step};
    use crate::bundle::Fingerprint;

    fn fingerprint(of: u8) -> Fingerprint {
        Fingerprint::of_der(&[of])
    }

    #[test]
    fn a_rotation_waits_for_every_member_before_it_signs_and_for_every_leaf_before_it_forgets() {
        let (old, new) = (fingerprint(1), fingerprint(2));
        let mut seen = RotationState {
            current: old,
            renewal_due: true,
            next: None,
            bundle: [old].into(),
            members: [("pg-0".into(), Some([old].into())), ("pg-1".into(), None)].into(),
            in_use: [old].into(),
        };
        assert_eq!(next_rotation_step(&seen), RotationStep::CreateSuccessor);
        seen.next = Some(new);
        assert_eq!(next_rotation_step(&seen), RotationStep::PublishBundle([old, new].into()));
        seen.bundle = [old, new].into();
        assert_eq!(
            next_rotation_step(&seen),
            RotationStep::AwaitMembers(["pg-0".into(), "pg-1".into()].into())
        );
        seen.members.insert("pg-0".into(), Some([old, new].into()));
        assert_eq!(
            next_rotation_step(&seen),
            RotationStep::AwaitMembers(["pg-1".into()].into()),
            "pg-1 has not reported"
        );
        seen.members.insert("pg-1".into(), Some([old, new].into()));
        assert_eq!(next_rotation_step(&seen), RotationStep::SignWithSuccessor(new));
        (seen.current, seen.next, seen.renewal_due) = (new, None, false);
        assert_eq!(next_rotation_step(&seen), RotationStep::AwaitCertificates([old].into()));
        seen.in_use = [new].into();
        assert_eq!(next_rotation_step(&seen), RotationStep::PublishBundle([new].into()));
        seen.bundle = [new].into();
        assert_eq!(next_rotation_step(&seen), RotationStep::Idle);
    }
}
