//! Decides which pod template a pool's StatefulSet uses.
//!
//! Pausing a failed roll-out is not enough, because every recreated pod would still get the bad template. So
//! the operator rolls back to the *last good template*: the last one with which all members were ready (K12).
//! It retries the new template when the spec or a referenced ConfigMap or Secret changes.
//!
//! Templates are compared by a hash of their inputs, such as fields of the spec. A newer operator may build a
//! different template from the same inputs, but an operator upgrade must not replace any pod.

use std::time::Duration;

use api::{health::Kind, names};
use k8s_openapi::api::core::v1::PodTemplateSpec;

use crate::dereference::{
    ObservedCluster,
    facts::{ClusterFacts, KUBECTL_RESTARTED_AT, MemberFacts, template_hash},
    major_upgrade::hash_without_next,
    obstacle::PodObstacle,
    pool_facts::PoolFacts,
    template_memory::{GivenUpTemplate, TemplateMemory},
};

/// How long a member with a new template may stay unready before the template is rolled back. The limit does
/// not apply while the member reports progress in its recovery.
pub const ROLL_OUT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq)]
pub struct ActiveTemplate {
    pub template: PodTemplateSpec,
    pub hash: String,
    /// The last good template and any rolled-back template. The operator stores them in a ConfigMap.
    pub memory: TemplateMemory,
    /// Why the spec's template was rolled back, if it was.
    pub halted: Option<String>,
}

/// Chooses between `wanted`, which is the spec's template, and the last good template.
pub fn decide_template(
    facts: &ClusterFacts,
    pool: &PoolFacts,
    wanted: PodTemplateSpec,
    memory: &TemplateMemory,
) -> ActiveTemplate {
    let hash = template_hash(wanted.metadata.as_ref()).unwrap_or_default().to_owned();
    let good = memory
        .last_good
        .as_ref()
        .map(|good| (good, template_hash(good.metadata.as_ref()).unwrap_or_default()));
    if let Some((good, _)) = good.filter(|(_, of_good)| *of_good == hash) {
        let memory = TemplateMemory { last_good: Some(good.clone()), given_up: None };
        return ActiveTemplate { template: good.clone(), hash, memory, halted: None };
    }
    let is_still_given_up = |given_up: &&GivenUpTemplate| {
        let references = given_up.references.as_ref();
        given_up.hash == hash && references.is_none_or(|versions| *versions == facts.references)
    };
    let given_up = memory.given_up.as_ref().filter(is_still_given_up).map(|given_up| given_up.why.clone());
    if let Some((good, of_good)) = good
        && let Some(why) = given_up.or_else(|| find_failure(facts, &hash, of_good))
    {
        let references = Some(facts.references.clone());
        let given_up = Some(GivenUpTemplate { hash, why: why.clone(), references });
        let memory = TemplateMemory { last_good: memory.last_good.clone(), given_up };
        return ActiveTemplate {
            template: good.clone(),
            hash: of_good.to_owned(),
            memory,
            halted: Some(why),
        };
    }
    let is_ready_with_it =
        |member: &MemberFacts| member.is_pod_ready() && member.hash.as_ref() == Some(&hash);
    let mut pods = pool.pod_names(0..pool.instances.max(1)).into_iter();
    let is_good = pods.all(|pod| facts.member(&pod).is_some_and(is_ready_with_it));
    let last_good = if is_good { Some(wanted.clone()) } else { memory.last_good.clone() };
    ActiveTemplate {
        template: wanted,
        hash,
        memory: TemplateMemory { last_good, given_up: None },
        halted: None,
    }
}

/// Rebuilds a pool's memory if its ConfigMap was deleted during a halted roll-out. The StatefulSet then has the last
/// good template. A member that forges the status can only hold a change back by this.
pub fn recover_memory(
    observed: &ObservedCluster,
    pool: &PoolFacts,
    wanted: &PodTemplateSpec,
) -> Option<TemplateMemory> {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    let halt = cluster
        .condition(Kind::RollOutHalted)
        .filter(|it| it.status == "True" && objects.templates.is_none())?;
    let mut good = objects.stateful_set_of(&pool.id)?.spec.template.clone();
    let hash = template_hash(wanted.metadata.as_ref())?;
    if template_hash(good.metadata.as_ref()) == Some(hash) {
        return None;
    }
    good.metadata.as_mut()?.annotations.as_mut()?.remove(KUBECTL_RESTARTED_AT);
    let given_up = (halt.observed_generation == cluster.metadata.generation).then(|| GivenUpTemplate {
        hash: hash.to_owned(),
        why: format!("the cause was lost with the ConfigMap {}", names::last_good_template(&facts.cluster)),
        references: Some(facts.references.clone()),
    });
    Some(TemplateMemory { last_good: Some(good), given_up })
}

