//! `switchover`, `restart`, `reclone`, `replace-volumes` and `promote`: the operations that an annotation asks for.

use anyhow::{Context, Result, bail, ensure};
use api::health::Kind;
use api::requests::{Promote, Reclone, ReplaceVolumes, Request, RequestState, Restart, Switchover};
use api::{PostgresCluster, names};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::follow::{Progress, follow};
use super::refusals::reword;
use super::{ensure_operated, import};
use crate::cli::{self, Waiting};
use crate::connection::{Cluster, Connection, ensure_known};
use crate::outcome::Outcome;
use crate::rights::Right;
use crate::{members, terminal};

pub(crate) async fn switch_over(connection: &Connection, arguments: &cli::Switchover) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.operation.cluster).await?;
    let epoch = current_epoch(&cluster.object)?;
    if let Some(to) = &arguments.to {
        ensure_known("member", to, &members::names(&cluster.object))?;
        let leader = cluster.object.status.as_ref().and_then(|status| status.leader.master.as_ref());
        ensure!(leader != Some(to), "{to} is the leader already; name a standby, or leave out --to");
    }
    let may_lead =
        |name: &&String| !members::pool_role(&cluster.object, name).is_some_and(api::PoolRole::is_passive);
    ensure!(
        members::names(&cluster.object).iter().filter(may_lead).count() > 1,
        "{} has no standby that could take over; raise spec.instances first",
        cluster.name()
    );
    let request = Switchover { epoch, to: arguments.to.clone() };
    run_request(&cluster, "the switchover", &request, arguments.operation.waiting, |it| new_leader(it, epoch))
        .await
}

pub(crate) async fn restart(connection: &Connection, arguments: &cli::Operation) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let request = Restart(format!("{:.3}", jiff::Timestamp::now()));
    if members::awaits_import(&cluster.object) {
        ensure_operated(&cluster.object)?;
        import::ensure_not_running(&cluster.object)?;
        return run_request(&cluster, "the import", &request, arguments.waiting, import::progress).await;
    }
    current_epoch(&cluster.object)?;
    let done = |it: &PostgresCluster| when_ready(it, format!("all pods of {} are replaced", it.name_any()));
    run_request(&cluster, "the restart", &request, arguments.waiting, done).await
}

pub(crate) async fn reclone(connection: &Connection, arguments: &cli::MemberOperation) -> Result<Outcome> {
    let member = &arguments.name;
    let cluster = connection.cluster_of_member(member).await?;
    ensure_operated(&cluster.object)?;
    let name = names::data_claim(member);
    let claim =
        Right("get persistentvolumeclaims").call(cluster.api::<PersistentVolumeClaim>().get(&name)).await?;
    if !arguments.yes {
        let warning = format!(
            "This deletes the volume claim {name} in {}, with the data and any diverged WAL on it.",
            cluster.namespace()
        );
        terminal::confirm(&warning, member)?;
    }
    let request = Reclone { member: member.clone(), claim_uid: claim.uid().context("the claim has no UID")? };
    let done = |_: &PostgresCluster| Progress::Done(format!("{member} has a new copy of the data"));
    run_request(&cluster, "the reclone", &request, arguments.waiting, done).await
}

pub(crate) async fn replace_volumes(
    connection: &Connection,
    arguments: &cli::ConfirmedOperation,
) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.operation.cluster).await?;
    current_epoch(&cluster.object)?;
    if !arguments.yes {
        let name = cluster.object.name_any();
        let warning = format!(
            "This deletes each volume of {name} in {} that is larger than the spec says or of another class. One member at a time clones the data anew.",
            cluster.namespace()
        );
        terminal::confirm(&warning, &name)?;
    }
    let request = ReplaceVolumes(format!("{:.3}", jiff::Timestamp::now()));
    let done = |it: &PostgresCluster| {
        ReplaceVolumes::status(it).map_or(Progress::Unseen, |status| when_ready(it, status.message.clone()))
    };
    run_request(&cluster, "the replacement of volumes", &request, arguments.operation.waiting, done).await
}

