//! Decides whether a forced promotion is passed on to the members. They decide whether it is granted.

use api::{
    requests::{Promote, RequestReason as Reason, RequestState},
    settings::ForcedPromotion,
};

use super::{Verdict, decide_at_primary, final_status, how_to_ask, passive_member, unknown_member};
use crate::{dereference::ObservedCluster, validate::cluster::ValidatedCluster};

const EXAMPLE: &str = r#"write for example {"member":"pg-1","epoch":7,"allowDataLoss":true}, with the epoch from status.epoch, or remove it"#;

/// Returns `None` if there is no request. `valid` is `None` if the spec is refused.
pub fn decide(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
) -> Option<Verdict<ForcedPromotion>> {
    decide_at_primary(observed, EXAMPLE, |request: &Promote| judge(observed, valid, request))
}

fn judge(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
    request: &Promote,
) -> Verdict<ForcedPromotion> {
    let Promote { member, epoch } = request;
    let (facts, record) = (&observed.facts, observed.objects.known_record());
    let earlier = final_status::<Promote>(&observed.cluster);
    if let Some(earlier) = earlier.filter(|earlier| earlier.state == RequestState::Done) {
        return Verdict::repeat(earlier);
    }
    // The term that the promotion began must directly follow the epoch of the request.
    let next = record.and_then(|record| record.history.iter().find(|term| term.epoch.0 > *epoch));
    let loss = record.and_then(|record| record.data_loss.as_ref());
    if earlier.is_none()
        && loss
            .is_some_and(|loss| loss.member.name.0 == *member && Some(loss.epoch) == next.map(|it| it.epoch))
    {
        let message = format!("{member} was promoted by force; status.lastDataLoss says what was lost");
        return Verdict::new(Reason::Completed, message);
    }
    // A member that is about to be removed may have the last copy of the data.
    let most = facts.instances.max(facts.replicas.unwrap_or_default());
    let is_known = facts.electable_pools().iter().any(|pool| pool.known_pods().contains(member));
    let refusal = match record.map(|record| record.epoch.0) {
        Some(current) if *epoch < current => Some(Reason::EpochOver),
        Some(current) if *epoch > current => Some(Reason::EpochAhead),
        _ if valid.is_some() && facts.is_passive(member) => Some(Reason::NotElectable),
        _ => (!is_known && valid.is_some() && most > 0).then_some(Reason::UnknownMember),
    };
    if let Some(reason) = earlier.map(|earlier| earlier.reason).or(refusal) {
        let cause = match reason {
            Reason::EpochOver => format!(
                "epoch {epoch} has ended without this promotion; a leader that still serves ends its epoch to refuse one"
            ),
            Reason::NotElectable => passive_member(member),
            Reason::UnknownMember => unknown_member(facts, member),
            _ => format!("epoch {epoch} had not begun when the request was made"),
        };
        let remedy = record.filter(|_| is_known).map_or_else(
            || EXAMPLE.to_owned(),
            |record| {
                let how = how_to_ask(observed, &Promote { member: member.clone(), epoch: record.epoch.0 });
                format!(
                    "the current epoch is {}; if no member can lead and you accept the loss of data, {how}",
                    record.epoch
                )
            },
        );
        return Verdict::new(reason, format!("{cause}; {remedy}"));
    }
    let verdict = match Verdict::blocked_or_paused(valid) {
        Some(held_up) => held_up,
        None if record.is_none() => Verdict::unknown_leader(),
        None if !facts.members.contains_key(member) => {
            Verdict::new(Reason::MemberNotReady, format!("the pod {member} does not exist"))
        }
        None => Verdict::new(
            Reason::InProgress,
            format!(
                "{member} is asked to take over unless an ordinary election succeeds; status.members says what it waits for"
            ),
        ),
    };
    verdict.with(ForcedPromotion { member: member.clone(), epoch: *epoch })
}
