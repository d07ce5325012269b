//! Records, promises and announcements of released versions are read without loss. A cluster is upgraded
//! member by member, so agents of both versions read the same record and hear each other.

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

use ha::{Announcement, Promise, Record};
use samples::{assert_kept, read, samples, text};
use serde_json::Value;

#[test]
fn records() {
    for sample in samples("records") {
        let lease: Value = read(&sample);
        let annotations = &lease["metadata"]["annotations"];
        match annotations["matriarch.dev/record"].as_str() {
            Some(record) => drop(assert_kept::<Record>(&sample, record)),
            None => assert_eq!(annotations["matriarch.dev/record-awaited"], "true", "{}", sample.display()),
        }
    }
}

#[test]
fn promises() {
    for volume in samples("volumes") {
        let sample = volume.join("matriarch/promise.json");
        assert_kept::<Promise>(&sample, &text(&sample));
    }
}

#[test]
fn announcements() {
    for sample in samples("announcements") {
        let mut said: Value = read(&sample);
        // This field is in the same message but not in `Announcement`: `crates/agent` parses it.
        said.as_object_mut().unwrap().remove("divergedWal");
        assert_kept::<Announcement>(&sample, &said.to_string());
    }
}
