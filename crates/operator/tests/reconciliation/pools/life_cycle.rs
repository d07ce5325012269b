//! Creating, removing, stopping and starting pools.

use api::Phase;
use jiff::Timestamp;
use kube::ResourceExt as _;
use kubernetes::record::RecordRead;
use operator::{
    dereference::{objects::ObservedObjects, pool_facts::PoolState, pool_objects::PoolObjects},
    lost_record::inquiry,
};
use serde_json::json;

use super::{Model, dead, one_of_each};
use crate::common::{observed_at, uninitialised_record};

#[test]
fn pools_wait_for_data() {
    let mut it = Model::with_pools(&json!([]));
    it.edit(&json!({"pools": one_of_each()}));
    let new = ObservedObjects { record: uninitialised_record(), ..it.objects.clone() };
    let pools = observed_at(Timestamp::UNIX_EPOCH, &it.cluster, &new).facts.pools;
    assert!(pools.iter().all(|pool| pool.state == PoolState::AwaitsData && pool.instances == 0));
}

#[test]
fn a_removed_spare_that_leads_hands_over_first_and_keeps_its_claim() {
    let mut it = Model::with_pools(&one_of_each());
    it.lead("pg--spare-0");
    it.edit(&json!({"pools": []}));
    let members = it.step();
    assert!(
        members.settings.handover_away.contains("pg--spare-0")
            && members.settings.members["pg--spare-0"].electable
    );
    assert_eq!(it.pods(), ["pg-0", "pg-1", "pg-2", "pg--spare-0"], "passive members go at once");
    it.assert_condition("Progressing", "True", "pg--spare-0 leads; it is removed after a switchover");
    let members = it.settle();
    assert!(it.objects.pools.stateful_sets.is_empty() && it.deleted_claims.is_empty());
    assert_eq!((members.settings.members.len(), it.status().operator.phase), (3, Some(Phase::Healthy)));
    assert_eq!(
        members.templates.data.unwrap().keys().collect::<Vec<_>>(),
        ["choices.json", "good-settings", "good.json"]
    );
}

#[test]
fn a_pool_that_returns_with_another_role_waits_until_the_old_one_is_gone() {
    let mut it = Model::with_pools(&json!([{"name": "x", "role": "spare"}]));
    it.lead("pg--x-0");
    it.edit(&json!({"pools": [{"name": "x", "role": "reporting"}]}));
    let role = |it: &Model| it.set("x").map(|set| json!(set).to_string().contains(r#""value":"reporting""#));
    assert!(it.decide().objects.unwrap().reporting.is_empty(), "the Service would lead to the primary");
    let mut roles = Vec::new();
    for _ in 0..8 {
        it.step();
        roles.push(role(&it));
    }
    roles.dedup();
    assert_eq!(roles, [Some(false), None, Some(true)]);
    assert!(!it.step().settings.members["pg--x-0"].electable && it.deleted_claims.is_empty());
}

#[test]
fn a_stop_ends_all_pools_before_the_first_member() {
    let mut it = Model::with_pools(&one_of_each());
    it.lead("pg--spare-0");
    it.edit(&json!({"instances": 0}));
    let mut states = Vec::new();
    for _ in 0..8 {
        assert_eq!(it.step().settings.members.len(), 6, "all keep their slots");
        states.push(it.pods().join(" "));
    }
    states.dedup();
    assert_eq!(states, ["pg-0 pg-1 pg-2 pg--spare-0", "pg-0", ""]);
    assert_eq!((it.leader.as_str(), it.status().operator.phase), ("pg-0", Some(Phase::Stopped)));
    it.edit(&json!({"instances": 3}));
    it.settle();
    assert_eq!((it.pods().len(), it.status().operator.phase), (6, Some(Phase::Healthy)));
}

#[test]
fn a_start_includes_a_spare_that_led_even_if_its_pool_was_removed() {
    for is_adopted in [false, true] {
        let mut it = Model::with_pools(&one_of_each());
        it.lead("pg--spare-0");
        it.break_pod("pg-0", dead());
        it.edit(&json!({"instances": 0, "pools": []}));
        it.settle();
        assert!(it.pods().is_empty() && it.leader == "pg--spare-0");
        assert!(it.set("spare").is_some() && it.set("rep").is_none());
        if is_adopted {
            (it.objects.stateful_set, it.objects.pools) = (None, PoolObjects::default());
            (it.objects.templates, it.objects.settings) = (None, None);
        }
        it.broken.clear();
        it.edit(&json!({"instances": 3}));
        assert!(it.step().settings.members["pg--spare-0"].electable);
        assert_eq!(it.pods(), ["pg-0", "pg-1", "pg-2", "pg--spare-0"]);
        it.settle();
        assert_eq!(it.pods(), ["pg-0", "pg-1", "pg-2"]);
    }
}

#[test]
fn a_lost_record_needs_the_spares_and_takes_passive_members_for_former_ones() {
    let mut it = Model::with_pools(&one_of_each());
    it.objects.record = RecordRead::Missing;
    let asked = inquiry(&it.cluster, &it.objects).unwrap();
    assert_eq!(json!(asked.members), json!(["pg--spare-0", "pg-0", "pg-1", "pg-2"]));
    assert_eq!(json!(asked.former), json!(["pg--rep-0", "pg--shadow-0"]));
}

#[test]
fn an_unreadable_record_starts_no_removed_pool() {
    let mut it = Model::with_pools(&one_of_each());
    it.edit(&json!({"pools": []}));
    it.settle();
    it.objects.record = RecordRead::Unknown { why: "503".into(), denied: false };
    assert!(it.objects.claims.iter().any(|claim| claim.name_any() == "pgdata-pg--shadow-0"));
    assert_eq!(observed_at(Timestamp::UNIX_EPOCH, &it.cluster, &it.objects).facts.pools, []);
}
