//! Decides whether a requested switchover is passed on to the members. The leader carries it out.

use api::{
    requests::{RequestReason as Reason, RequestState, Switchover},
    settings::RequestedSwitchover,
};
use ha::Record;

use super::{
    CREATED_WITH_CLUSTER, Verdict, decide_at_primary, final_status, how_to_ask, is_member, passive_member,
    unknown_member,
};
use crate::dereference::leadership::Leadership;
use crate::{build::logical_slots, dereference::ObservedCluster, validate::cluster::ValidatedCluster};

type SwitchoverVerdict = Verdict<RequestedSwitchover>;

/// Returns `None` if there is no request. `valid` is `None` if the spec is refused.
pub fn decide(observed: &ObservedCluster, valid: Option<&ValidatedCluster>) -> Option<SwitchoverVerdict> {
    decide_at_primary(observed, &remedy(observed, None), |request: &Switchover| {
        judge(observed, valid, request)
    })
}

fn judge(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
    request: &Switchover,
) -> SwitchoverVerdict {
    let earlier = final_status::<Switchover>(&observed.cluster);
    let record = observed.objects.known_record();
    match earlier {
        Some(earlier) if earlier.state == RequestState::Done => return Verdict::repeat(earlier),
        Some(earlier) if earlier.reason == Reason::CreatedWithCluster => {
            return refuse(observed, request, earlier.reason);
        }
        None if !observed.cluster.has_written_status() => {
            return refuse(observed, request, Reason::CreatedWithCluster);
        }
        _ => {}
    }
    // This comes before other refusals, because the leader may have begun just before one of them.
    if let Some(begun) = record.and_then(|record| find_begun(observed, record, request)) {
        return begun;
    }
    let refusal = earlier.map(|earlier| earlier.reason).or_else(|| find_refusal(observed, valid, request));
    if let Some(reason) = refusal {
        return refuse(observed, request, reason);
    }
    if record.is_none() {
        return Verdict::unknown_leader();
    }
    Verdict::held_up(valid).unwrap_or_else(|| await_successor(observed, request))
}

/// Reports a switchover that the record shows as announced or complete.
fn find_begun(
    observed: &ObservedCluster,
    record: &Record,
    request: &Switchover,
) -> Option<SwitchoverVerdict> {
    let matches = |epoch: ha::Epoch, to: &ha::MemberName| {
        epoch.0 == request.epoch && request.to.as_ref().is_none_or(|wanted| *wanted == to.0)
    };
    if let Some(ha::Handover { to: Some(to), request: Some(begun), .. }) = &record.handover
        && matches(begun.epoch, to)
    {
        let message = format!("the leader is stopping, and {to} is about to take over");
        return Some(Verdict::new(Reason::InProgress, message).with(instruction(request)));
    }
    let ha::SwitchedOver { epoch, to } =
        record.switched_over.as_ref().filter(|it| matches(it.epoch, &it.to))?;
    Some(if observed.facts.leadership.is_leader(&to.0) && !observed.facts.leadership.accepts_writes() {
        Verdict::new(Reason::InProgress, format!("{to} has taken over, and does not accept writes yet"))
    } else {
        Verdict::new(Reason::Completed, format!("{to} took over from the leader of epoch {epoch}"))
    })
}

fn find_refusal(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
    request: &Switchover,
) -> Option<Reason> {
    let facts = &observed.facts;
    let epoch = observed.objects.known_record()?.epoch.0;
    if request.epoch != epoch {
        return Some(if request.epoch < epoch { Reason::EpochOver } else { Reason::EpochAhead });
    }
    // A refusal is final, so none may rest on a spec that is itself refused.
    valid?;
    match &request.to {
        _ if facts.instances == 0 => Some(Reason::Stopped),
        Some(to) if facts.leadership.is_leader(to) => Some(Reason::IsLeader),
        Some(to) if facts.is_passive(to) => Some(Reason::NotElectable),
        Some(to) if !is_member(facts, to) && facts.members.contains_key(to) => Some(Reason::NotElectable),
        Some(to) if !is_member(facts, to) => Some(Reason::UnknownMember),
        Some(to) if facts.faults.of(to).is_some() => Some(Reason::VolumeFaulty),
        _ => None,
    }
}

