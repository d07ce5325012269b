//! Decides which pod template is in force.
//!
//! Every new pod gets the newest template, so a roll-out cannot simply stop at a bad template: the last good
//! template is restored (K12) until the spec changes, or an object that the template names. Templates are
//! compared by the hash of their inputs, so that another version of the operator replaces no pod.

use std::time::Duration;

use api::names;

use k8s_openapi::api::core::v1::PodTemplateSpec;

use crate::dereference::{
    facts::{ClusterFacts, template_hash},
    obstacle::Obstacle,
    template_memory::{GivenUpTemplate, TemplateMemory},
};

/// How long a member with a new template may run without becoming ready, unless it reports that it recovers.
pub const ROLL_OUT_BOUND: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq)]
pub struct TemplateInForce {
    pub template: PodTemplateSpec,
    pub hash: String,
    /// What the operator remembers from now on.
    pub memory: TemplateMemory,
    /// Why the template of the spec was taken back.
    pub halted: Option<String>,
}

/// Decides which template is in force. `wanted` is the template of the spec.
pub fn decide_template(
    facts: &ClusterFacts,
    wanted: PodTemplateSpec,
    memory: &TemplateMemory,
) -> TemplateInForce {
    let hash = template_hash(wanted.metadata.as_ref()).unwrap_or_default().to_owned();
    let good = memory
        .last_good
        .as_ref()
        .map(|good| (good, template_hash(good.metadata.as_ref()).unwrap_or_default()));
    if let Some((good, _)) = good.filter(|(_, of_good)| *of_good == hash) {
        let memory = TemplateMemory { last_good: Some(good.clone()), given_up: None };
        return TemplateInForce { template: good.clone(), hash, memory, halted: None };
    }
    let is_still_given_up = |given_up: &&GivenUpTemplate| {
        let references = given_up.references.as_ref();
        given_up.hash == hash && references.is_none_or(|versions| *versions == facts.references)
    };
    let given_up = memory.given_up.as_ref().filter(is_still_given_up).map(|given_up| given_up.why.clone());
    if let Some((good, of_good)) = good
        && let Some(why) = given_up.or_else(|| find_failure(facts, &hash))
    {
        let references = Some(facts.references.clone());
        let given_up = Some(GivenUpTemplate { hash, why: why.clone(), references });
        let memory = TemplateMemory { last_good: memory.last_good.clone(), given_up };
        return TemplateInForce {
            template: good.clone(),
            hash: of_good.to_owned(),
            memory,
            halted: Some(why),
        };
    }
    let is_good = (0..facts.instances.max(1)).all(|ordinal| {
        facts
            .members
            .get(&names::pod(&facts.cluster, ordinal))
            .is_some_and(|member| member.ready && member.hash.as_deref() == Some(hash.as_str()))
    });
    let last_good = if is_good { Some(wanted.clone()) } else { memory.last_good.clone() };
    TemplateInForce {
        template: wanted,
        hash,
        memory: TemplateMemory { last_good, given_up: None },
        halted: None,
    }
}

/// Keeps the last good template in force, whatever the spec says. `None` when there is none yet.
pub fn keep_last_good(memory: &TemplateMemory) -> Option<TemplateInForce> {
    let template = memory.last_good.clone()?;
    let hash = template_hash(template.metadata.as_ref()).unwrap_or_default().to_owned();
    Some(TemplateInForce { template, hash, memory: memory.clone(), halted: None })
}

/// Why a template cannot be rolled out: the first member that has it does not become ready, and does not merely
/// wait for a node, a volume or an image.
fn find_failure(facts: &ClusterFacts, hash: &str) -> Option<String> {
    facts.members.iter().find_map(|(pod, member)| {
        if member.hash.as_deref() != Some(hash) || member.ready || member.terminating {
            return None;
        }
        match &member.obstacle {
            Some(Obstacle::Template(why)) => Some(format!("{pod}: {why}")),
            Some(Obstacle::Elsewhere(_) | Obstacle::Waiting(_)) => None,
            None => (member.unready_for > ROLL_OUT_BOUND && !member.recovering)
                .then(|| format!("{pod}: not ready within {} minutes", ROLL_OUT_BOUND.as_secs() / 60)),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::healthy;
    use super::*;
    use api::names::labels::TEMPLATE_HASH;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    fn template(hash: &str) -> PodTemplateSpec {
        let annotations = Some([(TEMPLATE_HASH.to_owned(), hash.to_owned())].into());
        PodTemplateSpec { metadata: Some(ObjectMeta { annotations, ..ObjectMeta::default() }), spec: None }
    }

    fn good(hash: &str) -> TemplateMemory {
        TemplateMemory { last_good: Some(template(hash)), given_up: None }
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
    fn k12_a_bad_template_is_taken_back_until_the_spec_changes() {
        let mut facts = healthy(3);
        let member = facts.members.get_mut("pg-2").unwrap();
        (member.ready, member.hash, member.obstacle) =
            (false, Some("bad".into()), Some(Obstacle::Template("ErrImagePull".into())));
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
        let mut facts = healthy(3);
        let member = facts.members.get_mut("pg-2").unwrap();
        (member.ready, member.hash, member.unready_for) =
            (false, Some("bad".into()), Duration::from_secs(299));
        assert_eq!(decide_template(&facts, template("bad"), &good("old")).halted, None);
        facts.members.get_mut("pg-2").unwrap().unready_for = Duration::from_secs(301);
        let halted = decide_template(&facts, template("bad"), &good("old")).halted.unwrap();
        assert_eq!(halted, "pg-2: not ready within 5 minutes");
    }

    #[test]
    fn k12_a_member_that_waits_takes_nothing_back_however_long() {
        let mut facts = healthy(3);
        let member = facts.members.get_mut("pg-2").unwrap();
        (member.ready, member.hash) = (false, Some("new".into()));
        assert!(member.age > ROLL_OUT_BOUND);
        member.obstacle = Some(Obstacle::Waiting("waits for a node".into()));
        let decided = decide_template(&facts, template("new"), &good("old"));
        assert_eq!((decided.hash.as_str(), decided.halted), ("new", None));
    }

    #[test]
    fn k12_a_change_is_tried_again_when_an_object_that_it_names_has_changed() {
        let mut facts = ClusterFacts { references: "settings:".into(), ..healthy(3) };
        let member = facts.members.get_mut("pg-2").unwrap();
        (member.ready, member.hash) = (false, Some("new".into()));
        member.obstacle = Some(Obstacle::Template("configmap \"settings\" not found".into()));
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
    fn what_an_earlier_operator_took_back_for_want_of_a_node_is_tried_again() {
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
    fn without_a_good_one_there_is_nothing_to_go_back_to() {
        let mut facts = healthy(1);
        let member = facts.members.get_mut("pg-0").unwrap();
        (member.ready, member.obstacle) = (false, Some(Obstacle::Template("ErrImagePull".into())));
        let decided = decide_template(&facts, template("old"), &TemplateMemory::default());
        assert_eq!((decided.hash.as_str(), decided.halted), ("old", None));
    }

    #[test]
    fn another_operator_changes_nothing_at_rest() {
        let mut built_anew = template("old");
        built_anew.metadata.as_mut().unwrap().labels = Some([("new".to_owned(), "label".to_owned())].into());
        assert_eq!(decide_template(&healthy(3), built_anew, &good("old")).template, template("old"));
    }
}
