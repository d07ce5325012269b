//! The conditions of a PostgresCluster: one function for each.

use api::{
    conditions::{reasons, types},
    parameters::hba,
};
use kube::ResourceExt as _;
use kubernetes::{conditions::Wanted, nodes::NodeLookup, record::RecordRead};

use super::{backup, image_conditions, inputs::StatusInputs, restore_drill};
use crate::{
    build::{foreign_certificate, plan::actions::Progress, secrets::text},
    dereference::{ObservedCluster, obstacle::Obstacle},
    validate::memory,
};

pub(super) fn all(inputs: &StatusInputs<'_>) -> Vec<Wanted> {
    let mut all = vec![
        ready(inputs),
        progressing(inputs),
        degraded(inputs),
        quorum(inputs),
        spec_valid(inputs),
        pending_restart(inputs),
        certificates(inputs),
        diverged(inputs),
        image_conditions::image_outdated(inputs),
    ];
    all.extend(halted(inputs));
    all.extend(image_conditions::update_waiting(inputs));
    all.extend(passwords(inputs));
    all.extend(backup::conditions(&inputs.observed.cluster));
    all.extend(restore_drill::passed(inputs));
    let superuser = inputs.superuser.clone();
    all.extend(
        superuser.map(|(reason, message)| Wanted::new(types::SUPERUSER_OVER_NETWORK, true, reason, message)),
    );
    if inputs.is_stopped() {
        // What members reported last is out of date.
        let message = "spec.instances is 0, so no member runs; the data is kept, and a higher number starts the cluster";
        let of_members = [types::READY, types::DEGRADED, types::QUORUM_AVAILABLE, types::BACKUP_HEALTHY];
        for type_ in of_members {
            if let Some(condition) = all.iter_mut().find(|it| it.type_ == type_) {
                *condition = Wanted::new(type_, false, reasons::STOPPED, message);
            }
        }
    }
    all
}

fn ready(inputs: &StatusInputs<'_>) -> Wanted {
    let no = |reason, message: String| Wanted::new(types::READY, false, reason, message);
    match &inputs.observed.objects.record {
        RecordRead::Missing if inputs.observed.objects.is_new_cluster() => first_primary(inputs),
        RecordRead::Missing | RecordRead::Awaited(_) => {
            let why = inputs.lost_record.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
            no(
                reasons::RECORD_LOST,
                format!(
                    "the record (Lease) is gone while volumes exist; nothing is initialised or elected until it is restored from what all members keep{why}; see docs/failover.md#a-lost-record"
                ),
            )
        }
        RecordRead::Tampered { why } => {
            no(reasons::RECORD_LOST, format!("the record (Lease) is not usable: {why}"))
        }
        RecordRead::Unknown { .. } => {
            Wanted::unknown(types::READY, reasons::UNKNOWN, "the record (Lease) could not be read")
        }
        RecordRead::Known(snapshot) => match &snapshot.record().leader {
            None => first_primary(inputs),
            Some(leader) if inputs.observed.facts.writable => Wanted::new(
                types::READY,
                true,
                reasons::WRITABLE,
                format!("{} accepts writes in epoch {}", leader.name, snapshot.record().epoch),
            ),
            Some(leader)
                if inputs
                    .observed
                    .facts
                    .members
                    .get(&leader.name.0)
                    .is_none_or(|member| member.uid != leader.pod_uid) =>
            {
                let next = if has_enough_voters(inputs, snapshot.record()) {
                    "the other members elect a new one"
                } else {
                    "and too few other members are ready for a safe election; bring the missing ones back, or see docs/failover.md#several-at-once"
                };
                no(reasons::NO_MASTER, format!("the pod of the leader {} is gone, {next}", leader.name))
            }
            Some(leader) => {
                let why = problem(inputs, &leader.name.0).map(|why| format!(": {why}")).unwrap_or_default();
                no(
                    reasons::ROUTE_PENDING,
                    format!(
                        "{} leads in epoch {} and does not accept writes yet{why}",
                        leader.name,
                        snapshot.record().epoch
                    ),
                )
            }
        },
    }
}

/// Whether the ready members could satisfy every electorate (I4). In asynchronous mode any of them may be elected.
fn has_enough_voters(inputs: &StatusInputs<'_>, record: &ha::Record) -> bool {
    let members = &inputs.observed.facts.members;
    if record.has_lease() {
        return members.values().any(|member| member.ready);
    }
    record.electorates.iter().all(|electorate| {
        let voters = electorate.members.iter().chain([&electorate.leader]);
        let ready = voters.filter(|voter| members.get(&voter.name.0).is_some_and(|member| member.ready));
        electorate.satisfied_by(&ready.cloned().collect())
    })
}

