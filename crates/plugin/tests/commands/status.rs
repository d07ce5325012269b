//! Pins the text of `status`, and which conditions it lists.

use std::fmt::Write as _;
use std::fs;

use serde_json::{Value, json};

use crate::mock::Mock;

/// The operator's test `reported` writes these, so a change of the operator shows in the plugin's text.
const OPERATORS_SNAPSHOTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../operator/tests/reconciliation/snapshots");
const TRANSITION_TIME: &str = "2026-01-01T00:00:00Z";

/// Serves the cluster of one of the operator's snapshots, with pods and agents that agree with it.
fn mock_of(situation: &Value) -> Mock {
    let given = &situation["given"];
    let mut status = situation["status"].clone();
    status.as_object_mut().unwrap().extend(given["agentsStatus"].as_object().unwrap().clone());
    for condition in status["conditions"].as_array_mut().unwrap() {
        condition["lastTransitionTime"] = json!(TRANSITION_TIME);
    }
    let mut mock = Mock { pods: Vec::new(), ..Mock::healthy() };
    let standby = mock.agents[&1]["view"]["postgres"].clone();
    for (ordinal, page) in &mut mock.agents {
        let name = format!("pg-{ordinal}");
        let Some(ready) = given["podsReady"].get(&name) else { continue };
        let role = if status["master"] == name { "master" } else { "replica" };
        mock.pods.push(json!({"metadata": {"name": name, "labels": {"role": role}},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}}));
        if ready != "True" {
            page["ready"] = json!(false);
            page["view"]["postgres"] = json!({"is": "starting"});
        } else if role == "replica" {
            page["view"]["postgres"] = standby.clone();
        }
    }
    mock.cluster = json!({"metadata": given["metadata"], "spec": given["spec"], "status": status});
    mock
}

#[test]
fn the_situations_that_the_operator_reports() {
    let mut count = 0;
    for file in fs::read_dir(OPERATORS_SNAPSHOTS).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let name = name.strip_prefix("reconciliation__reported__").and_then(|it| it.strip_suffix(".snap"));
        let Some(name) = name else { continue };
        let snapshot = fs::read_to_string(file.path()).unwrap();
        let (_header, situation) = snapshot.split_once("\n---\n").unwrap();
        let (exit, text) = mock_of(&serde_json::from_str(situation).unwrap()).run("status pg");
        insta::assert_snapshot!(name, format!("{text}\n{exit}"));
        count += 1;
    }
    assert!(count > 0, "the operator's test `reported` has no snapshots in {OPERATORS_SNAPSHOTS}");
}

/// The last one stands for a type of a newer operator.
const TYPES: &str = "AgentOutdated ArchiveGap BackupHealthy CertificatesValid DatabaseDeclared Degraded
    DivergedMember ImageOutdated ImportSkipped ImportSourceChanged LogicalSlotsProtected NodeShared
    PasswordSuspicious PasswordsDiffer PendingRestart Progressing ProxyOutdated ProxyReady QuorumAvailable Ready
    Reconciling RestoreDrillPassed RestoreSkipped Restored RightsDiffer RoleOfOtherNamespace RollOutHalted
    SecretKeysMissing SiteConflict SiteWarning SpecValid Stalled StandbySiteCurrent StorageLow
    SuperuserOverNetwork SurvivesZoneLoss UpdateBlocking UpdateWaiting UpgradeBlocked VolumeFaulty OfNextYear";

/// The reasons that the plugin treats specially, each with a type that the operator gives it to.
const SPECIAL_REASONS: [(&str, &str); 7] = [
    ("BackupHealthy", "FirstBackup"),
    ("ImportSkipped", "ChangedLater"),
    ("LogicalSlotsProtected", "VersionTooOld"),
    ("ProxyOutdated", "RevisionUnknown"),
    ("RestoreDrillPassed", "NoRestoreDrill"),
    ("RestoreSkipped", "ChangedLater"),
    ("RestoreSkipped", "OriginUnknown"),
];

/// Says for each pair of type and reason where `status` lists it, if all conditions have the value `status`.
fn placements(conditions: &[(&str, &str)], status: &str) -> Vec<&'static str> {
    let message = |(type_, reason): &(&str, &str)| format!("<{type_} {reason}>");
    let condition = |it: &(&str, &str)| {
        json!({"type": it.0, "status": status, "reason": it.1, "message": message(it),
            "lastTransitionTime": TRANSITION_TIME})
    };
    let mut mock = Mock::healthy();
    mock.cluster["status"]["conditions"] = conditions.iter().map(condition).collect();
    let text = mock.expect(3, "status pg", "\nNeeds attention\n");
    let (urgent, notes) = text.split_once("\nNotes\n").unwrap_or((&text, ""));
    let place = |it| match message(it) {
        message if urgent.contains(&message) => "attention",
        message if notes.contains(&message) => "note",
        _ => "-",
    };
    conditions.iter().map(place).collect()
}

#[test]
fn every_condition() {
    let ordinary = TYPES.split_whitespace().map(|type_| (type_, "AnyOther"));
    let conditions: Vec<_> = ordinary.chain(SPECIAL_REASONS).collect();
    let [true_, false_, unknown] = ["True", "False", "Unknown"].map(|status| placements(&conditions, status));
    let mut table = format!("{:24}{:18}{:12}{:12}Unknown\n", "TYPE", "REASON", "True", "False");
    for (row, (type_, reason)) in conditions.iter().enumerate() {
        writeln!(table, "{type_:24}{reason:18}{:12}{:12}{}", true_[row], false_[row], unknown[row]).unwrap();
    }
    insta::assert_snapshot!(table);
}