/// Makes the last good template active, regardless of the spec. Returns `None` if no template is good yet.
pub fn keep_last_good(memory: &TemplateMemory) -> Option<ActiveTemplate> {
    Some(keep(memory.last_good.clone()?, memory.clone()))
}

pub fn keep(template: PodTemplateSpec, memory: TemplateMemory) -> ActiveTemplate {
    let hash = template_hash(template.metadata.as_ref()).unwrap_or_default().to_owned();
    ActiveTemplate { template, hash, memory, halted: None }
}

/// If a member with the template `hash` has failed to become ready, returns the reason. Waiting for a node, a
/// volume or an image is not a failure, except that a member must not stay down for lack of room for `next`.
fn find_failure(facts: &ClusterFacts, hash: &str, good_hash: &str) -> Option<String> {
    let adds_next = hash_without_next(hash) != hash && hash_without_next(good_hash) == good_hash;
    facts.all_members().find_map(|(pod, member)| {
        if member.hash.as_deref() != Some(hash) || member.is_pod_ready() || member.terminating {
            return None;
        }
        match &member.obstacle {
            Some(PodObstacle::Template(why)) => Some(format!("{pod}: {why}")),
            Some(PodObstacle::Waiting(why))
                if adds_next && member.unscheduled && member.age > ROLL_OUT_TIMEOUT =>
            {
                Some(format!("{pod}: {why}; its node needs room for the requests of the container next too"))
            }
            Some(PodObstacle::Elsewhere(_) | PodObstacle::Waiting(_)) => None,
            None => (member.unready_for > ROLL_OUT_TIMEOUT && !member.recovering).then(|| {
                let what = member.unready_side_cars.as_deref().unwrap_or("not ready");
                format!("{pod}: {what} within {} minutes", ROLL_OUT_TIMEOUT.as_secs() / 60)
            }),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::healthy;
    use super::*;
    use api::names::labels::TEMPLATE_HASH;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    fn decide_template(
        facts: &ClusterFacts,
        wanted: PodTemplateSpec,
        memory: &TemplateMemory,
    ) -> ActiveTemplate {
        super::decide_template(facts, &facts.default_pool(), wanted, memory)
    }

    fn template(hash: &str) -> PodTemplateSpec {
        let annotations = Some([(TEMPLATE_HASH.to_owned(), hash.to_owned())].into());
        PodTemplateSpec { metadata: Some(ObjectMeta { annotations, ..ObjectMeta::default() }), spec: None }
    }

    fn good(hash: &str) -> TemplateMemory {
        TemplateMemory { last_good: Some(template(hash)), given_up: None }
    }

    /// Three members, of which `pg-2` has the template `hash` and is not ready.
    fn with_unready_member(hash: &str, obstacle: Option<PodObstacle>) -> ClusterFacts {
        let mut facts = healthy(3);
        let member = facts.members.get_mut("pg-2").unwrap();
        (member.ready, member.hash, member.obstacle) = (false, Some(hash.into()), obstacle);
        facts
    }

    #[test]
    fn a_template_is_good_when_every_member_is_ready_with_it() {
        let facts = healthy(3);
        let first = decide_template(&facts, template("old"), &TemplateMemory::default());
        assert_eq!(first.memory, good("old"));
        assert_eq!(
            decide_template(&facts, template("new"), &first.memory).memory,
            good("old"),
            "no member has it yet"
        );
    }

    #[test]
    fn k12_a_bad_template_is_rolled_back_until_the_spec_changes() {
        let facts = with_unready_member("bad", Some(PodObstacle::Template("ErrImagePull".into())));
        let halted = decide_template(&facts, template("bad"), &good("old"));
        assert_eq!((halted.hash.as_str(), halted.halted.as_deref()), ("old", Some("pg-2: ErrImagePull")));

        let memory = TemplateMemory::from_data(&halted.memory.to_data());
        let healed = healthy(3);
        let still = decide_template(&healed, template("bad"), &memory);
        assert_eq!(
            (still.hash.as_str(), still.halted.is_some()),
            ("old", true),
            "a healthy cluster stays halted"
        );

        let undone = decide_template(&healed, template("old"), &memory);
        assert_eq!((undone.halted, undone.memory), (None, good("old")));
        assert_eq!(decide_template(&healed, template("third"), &memory).hash, "third");
    }

    #[test]
    fn k12_a_member_that_never_becomes_ready_is_bad_too() {
        let mut facts = with_unready_member("bad", None);
        facts.members.get_mut("pg-2").unwrap().unready_for = Duration::from_secs(299);
        assert_eq!(decide_template(&facts, template("bad"), &good("old")).halted, None);
        facts.members.get_mut("pg-2").unwrap().unready_for = Duration::from_secs(301);
        let halted = decide_template(&facts, template("bad"), &good("old")).halted.unwrap();
        assert_eq!(halted, "pg-2: not ready within 5 minutes");
    }

    #[test]
    fn k12_a_waiting_member_never_causes_a_rollback() {
        let facts = with_unready_member("new", Some(PodObstacle::Waiting("waits for a node".into())));
        assert!(facts.members["pg-2"].age > ROLL_OUT_TIMEOUT);
        let decided = decide_template(&facts, template("new"), &good("old"));
        assert_eq!((decided.hash.as_str(), decided.halted), ("new", None));
    }

    #[test]
    fn the_container_next_is_rolled_back_if_it_finds_no_node_in_time() {
        for (last_good, unscheduled, seconds, active) in [
            ("old", true, 301, "old"),
            ("old", true, 299, "new+next"),
            ("old", false, 301, "new+next"),
            ("old+next", true, 301, "new+next"),
        ] {
            let mut facts = with_unready_member("new+next", Some(PodObstacle::Waiting("waits".into())));
            let member = facts.members.get_mut("pg-2").unwrap();
            (member.unscheduled, member.age) = (unscheduled, Duration::from_secs(seconds));
            assert_eq!(decide_template(&facts, template("new+next"), &good(last_good)).hash, active);
        }
    }

    #[test]
    fn k12_a_change_is_tried_again_when_an_object_that_it_names_has_changed() {
        let obstacle = PodObstacle::Template("configmap \"settings\" not found".into());
        let facts =
            ClusterFacts { references: "settings:".into(), ..with_unready_member("new", Some(obstacle)) };
        let halted = decide_template(&facts, template("new"), &good("old"));
        assert_eq!(halted.hash, "old");
        let memory = TemplateMemory::from_data(&halted.memory.to_data());
        let mut later = ClusterFacts { references: "settings:".into(), ..healthy(3) };
        assert_eq!(decide_template(&later, template("new"), &memory).hash, "old");
        later.references = "settings:7".into();
        let again = decide_template(&later, template("new"), &memory);
        assert_eq!((again.hash.as_str(), again.halted, again.memory), ("new", None, good("old")));
    }

    #[test]
    fn an_older_operators_rollback_for_an_unschedulable_pod_is_ignored() {
        let memory = |why: &str| {
            let given_up = [("bad-hash", "new"), ("bad-why", why)];
            let data = given_up.map(|(key, value)| (key.to_owned(), value.to_owned()));
            TemplateMemory { given_up: TemplateMemory::from_data(&data.into()).given_up, ..good("old") }
        };
        let hash = |why: &str| decide_template(&healthy(3), template("new"), &memory(why)).hash;
        assert_eq!(hash("pg-2: Unschedulable: 0/3 nodes are available"), "new");
        assert_eq!(hash("pg-2: postgres: CrashLoopBackOff"), "old");
    }

    #[test]
    fn there_is_no_rollback_without_a_good_template() {
        let mut facts = healthy(1);
        let member = facts.members.get_mut("pg-0").unwrap();
        (member.ready, member.obstacle) = (false, Some(PodObstacle::Template("ErrImagePull".into())));
        let decided = decide_template(&facts, template("old"), &TemplateMemory::default());
        assert_eq!((decided.hash.as_str(), decided.halted), ("old", None));
    }

    #[test]
    fn an_operator_upgrade_keeps_the_last_good_template() {
        let mut built_anew = template("old");
        built_anew.metadata.as_mut().unwrap().labels = Some([("new".to_owned(), "label".to_owned())].into());
        assert_eq!(decide_template(&healthy(3), built_anew, &good("old")).template, template("old"));
    }
}
