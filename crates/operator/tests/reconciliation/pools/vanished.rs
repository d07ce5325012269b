//! Tests which pods are replaced after the ServiceAccount, or an object of `spec.podTemplate`, was deleted.

use api::Phase;
use kube::ResourceExt as _;
use kubernetes::record::RecordRead;
use operator::dereference::references::{PodRequirement, Reference};
use serde_json::json;

use super::{LONG_AGO, Model, NOW, dead, one_of_each, taken_back::unready_since};
use crate::common::{observed_at, parse};

impl Model {
    fn with_new_account(instances: u32) -> Self {
        let mut model = Self::with_pools(&json!([]));
        model.edit(&json!({"instances": instances}));
        model.settle();
        model.recreate_account();
        model
    }

    fn recreate_account(&mut self) {
        self.objects.account_created = "2026-01-01T00:59:00Z".parse().ok();
    }

    /// Settles with new pods that are younger than the account.
    fn renew_tokens(&mut self) {
        for _ in 0..10 {
            assert!(self.step().plan.instructions.handover_away.is_empty(), "a switchover needs the token");
            for pod in self.objects.pods.iter_mut().filter(|pod| self.deleted.contains(&pod.name_any())) {
                pod.metadata.creation_timestamp = parse(json!(NOW));
            }
        }
    }
}

#[test]
fn pods_with_refused_tokens_are_replaced_once_and_a_held_shadow_is_not() {
    let mut model = Model::with_pools(&one_of_each());
    model.annotate("replay-shadow", "hold");
    model.recreate_account();
    model.decide();
    assert_eq!(model.status().operator.phase, Some(Phase::Degraded));
    model.assert_condition("Ready", "True", "Writable");
    model.renew_tokens();
    assert_eq!(model.deleted, ["pg-2", "pg-1", "pg--spare-0", "pg-0", "pg--rep-0"]);
    assert_eq!(model.status().operator.phase, Some(Phase::Healthy));
    model.assert_condition("Degraded", "True", "the start of pg--shadow-0,");
}

#[test]
fn a_refused_token_costs_no_pod_while_a_standby_is_away_or_the_account_is_missing_new_or_old() {
    for created in [None, Some(NOW), Some("2026-01-01T00:09:00Z")] {
        let mut model = Model::with_new_account(3);
        model.objects.account_created = created.map(|time| time.parse().unwrap());
        assert_eq!(model.step().plan.delete, None, "{created:?}");
    }
    let mut model = Model::with_new_account(3);
    model.break_pod("pg-1", dead());
    assert_eq!(model.step().plan.delete, None);
}

#[test]
fn a_leader_with_a_refused_token_goes_first_if_it_is_down_or_asynchronous() {
    for instances in [1, 3] {
        let mut model = Model::with_new_account(instances);
        model.break_pod("pg-0", unready_since(LONG_AGO));
        assert_eq!(model.step().plan.delete.unwrap().pod, "pg-0");
    }
    let mut model = Model::with_new_account(3);
    model.recorded = json!({"leaseMillis": 15_000});
    assert_eq!(model.step().plan.delete.unwrap().pod, "pg-0");
}

#[test]
fn a_single_member_only_reports_its_token_until_it_writes_the_lease_again() {
    let mut model = Model::with_new_account(1);
    model.renew_tokens();
    assert_eq!((model.deleted.len(), model.status().operator.phase), (0, Some(Phase::Healthy)));
    model.assert_condition("Degraded", "True", "TokenRefused");
    for (renewed, refused) in [("2026-01-01T00:59:09.000000Z", 1), ("2026-01-01T00:59:55.000000Z", 0)] {
        let mut lease = model.objects.lease().unwrap().clone();
        lease.spec.as_mut().unwrap().renew_time = parse(json!(renewed));
        model.objects.record = RecordRead::of(lease);
        let observed = observed_at(NOW.parse().unwrap(), &model.cluster, &model.objects);
        assert_eq!(observed.facts.tokens.pods.len(), refused);
    }
}

#[test]
fn nothing_deletes_a_ready_pod_while_its_secret_is_missing() {
    let causes: [fn(&mut Model); 4] = [
        |model| model.annotate("restarted-at", "now"),
        |model| model.annotate("reclone", r#"{"member":"pg-2","claimUid":"pgdata-pg-2"}"#),
        |model| model.annotate("reclone", r#"{"member":"pg--rep-0","claimUid":"pgdata-pg--rep-0"}"#),
        Model::recreate_account,
    ];
    for cause in causes {
        let mut model = Model::with_pools(&one_of_each());
        let container = json!({"name": "postgres", "envFrom": [{"secretRef": {"name": "ldap"}}]});
        model.edit(&json!({"podTemplate": {"spec": {"containers": [container]}}}));
        model.settle();
        model.lead("pg-0");
        model.deleted.clear();
        let secret = PodRequirement { object: Reference::Secret("ldap".into()), key: None };
        model.objects.references.missing.insert(secret);
        model.step();
        model.assert_condition("Degraded", "True", "the Secret ldap is missing");

        cause(&mut model);
        assert!(model.settle().plan.instructions.handover_away.is_empty());
        assert!(model.deleted.is_empty() && model.deleted_claims.is_empty(), "{:?}", model.deleted);
        for name in model.status().operator.requests.keys() {
            model.assert_request(name, "Blocked: pg-");
        }
        model.cluster.status.as_mut().unwrap().leader.members.last_mut().unwrap().pending_restart =
            Some(true);
        assert!(model.step().plan.instructions.restart.contains("pg-2"), "a restart needs no new pod");

        model.edit(&json!({"podTemplate": null}));
        model.settle();
        assert!(!model.deleted.is_empty(), "a template without the Secret can start");
    }
}