pub(crate) async fn promote(connection: &Connection, arguments: &cli::MemberOperation) -> Result<Outcome> {
    let member = &arguments.name;
    let cluster = connection.cluster_of_member(member).await?;
    // The epoch is read before the question, so the request expires if a leader is elected meanwhile.
    // The status shows only epochs in which a leader has served, and a new resource on old volumes has seen none.
    let epoch = match cluster.record().await?.filter(|record| record.leader.is_some()) {
        Some(record) => ensure_operated(&cluster.object).map(|()| record.epoch.0)?,
        None => current_epoch(&cluster.object)?,
    };
    // The status may be stale, so only the members can refuse.
    if members::has_status(&cluster.object, Kind::Ready, "True") {
        terminal::note(&format!(
            "the status says that a leader accepts writes; if so, use `kubectl matriarch switchover {} -n {} --to {member}`, which loses nothing",
            cluster.name(),
            cluster.namespace()
        ));
    }
    if !arguments.yes {
        let warning = format!(
            "This makes {member} in {} the leader, and loses the commits that it lacks. First make sure that the former primary is really gone.",
            cluster.namespace()
        );
        terminal::confirm(&warning, member)?;
    }
    let request = Promote { member: member.clone(), epoch };
    run_request(&cluster, "the promotion", &request, arguments.waiting, |it| new_leader(it, epoch)).await
}

pub(super) fn current_epoch(cluster: &PostgresCluster) -> Result<u64> {
    let name = cluster.name_any();
    ensure_operated(cluster)?;
    let epoch = cluster.status.as_ref().and_then(|status| u64::try_from(status.leader.epoch?).ok());
    epoch.with_context(|| format!("{name} has had no leader yet; `kubectl matriarch status {name}` says why"))
}

pub(super) fn new_leader(cluster: &PostgresCluster, old_epoch: u64) -> Progress {
    match cluster.status.as_ref().and_then(|status| status.leader.master.as_ref()) {
        Some(leader) if current_epoch(cluster).is_ok_and(|epoch| epoch > old_epoch) => {
            when_ready(cluster, format!("{leader} is the leader and accepts writes"))
        }
        _ => Progress::Running("waiting for the new leader to accept writes".to_owned()),
    }
}

fn when_ready(cluster: &PostgresCluster, text: String) -> Progress {
    if members::accepts_writes(cluster) {
        Progress::Done(text)
    } else {
        Progress::of_condition(cluster, Kind::Ready)
    }
}

/// `afterwards` says how far the cluster is once the operator reports the request as done.
pub(super) async fn run_request<R: Request>(
    cluster: &Cluster,
    what: &str,
    request: &R,
    waiting: Waiting,
    afterwards: impl Fn(&PostgresCluster) -> Progress,
) -> Result<Outcome> {
    let text = request.write();
    make_way(cluster, request).await?;
    send_and_follow(cluster, what, request, waiting, |now| progress::<R>(now, &text, &afterwards)).await
}

/// Fails if `request` would displace one that is being carried out, and clears its own earlier refusal.
pub(super) async fn make_way<R: Request>(cluster: &Cluster, request: &R) -> Result<()> {
    let is_same = R::text(&cluster.object) == Some(&request.write());
    match R::status(&cluster.object) {
        Some(earlier) if earlier.state == RequestState::Running && !is_same => {
            bail!(
                "an earlier request is being carried out ({}); ask again when it has ended",
                earlier.message
            )
        }
        Some(earlier) if earlier.state == RequestState::Waiting && !is_same => {
            terminal::note(&format!("this replaces the request {}, which still waited", earlier.value));
        }
        Some(earlier) if earlier.state == RequestState::Refused && is_same => withdraw::<R>(cluster).await?,
        _ => {}
    }
    Ok(())
}