/// Before there is data, no leader reports problems of the others, so the problems of all members are listed,
/// or else what they wait for.
fn first_primary(inputs: &StatusInputs<'_>) -> Wanted {
    let refusal = inputs.refusal.iter().map(|(_, why)| (None, why.as_str()));
    let reported = inputs.observed.cluster.status.iter().flat_map(|status| &status.members);
    let reported =
        reported.filter_map(|member| Some((Some(member.name.as_str()), member.problem.as_deref()?)));
    let obstacles = |waiting: bool| {
        let all = inputs.observed.facts.obstacles();
        let wanted = all.filter(move |(_, obstacle)| matches!(obstacle, Obstacle::Waiting(_)) == waiting);
        wanted.map(|(pod, obstacle)| (Some(pod), obstacle.why()))
    };

    let problems = describe(refusal.chain(obstacles(false)).chain(reported));
    if !problems.is_empty() {
        let message = format!("the first primary cannot be made: {problems}");
        return Wanted::new(types::READY, false, reasons::CANNOT_INITIALISE, message);
    }
    let mut message = "the first primary is being made".to_owned();
    let waits = describe(obstacles(true));
    if !waits.is_empty() {
        message = format!("{message}: {waits}");
    }
    Wanted::new(types::READY, false, reasons::INITIALISING, message)
}

/// Lists problems, each once, with the members that have it.
fn describe<'a>(all: impl Iterator<Item = (Option<&'a str>, &'a str)>) -> String {
    let mut problems: Vec<(&str, Vec<&str>)> = Vec::new();
    for (pod, problem) in all {
        match problems.iter_mut().find(|(known, _)| *known == problem) {
            Some((_, affected)) => affected.extend(pod),
            None => problems.push((problem, pod.into_iter().collect())),
        }
    }
    let described = problems.into_iter().map(|(problem, affected)| {
        if affected.is_empty() { problem.to_owned() } else { format!("{}: {problem}", affected.join(", ")) }
    });
    described.collect::<Vec<_>>().join("; ")
}

fn progressing(inputs: &StatusInputs<'_>) -> Wanted {
    let new = |status, reason, message: String| Wanted::new(types::PROGRESSING, status, reason, message);
    if inputs.observed.cluster.spec.paused {
        return new(
            false,
            reasons::PAUSED,
            "spec.paused is set: the operator changes nothing in this cluster".to_owned(),
        );
    }
    if inputs.observed.cluster.metadata.deletion_timestamp.is_some() {
        return new(true, reasons::DELETING, "members are stopping".to_owned());
    }
    match &inputs.progress {
        Progress::Settled => new(false, reasons::SETTLED, "everything is as the spec says".to_owned()),
        Progress::Scaling(what) => new(true, reasons::SCALING, what.clone()),
        Progress::Rolling(what) => new(true, reasons::ROLLING, what.clone()),
        Progress::Replacing(what) => new(true, reasons::REPLACING, what.clone()),
        Progress::Restarting(what) => new(true, reasons::RESTARTING, what.clone()),
    }
}

fn degraded(inputs: &StatusInputs<'_>) -> Wanted {
    if inputs.is_stopping() {
        return Wanted::new(
            types::DEGRADED,
            false,
            reasons::STOPPED,
            "spec.instances is 0, so the members stop",
        );
    }
    let missing = inputs.observed.facts.missing_members();
    if missing.is_empty() {
        let troubled: Vec<String> = inputs
            .observed
            .facts
            .members
            .keys()
            .filter_map(|pod| Some(format!("{pod} ({})", problem(inputs, pod)?)))
            .collect();
        if troubled.is_empty() {
            return Wanted::new(types::DEGRADED, false, reasons::ALL_HEALTHY, "all members are ready");
        }
        let message = format!("all members are ready, but: {}", troubled.join(", "));
        return Wanted::new(types::DEGRADED, true, reasons::MEMBER_PROBLEM, message);
    }
    let described: Vec<String> = missing
        .iter()
        .map(|pod| {
            if let Some((_, why)) = inputs.held.as_ref().filter(|(held, _)| held == pod) {
                return format!("{pod} ({why})");
            }
            let why = inputs.observed.facts.obstacle(pod).map(Obstacle::why).or(problem(inputs, pod));
            why.map_or_else(|| pod.clone(), |why| format!("{pod} ({why})"))
        })
        .collect();
    Wanted::new(
        types::DEGRADED,
        true,
        reasons::MEMBERS_MISSING,
        format!("not ready: {}", described.join(", ")),
    )
}

/// The problem in a member's status, which the member or the leader has written.
fn problem<'a>(inputs: &'a StatusInputs<'_>, pod: &str) -> Option<&'a str> {
    let members = &inputs.observed.cluster.status.as_ref()?.members;
    members.iter().find(|member| member.name == pod)?.problem.as_deref()
}

