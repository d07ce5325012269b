//! Tests that this version reads the records, promises and announcements of released versions without loss. A
//! cluster is upgraded one member at a time. So old and new agents read the same record and receive each
//! other's announcements (status messages).

use ha::{Announcement, Promise, Reason, Record, View};
use serde_json::Value;

use crate::samples::{assert_kept, read, samples, text};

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
        // The message also carries `divergedWal`, which `crates/agent` parses. `Announcement` lacks it.
        said.as_object_mut().unwrap().remove("divergedWal");
        assert_kept::<Announcement>(&sample, &said.to_string());
    }
}

/// The plugin reads these parts of `/status`, and would silently leave out one that it cannot parse.
#[test]
fn status_pages() {
    for sample in samples("status-pages") {
        let page: Value = read(&sample);
        assert_kept::<View>(&sample, &page["view"].to_string());
        for decision in page["decisions"].as_array().unwrap() {
            assert_kept::<Vec<Reason>>(&sample, &decision["because"].to_string());
        }
    }
}
