//! Stores the state of an election in a Lease. Holder, duration and renewal time are in the spec, where other
//! tools can read them. An annotation holds the rest of the state.
//!
//! Another program, for example one based on client-go, may hold the same Lease. It updates only the spec, so
//! a renewal time that differs from the annotation's copy counts as a renewal
//! (`tests::renewals_by_another_program_count`).

use ha::{
    Version,
    election::{Candidacy, Content, ElectionRecord},
};
use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

pub const ELECTION_ANNOTATION: &str = "matriarch.dev/election";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Annotation {
    epoch: Option<u64>,
    renewal: u64,
    /// A copy of `spec.renewTime`. If the spec has a different value, another program has renewed the Lease.
    renew_time: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    successor: Option<String>,
    candidates: BTreeMap<String, StoredCandidacy>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredCandidacy {
    name: String,
    priority: u32,
}

pub(super) fn version(lease: &Lease) -> Version {
    Version(lease.metadata.resource_version.clone().unwrap_or_default())
}

/// An unreadable annotation is treated as missing.
pub(super) fn read_record(lease: &Lease) -> ElectionRecord {
    let annotation = annotation(lease);
    let spec = lease.spec.clone().unwrap_or_default();
    let renewed = spec.renew_time.map_or(0, |time| time.0.as_microsecond());
    let renewal = if annotation.renew_time == renewed { annotation.renewal } else { renewed.unsigned_abs() };
    let candidates = annotation
        .candidates
        .into_iter()
        .map(|(identity, stored)| (identity, Candidacy { name: stored.name, priority: stored.priority }))
        .collect();
    let content = Content {
        holder: spec.holder_identity.filter(|holder| !holder.is_empty()),
        epoch: annotation.epoch,
        renewal,
        ttl: spec
            .lease_duration_seconds
            .and_then(|seconds| u64::try_from(seconds).ok())
            .filter(|seconds| *seconds > 0)
            .map(Duration::from_secs),
        successor: annotation.successor,
        candidates,
    };
    ElectionRecord { version: version(lease), content }
}

fn annotation(lease: &Lease) -> Annotation {
    let annotations = lease.metadata.annotations.as_ref();
    let text = annotations.and_then(|annotations| annotations.get(ELECTION_ANNOTATION));
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Builds a Lease with this content. `known` is the existing Lease, if any, and its metadata is preserved.
pub(super) fn build_lease(known: Option<&Lease>, namespace: &str, name: &str, content: &Content) -> Lease {
    let mut metadata = known.map_or_else(
        || ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(namespace.to_owned()),
            ..ObjectMeta::default()
        },
        |known| known.metadata.clone(),
    );
    metadata.managed_fields = None;
    let before = known.and_then(|known| known.spec.clone()).unwrap_or_default();
    let previous = known.map(read_record).map(|record| record.content);
    let renews = previous.as_ref().is_none_or(|previous| previous.renewal != content.renewal);
    let same_term = previous
        .as_ref()
        .is_some_and(|previous| (&previous.holder, previous.epoch) == (&content.holder, content.epoch));
    let now = MicroTime(Timestamp::now());
    let renew_time = if renews { Some(now.clone()) } else { before.renew_time };
    let held = content.holder.is_some();
    let transitions = before.lease_transitions.unwrap_or(0);
    let spec = LeaseSpec {
        holder_identity: content.holder.clone(),
        // Round up, so that other programs never wait less than the TTL.
        lease_duration_seconds: content
            .ttl
            .map(|ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0))
            .and_then(|seconds| i32::try_from(seconds).ok()),
        lease_transitions: Some(if held && !same_term { transitions.saturating_add(1) } else { transitions }),
        acquire_time: before.acquire_time.filter(|_| same_term).or_else(|| held.then_some(now)),
        renew_time: renew_time.clone(),
        ..LeaseSpec::default()
    };
    let annotation = Annotation {
        epoch: content.epoch,
        renewal: content.renewal,
        renew_time: renew_time.map_or(0, |time| time.0.as_microsecond()),
        successor: content.successor.clone(),
        candidates: content
            .candidates
            .iter()
            .map(|(identity, candidacy)| {
                (
                    identity.clone(),
                    StoredCandidacy { name: candidacy.name.clone(), priority: candidacy.priority },
                )
            })
            .collect(),
    };
    // Strings, numbers and maps of them always serialize.
    let text = serde_json::to_string(&annotation).unwrap_or_default();
    metadata.annotations.get_or_insert_default().insert(ELECTION_ANNOTATION.to_owned(), text);
    Lease { metadata, spec: Some(spec) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content() -> Content {
        let standing = Candidacy { name: "web-0".into(), priority: 3 };
        Content {
            holder: Some("web-0_uid_1".into()),
            epoch: Some(71),
            renewal: 9,
            ttl: Some(Duration::from_secs(10)),
            successor: None,
            candidates: [("web-0_uid_1".to_owned(), standing)].into(),
        }
    }

    #[test]
    fn a_record_reads_back_what_was_built() {
        let lease = build_lease(None, "shop", "web", &content());
        assert_eq!(read_record(&lease).content, content());
        assert_eq!(read_record(&lease).holder_name(), Some("web-0"));
        let spec = lease.spec.unwrap();
        assert_eq!((spec.lease_duration_seconds, spec.lease_transitions), (Some(10), Some(1)));
        let odd = Content { ttl: Some(Duration::from_millis(2500)), ..content() };
        let lease = build_lease(None, "shop", "web", &odd);
        assert_eq!(read_record(&lease).content.ttl, Some(Duration::from_secs(3)));
    }

    /// During an upgrade, candidates that run different versions of this code compete for the same Lease.
    #[test]
    fn leases_of_released_versions_are_read() {
        for sample in crate::samples::samples("elections") {
            let released: Lease = crate::samples::read(&sample);
            let text = &released.metadata.annotations.as_ref().unwrap()[ELECTION_ANNOTATION];
            crate::samples::assert_kept::<Annotation>(&sample, text);
            let today = build_lease(Some(&released), "shop", "web", &read_record(&released).content);
            assert_eq!(today, released, "{}", sample.display());
        }
    }

    #[test]
    fn a_release_keeps_the_epoch_and_adding_a_candidate_is_no_renewal() {
        let held = build_lease(None, "shop", "web", &content());
        let mut entered = content();
        entered.candidates.insert("web-1_uid_2".into(), Candidacy { name: "web-1".into(), priority: 1 });
        let entered = build_lease(Some(&held), "shop", "web", &entered);
        let time = |lease: &Lease| lease.spec.clone().unwrap().renew_time.unwrap().0;
        assert_eq!(time(&entered), time(&held));
        let released = Content { holder: None, renewal: 10, ..content() };
        let released = build_lease(Some(&entered), "shop", "web", &released);
        let content = read_record(&released).content;
        assert_eq!((content.epoch, content.holder), (Some(71), None));
    }

    #[test]
    fn renewals_by_another_program_count() {
        let mut lease = build_lease(None, "shop", "web", &content());
        let before = read_record(&lease).content;
        let spec = lease.spec.as_mut().unwrap();
        spec.holder_identity = Some("client-go_0123".into());
        spec.renew_time = Some(MicroTime(Timestamp::from_microsecond(1_000_001).unwrap()));
        let after = read_record(&lease);
        assert_eq!((after.content.renewal, after.content.epoch), (1_000_001, before.epoch));
        assert_eq!(after.holder_name(), Some("client-go"));
        lease.metadata.annotations.as_mut().unwrap().insert(ELECTION_ANNOTATION.into(), "{broken".into());
        assert_eq!(read_record(&lease).content.epoch, None);
    }
}
