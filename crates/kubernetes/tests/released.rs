//! Tests that this version can read the Leases and EndpointSlices of earlier releases, and that the Leases it
//! writes are compatible with those releases.

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

use k8s_openapi::api::{coordination::v1::Lease, discovery::v1::EndpointSlice};
use kubernetes::{
    endpoint_slices::SliceState,
    record::{RecordRead, build_lease},
};
use samples::{read, samples};
use serde_json::json;

#[test]
fn records() {
    for sample in samples("records") {
        let lease: Lease = read(&sample);
        match RecordRead::of(lease.clone()) {
            RecordRead::Known(snapshot) => {
                // Agents assume tampering if the Lease's spec does not match the record. So this version and
                // the released version must derive the same spec from a record.
                let spec = build_lease(lease.metadata, snapshot.record()).unwrap().spec.unwrap();
                let released = lease.spec.unwrap();
                assert_eq!(spec.holder_identity, released.holder_identity, "{}", sample.display());
                assert_eq!(spec.lease_transitions, released.lease_transitions, "{}", sample.display());
                assert_eq!(spec.lease_duration_seconds, released.lease_duration_seconds);
            }
            RecordRead::Awaited(_) => assert!(sample.ends_with("awaited.json")),
            other => panic!("{}: {other:?}", sample.display()),
        }
    }
}

#[test]
fn slices() {
    for cluster in samples("clusters") {
        let sample = cluster.join("endpointslice.json");
        let slice: EndpointSlice = read(&sample);
        let annotations = slice.metadata.annotations.clone().unwrap();
        let read = SliceState::of(slice);
        let written = json!({
            "matriarch.dev/epoch": read.epoch.unwrap().to_string(),
            "matriarch.dev/boot": read.boot.unwrap().to_string(),
        });
        assert_eq!(json!(annotations), written, "{}", sample.display());
        assert!(matches!(read.endpoints.as_slice(), [(Some(_), addresses)] if addresses.len() == 1));
    }
}