/// The message is written anew each time, so that its remedy has the current epoch.
fn refuse(observed: &ObservedCluster, request: &Switchover, reason: Reason) -> SwitchoverVerdict {
    let (epoch, to) = (request.epoch, request.to.as_deref().unwrap_or_default());
    let cause = match reason {
        Reason::EpochOver => format!(
            "epoch {epoch} is over, so the request has expired; a failover, a restart of the leader and a switchover, even a failed one, each end an epoch"
        ),
        Reason::EpochAhead => format!("epoch {epoch} had not begun when the request was made"),
        Reason::CreatedWithCluster => CREATED_WITH_CLUSTER.to_owned(),
        Reason::Stopped => "the cluster was stopped with instances: 0".to_owned(),
        Reason::IsLeader => format!("{to} was the leader already"),
        Reason::NotElectable if observed.facts.is_passive(to) => passive_member(to),
        Reason::NotElectable if observed.facts.pool_of(to).is_some() => {
            format!("{to} may not lead, because a change of spec.pools removes it")
        }
        Reason::NotElectable => format!("{to} may not lead, because a lower spec.instances removes it"),
        Reason::VolumeFaulty => format!("the volume of {to} was faulty; see the condition VolumeFaulty"),
        Reason::UnknownMember => unknown_member(&observed.facts, to),
        _ => "the request was refused".to_owned(),
    };
    Verdict::new(reason, format!("{cause}; {}", remedy(observed, request.to.as_deref())))
}

/// Says how to ask for a switchover now. Keeps `to` if it names a standby.
fn remedy(observed: &ObservedCluster, to: Option<&str>) -> String {
    let facts = &observed.facts;
    let (Some(record), Some(leader)) = (observed.objects.known_record(), facts.leadership.leader()) else {
        return r#"when the cluster has a leader, write for example {"epoch":7,"to":"pg-1"} with the epoch from status.epoch"#.to_owned();
    };
    let to = to.filter(|to| facts.faults.of(to).is_none());
    let to = to.filter(|to| to != leader && is_member(facts, to) && !facts.is_passive(to)).map(str::to_owned);
    let whom = to.as_deref().unwrap_or("any standby");
    let how = how_to_ask(observed, &Switchover { epoch: record.epoch.0, to: to.clone() });
    format!("{leader} leads in the current epoch {}; to switch over to {whom}, {how}", record.epoch)
}

/// Passes the request on once a successor is ready. The leader begins with a checkpoint, which would be of no
/// use hours before its stop.
fn await_successor(observed: &ObservedCluster, request: &Switchover) -> SwitchoverVerdict {
    let facts = &observed.facts;
    let leader = match &facts.leadership {
        Leadership::Led { pod, writable: true } => pod,
        Leadership::Led { writable: false, .. }
        | Leadership::Unknown
        | Leadership::Uninitialised
        | Leadership::Leaderless
        | Leadership::StandbySite => {
            return Verdict::new(Reason::NoLeader, "no member accepts writes; the condition Ready says why");
        }
    };
    let is_candidate = |pod: &String| pod != leader && request.to.as_ref().is_none_or(|to| to == pod);
    let candidates: Vec<String> = facts.wanted_electable().into_iter().filter(is_candidate).collect();
    if candidates.is_empty() {
        let message = format!(
            "{leader} is the only member; the switchover runs when a higher spec.instances adds a standby"
        );
        return Verdict::new(Reason::SingleMember, message);
    }
    let unfit = |pod: &String| match facts.members.get(pod) {
        _ if facts.faults.of(pod).is_some() => facts.faults.describe(pod),
        Some(member) if member.ready && !member.terminating => (!facts.in_current_electorate.contains(pod))
            .then(|| format!("{pod} does not keep up with the leader, or is about to be restarted")),
        _ => Some(format!("{pod} is not ready")),
    };
    let fit: Vec<&str> = candidates.iter().filter(|pod| unfit(pod).is_none()).map(String::as_str).collect();
    if fit.is_empty() {
        let why: Vec<String> = candidates.iter().filter_map(unfit).collect();
        return Verdict::new(Reason::MemberNotReady, format!("{}; {leader} goes on leading", why.join("; ")));
    }
    let reported = observed.cluster.reported_members();
    let lags = |pod: &&str| reported.iter().any(|member| member.name == *pod && member.lags_for_switchover);
    let caught_up: Vec<&str> = fit.iter().copied().filter(|pod| !lags(pod)).collect();
    let verdict = if caught_up.is_empty() {
        let message = format!(
            "too much WAL is left to receive or to replay on {}; {leader} goes on leading until that is 16 MiB or less",
            fit.join(" and ")
        );
        Verdict::new(Reason::MemberLags, message)
    } else if let Some(why) = logical_slots::switchover_wait(observed, &caught_up) {
        Verdict::new(Reason::SlotNotReady, why)
    } else {
        let message = format!(
            "{leader} serves while it writes a checkpoint, or waits 30 s after a failed attempt, and then hands over to {}",
            fit.join(" or ")
        );
        Verdict::new(Reason::InProgress, message)
    };
    verdict.with(instruction(request))
}

fn instruction(request: &Switchover) -> RequestedSwitchover {
    RequestedSwitchover { epoch: request.epoch, to: request.to.clone() }
}