fn quorum(inputs: &StatusInputs<'_>) -> Wanted {
    let Some(current) = inputs.observed.objects.known_record().and_then(ha::Record::current_electorate)
    else {
        return Wanted::unknown(types::QUORUM_AVAILABLE, reasons::UNKNOWN, "there is no electorate yet");
    };
    let is_ready = |name: &&String| inputs.observed.facts.members.get(*name).is_some_and(|seen| seen.ready);
    if inputs.observed.objects.known_record().is_some_and(|record| record.lease_millis.is_some()) {
        let ready = inputs.observed.facts.in_current_electorate.iter().filter(is_ready).count();
        let (status, reason) = if ready > 0 || inputs.observed.facts.instances == 1 {
            (true, reasons::QUORUM)
        } else {
            (false, reasons::NO_QUORUM)
        };
        let message = format!("asynchronous: {ready} standbys stream, a commit waits for none");
        return Wanted::new(types::QUORUM_AVAILABLE, status, reason, message);
    }
    let ready = current.members.iter().map(|member| &member.name.0).filter(is_ready).count();
    let needed = current.acks as usize;
    let all = current.members.len();
    // If a cluster should have standbys and has none in its electorate, it would lose its data with its leader.
    let alone = all == 0 && inputs.observed.facts.instances > 1;
    if alone {
        let message =
            "the leader is alone in its electorate: a failover is not possible until a standby streams";
        return Wanted::new(types::QUORUM_AVAILABLE, false, reasons::NO_QUORUM, message);
    }
    let (status, reason) =
        if ready >= needed { (true, reasons::QUORUM) } else { (false, reasons::NO_QUORUM) };
    let message = format!("{ready} of {all} standbys of the electorate are ready, a commit needs {needed}");
    Wanted::new(types::QUORUM_AVAILABLE, status, reason, message)
}

fn spec_valid(inputs: &StatusInputs<'_>) -> Wanted {
    match (&inputs.refusal, refused_parameters(inputs)) {
        (None, Some((pod, why))) => {
            let in_force =
                inputs.observed.objects.known_record().is_some_and(|record| record.leader.is_some());
            let message = refused_parameters_message(pod, why, in_force);
            Wanted::new(types::SPEC_VALID, false, reasons::PARAMETERS_REFUSED, message)
        }
        (None, None) => {
            let nodes = inputs.observed.objects.nodes.iter().filter_map(|(name, node)| match node {
                NodeLookup::Known(node) => Some((name.as_str(), node.allocatable_memory.as_deref()?)),
                NodeLookup::Missing | NodeLookup::Unknown => None,
            });
            let spec = &inputs.observed.cluster.spec;
            let warnings: Vec<String> =
                memory::find_warning(spec, nodes).into_iter().chain(clear_text_warning(spec)).collect();
            let message = if warnings.is_empty() {
                "the spec is accepted".to_owned()
            } else {
                format!("the spec is accepted, but {}", warnings.join("; and "))
            };
            Wanted::new(types::SPEC_VALID, true, reasons::ACCEPTED, message)
        }
        (Some((reason, message)), _) => Wanted::new(types::SPEC_VALID, false, *reason, message.clone()),
    }
}

/// A warning about a password in `postgres.hba`. Everybody who may read the resource, or the server's log
/// after a failed login, can read it.
fn clear_text_warning(spec: &api::PostgresClusterSpec) -> Option<String> {
    let mut lines = spec.postgres.hba.iter().enumerate();
    let (index, option) = lines.find_map(|(index, line)| Some((index, hba::clear_text(line)?)))?;
    Some(format!(
        "postgres.hba[{index}] has {option} in clear text: store the password in a Secret, name that in postgres.hbaSecret, and write {option}=$(key)"
    ))
}

/// The message about refused parameters or lines of `pg_hba.conf`, with the field to correct. The agent
/// begins its refusal with the field, and PostgreSQL with the name of the file. `in_force`: the cluster runs
/// with earlier ones.
fn refused_parameters_message(pod: &str, why: &str, in_force: bool) -> String {
    let (what, field) = if why.contains("spec.postgres.hba[") && why.contains(" Secret ") {
        ("lines of pg_hba.conf", "the Secret or spec.postgres.hba")
    } else if why.contains("spec.postgres.hba[") || why.contains("pg_hba.conf") {
        ("lines of pg_hba.conf", "spec.postgres.hba")
    } else {
        ("parameters", "spec.postgres.parameters")
    };
    let meanwhile =
        if in_force { "the last good ones stay in force" } else { "the first primary needs others" };
    format!("{pod} refuses {what}, {meanwhile}: {why}; correct {field}")
}