/// Writes the annotation, and waits until `judge` finds in the cluster that the operation has ended.
pub(super) async fn send_and_follow<R: Request>(
    cluster: &Cluster,
    what: &str,
    request: &R,
    waiting: Waiting,
    mut judge: impl FnMut(&PostgresCluster) -> Progress,
) -> Result<Outcome> {
    cluster.patch(request.patch()).await?;
    let check = async || Ok(judge(&cluster.reread().await?));
    let outcome = follow(what, waiting, check).await?;
    if matches!(outcome, Outcome::Interrupted | Outcome::Unknown) {
        let (name, namespace, annotation) = (cluster.name(), cluster.namespace(), R::ANNOTATION);
        if R::NAME != Restart::NAME {
            terminal::note(&format!(
                "to withdraw it: kubectl annotate postgrescluster {name} -n {namespace} {annotation}-"
            ));
        }
    }
    Ok(outcome)
}

/// A refusal is final for its value, until the operator has seen the annotation gone.
async fn withdraw<R: Request>(cluster: &Cluster) -> Result<()> {
    cluster.patch(R::withdrawal()).await?;
    for _ in 0..120 {
        if !cluster
            .reread()
            .await?
            .status
            .is_some_and(|status| status.operator.requests.contains_key(R::NAME))
        {
            return Ok(());
        }
        tokio::time::sleep(std::time::Duration::from_millis(250)).await;
    }
    bail!("the operator has not forgotten its earlier refusal, so nothing is requested; check that it runs")
}

/// How far the request is whose annotation has the value `text`.
pub(super) fn progress<R: Request>(
    cluster: &PostgresCluster,
    text: &str,
    afterwards: impl Fn(&PostgresCluster) -> Progress,
) -> Progress {
    if R::text(cluster) != Some(text) {
        return Progress::Failed(format!(
            "somebody, such as a GitOps tool, has changed or removed the annotation {}; `kubectl matriarch status` shows whether it has run",
            R::ANNOTATION
        ));
    }
    let Some(status) = R::status(cluster) else { return Progress::Unseen };
    match status.state {
        RequestState::Waiting => Progress::Running(format!("waiting: {}", status.message)),
        RequestState::Running => Progress::Running(status.message.clone()),
        RequestState::Refused => {
            Progress::Failed(format!("refused: {}", reword::<R>(status.reason).unwrap_or(&status.message)))
        }
        RequestState::Done => afterwards(cluster),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_advises_a_command_of_the_plugin() {
        let entry = json!({"value": "x", "state": "Refused", "reason": "EpochOver", "message": "annotate"});
        let mut cluster = members::example(json!({}), &json!({"requests": {"promote": entry}}));
        cluster.annotations_mut().insert(Promote::ANNOTATION.to_owned(), "x".to_owned());
        let refusal = progress::<Promote>(&cluster, "x", |_| Progress::Unseen);
        assert!(
            matches!(refusal, Progress::Failed(it) if it.contains("switchover") && !it.contains("annotate"))
        );
    }

    #[test]
    fn a_switchover_is_over_when_the_new_leader_accepts_writes() {
        let text = r#"{"epoch":7}"#;
        let after = |annotation: &str, value: &str, epoch: u64, ready: &str| {
            let mut cluster = members::example(
                json!({}),
                &json!({
                    "master": "pg-1", "epoch": epoch,
                    "requests": {"switchover": {"value": value, "state": "Done", "reason": "Completed", "message": ""}},
                    "conditions": [{"type": "Ready", "status": ready, "reason": "", "message": "", "lastTransitionTime": "2026-12-24T15:30:00Z"}],
                }),
            );
            cluster.annotations_mut().insert(Switchover::ANNOTATION.to_owned(), annotation.to_owned());
            progress::<Switchover>(&cluster, text, |it| new_leader(it, 7))
        };
        assert!(matches!(after(text, text, 8, "True"), Progress::Done(_)));
        assert!(matches!(after(text, text, 7, "True"), Progress::Running(_)));
        assert!(matches!(after(text, text, 8, "False"), Progress::Running(_)));
        assert_eq!(after(text, r#"{"epoch":6}"#, 7, "True"), Progress::Unseen);
        assert!(matches!(after(r#"{"epoch":8}"#, text, 8, "True"), Progress::Failed(_)));
    }
}
