//! Checks that this code loses no field when it reads manifests, clusters and settings of earlier releases.

use api::{MemberSettings, PostgresCluster, names};
use serde_json::Value;

use crate::samples::{assert_kept, assert_says, parse, read, samples, text};

#[test]
fn manifests() {
    for sample in samples("examples") {
        if sample.is_file() {
            let manifest: Value = serde_yaml::from_str(&text(&sample)).unwrap();
            assert_kept::<PostgresCluster>(&sample, &manifest.to_string());
        }
    }
}

#[test]
fn clusters_with_their_status() {
    for cluster in samples("clusters") {
        let sample = cluster.join("postgrescluster.json");
        let cluster: PostgresCluster = assert_kept(&sample, &text(&sample));
        assert!(cluster.status.is_some(), "{}", sample.display());
    }
}

#[test]
fn settings_of_members() {
    for cluster in samples("clusters") {
        let sample = cluster.join("configmap-settings.json");
        let map: Value = read(&sample);
        let released = map["data"][names::SETTINGS_KEY].as_str().unwrap();
        let today = MemberSettings::from_json(released).unwrap().to_json().unwrap();
        assert_says(&sample, &parse(&sample, released), &parse(&sample, &today));
    }
}

#[test]
fn settings_for_backups_and_restores() {
    for sample in samples("settings") {
        assert_kept::<MemberSettings>(&sample, &text(&sample));
    }
}

#[test]
fn statuses() {
    for sample in samples("statuses") {
        assert_kept::<api::PostgresClusterStatus>(&sample, &text(&sample));
    }
}

#[test]
fn clusters_as_the_api_server_stores_them() {
    for sample in samples("resources") {
        assert_kept::<PostgresCluster>(&sample, &text(&sample));
    }
}

#[test]
fn status_pages() {
    for sample in samples("status-pages") {
        assert_kept::<api::agent_status::AgentStatus>(&sample, &text(&sample));
    }
}