/// The first member whose running PostgreSQL refused parameters, and why.
fn refused_parameters<'a>(inputs: &'a StatusInputs<'_>) -> Option<(&'a str, &'a str)> {
    let members = &inputs.observed.cluster.status.as_ref()?.members;
    members.iter().find_map(|member| Some((member.name.as_str(), member.parameters_refused.as_deref()?)))
}

/// Exists only while a change is taken back.
fn halted(inputs: &StatusInputs<'_>) -> Option<Wanted> {
    let why = inputs.halted.as_ref()?;
    let correct = match inputs.observed.cluster.spec.image {
        Some(_) => "correct the spec",
        None => "correct the spec, or write an image that works in spec.image if the operator's does not",
    };
    Some(Wanted::new(
        types::ROLL_OUT_HALTED,
        true,
        reasons::FIRST_MEMBER_UNHEALTHY,
        format!(
            "the change was taken back because its first member did not come up: {why}; {correct}; to try the same again, change the annotation {}",
            api::names::labels::RESTARTED_AT
        ),
    ))
}

/// Exists only while a password in a Secret does not log in.
fn passwords(inputs: &StatusInputs<'_>) -> Option<Wanted> {
    let mut members = inputs.observed.cluster.status.iter().flat_map(|status| &status.members);
    let why = members.find_map(|member| member.passwords_differ.as_deref())?;
    let message = format!("{why}; see docs/operations.md#passwords");
    Some(Wanted::new(types::PASSWORDS_DIFFER, true, reasons::CHANGED_BY_SQL, message))
}

fn pending_restart(inputs: &StatusInputs<'_>) -> Wanted {
    let waiting: Vec<&str> = inputs
        .observed
        .facts
        .members
        .iter()
        .filter(|(_, member)| member.pending_restart == Some(true))
        .map(|(pod, _)| pod.as_str())
        .collect();
    if waiting.is_empty() {
        Wanted::new(types::PENDING_RESTART, false, reasons::SETTLED, "no parameter waits for a restart")
    } else {
        let message = format!("parameters wait for a restart of {}", waiting.join(", "));
        Wanted::new(types::PENDING_RESTART, true, reasons::RESTARTING, message)
    }
}

/// WAL that a rewind or a clone removed is kept until a user deletes it, and is reported until then (§4 step 10).
fn diverged(inputs: &StatusInputs<'_>) -> Wanted {
    let members = inputs.observed.cluster.status.iter().flat_map(|status| &status.members);
    let kept: Vec<String> = members
        .flat_map(|member| {
            let describe =
                |kept: &api::KeptWal| format!("{} keeps {} bytes in {}", member.name, kept.bytes, kept.path);
            member.diverged_wal.iter().map(describe)
        })
        .collect();
    if kept.is_empty() {
        return Wanted::new(
            types::DIVERGED_MEMBER,
            false,
            reasons::NOTHING_KEPT,
            "no member keeps diverged WAL",
        );
    }
    let message = format!(
        "WAL that is not part of the leader's history is kept: {}; look with pg_waldump whether you need anything in it, then delete the directory in that member's pod (container {})",
        kept.join(", "),
        api::names::CONTAINER
    );
    Wanted::new(types::DIVERGED_MEMBER, true, reasons::DIVERGED_WAL_KEPT, message)
}

fn certificates(inputs: &StatusInputs<'_>) -> Wanted {
    let ObservedCluster { cluster, objects, now, .. } = inputs.observed;
    if let Some(tls) = &cluster.spec.tls
        && let Some(why) = foreign_certificate::find_refusal(&cluster.name_any(), tls, objects, *now)
    {
        return Wanted::new(types::CERTIFICATES_VALID, false, reasons::CERTIFICATE_REFUSED, why);
    }
    let existing = &objects.certificates;
    let leaves = [("server", &existing.server), ("peer", &existing.peer), ("client", &existing.client)];
    let expired: Vec<&str> = leaves
        .iter()
        .filter(|(_, secret)| {
            let pem = secret.as_ref().and_then(|secret| text(secret, "tls.crt"));
            let validity = pem.and_then(|pem| pki::validity(&pem).ok());
            validity.is_none_or(|validity| validity.not_after <= inputs.observed.now)
        })
        .map(|(name, _)| *name)
        .collect();
    if let Some(rotation) = inputs.rotation.as_ref().filter(|_| expired.is_empty()) {
        return Wanted::new(types::CERTIFICATES_VALID, true, reasons::ROTATING, rotation.clone());
    }
    if expired.is_empty() {
        Wanted::new(types::CERTIFICATES_VALID, true, reasons::VALID, "all certificates are valid")
    } else {
        let message = format!("missing or expired: {}", expired.join(", "));
        Wanted::new(types::CERTIFICATES_VALID, false, reasons::OBJECT_REFUSED, message)
    }
}
