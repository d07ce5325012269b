//! The replay annotation, and what the operator leaves undone while a shadow is held.

use api::{names::labels, settings::Replay};
use kube::ResourceExt as _;
use operator::dereference::leadership::Leadership;
use operator::status::{StatusInputs, compute_status};
use serde_json::json;

use super::{Model, one_of_each, without_node};
use crate::common::parse;

#[test]
fn the_annotation_sets_the_target_and_a_doubtful_value_holds() {
    let mut it = Model::with_pools(&one_of_each());
    let until = Replay::Until { unix_micros: 1_767_225_600_500_000 };
    for (value, replay, valid, words) in [
        ("hold", Replay::Hold, "True", "accepted"),
        ("2026-01-01T01:00:00.5+01:00", until, "True", "accepted"),
        (
            "2026-01-01 00:00:00",
            Replay::Hold,
            "False",
            "ReplayRefused: the annotation matriarch.dev/replay-shadow cannot be read",
        ),
        ("", Replay::Hold, "False", "write hold, or a time with its zone"),
        (
            "2026-01-01T02:00:00Z",
            Replay::Refused { unix_micros: 1_767_232_800_000_000 },
            "False",
            "was in the future",
        ),
    ] {
        it.annotate("replay-shadow", value);
        assert_eq!(it.step().settings.pools["shadow"].replay, replay, "{value}");
        it.assert_condition("SpecValid", valid, words);
    }
    it.annotate("replay-shadow", "resume");
    it.annotate("replay-gone", "resume");
    it.step();
    it.assert_condition("SpecValid", "True", "accepted");
    it.cluster.annotations_mut().clear();
    it.annotate("replay-rep", "hold");
    assert!(it.step().settings.pools.values().all(|pool| pool.replay == Replay::Delayed));
    it.assert_condition(
        "SpecValid",
        "False",
        "no pool with role: delayed; remove it, and write matriarch.dev/replay-shadow",
    );
}

#[test]
fn a_hold_outlasts_its_annotation_and_its_cluster() {
    let mut it = Model::with_pools(&one_of_each());
    let replay = |it: &mut Model| it.step().settings.pools["shadow"].replay;
    it.annotate("replay-shadow", "2026-01-01T00:00:00Z");
    let until = replay(&mut it);
    it.cluster.annotations_mut().clear();
    assert!(matches!(until, Replay::Until { .. }));
    assert_eq!(replay(&mut it), until);

    // Only the claims outlive a cluster.
    let (note, uid) =
        (json!(it.decide().objects.unwrap().volume_note).to_string(), it.cluster.uid().unwrap());
    it.objects.claims[0].annotations_mut().insert(labels::VOLUME_NOTE.to_owned(), note);
    it.objects.claims[0].labels_mut().insert(labels::CLUSTER_UID.to_owned(), uid);
    it.objects.settings = None;
    assert_eq!(replay(&mut it), Replay::Hold);

    it.annotate("replay-shadow", "resume");
    assert_eq!(replay(&mut it), Replay::Delayed);
    it.cluster.annotations_mut().clear();
    assert_eq!(replay(&mut it), Replay::Delayed);
}

#[test]
fn a_held_shadow_gets_a_change_only_after_its_release() {
    let mut it = Model::with_pools(&one_of_each());
    it.annotate("replay-shadow", "hold");
    it.annotate("restarted-at", "now");
    it.annotate("reclone", r#"{"member":"pg--shadow-0","claimUid":"pgdata-pg--shadow-0"}"#);
    it.settle();
    assert_eq!((it.deleted.len(), it.deleted.contains(&"pg--shadow-0".to_owned())), (5, false));
    it.assert_condition("Progressing", "False", "ShadowHeld: pg--shadow-0 gets a change only when");
    it.assert_request(
        "reclone",
        "CopyNeeded: pg--shadow-0 keeps its copy of the data for now: its replay is held",
    );
    it.assert_request("restarted-at", "set the annotation matriarch.dev/replay-shadow to resume");
    it.cluster.annotations_mut().retain(|key, _| key.ends_with("restarted-at"));
    it.annotate("replay-shadow", "resume");
    it.settle();
    assert_eq!((it.deleted.last().unwrap().as_str(), it.deleted_claims.len()), ("pg--shadow-0", 0));
}

#[test]
fn a_shadow_that_reports_a_hold_is_not_restarted() {
    let mut it = Model::with_pools(&one_of_each());
    for held in [true, false] {
        let report = json!({"name": "pg--shadow-0", "pendingRestart": true, "replay": {"held": held}});
        it.cluster.status.as_mut().unwrap().leader.members.insert(0, parse(report));
        assert_eq!(it.step().settings.restart.contains("pg--shadow-0"), !held);
    }
}

#[test]
fn a_held_shadow_without_a_node_keeps_its_volume() {
    let mut it = Model::with_pools(&one_of_each());
    it.edit(&json!({"failover": {"replaceAfter": "1m"}}));
    it.annotate("replay-shadow", "hold");
    it.break_pod("pg--shadow-0", without_node());
    it.settle();
    assert!(it.deleted_claims.is_empty());
    it.assert_condition("Degraded", "True", "but its replay is held");
    it.annotate("replay-shadow", "resume");
    it.step();
    assert_eq!(it.deleted_claims, ["pgdata-pg--shadow-0"]);
}

#[test]
fn a_future_time_stays_refused_when_it_has_come() {
    let mut it = Model::with_pools(&one_of_each());
    it.annotate("replay-shadow", "2026-01-01T02:00:00Z");
    it.step();
    let later = "2026-01-01T03:00:00Z".parse().unwrap();
    let replay = |it: &mut Model| {
        let read = it.observe();
        operator::dereference::replay::decide(&read.cluster, &read.objects, "shadow", later)
    };
    assert!(matches!(replay(&mut it), Replay::Refused { .. }));
    it.annotate("replay-shadow", "2026-01-01T02:00:01Z");
    assert!(matches!(replay(&mut it), Replay::Until { .. }));
}

#[test]
fn a_shadow_that_rests_at_a_standby_site_degrades_nothing() {
    let mut it = Model::with_pools(&one_of_each());
    let mut degraded = |pod: &str, is_standby_site: bool| {
        it.cluster.status = parse(json!({"members": [{"name": pod, "problem": "there is no data yet"}]}));
        let mut observed = it.observe();
        if is_standby_site {
            observed.facts.leadership = Leadership::StandbySite;
        }
        let conditions = compute_status(&StatusInputs::of_observed(&observed)).conditions;
        conditions.into_iter().find(|condition| condition.type_ == "Degraded").unwrap().status
    };
    assert_eq!(degraded("pg--shadow-0", true), "False");
    assert_eq!(degraded("pg--shadow-0", false), "True");
    assert_eq!(degraded("pg--rep-0", true), "True");
}
