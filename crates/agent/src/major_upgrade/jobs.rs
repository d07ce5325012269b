//! Runs the parts of an upgrade during which clients work.
//!
//! They can take hours, so they run beside the acts. The view alone says which job is due, and a job is cancelled
//! as soon as it no longer is.

use std::sync::Arc;
use std::time::Duration;

use api::major_upgrade::{UpgradeReport, UpgradeSettings};
use ha::{AttemptStep, Decision, Gate, Instant, Reason, Record, Role, View};
use tokio::task::JoinHandle;

use super::state::is_committed;
use super::{UpgradeContext, UpgradeState, check, obstacles, outcome, timed};
use crate::backups::major_upgrade::is_backing_up;
use crate::configuration::memory_limit::read_container_limits;
use crate::protocol_state::reader::known_record;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Far more than a sample takes, because the analysis shares the container with the buffers and the clients.
const BYTES_PER_ANALYSIS: u64 = 512 << 20;

/// `run` counts the starts of PostgreSQL, so that a restart begins the job anew.
#[derive(Debug, Clone, PartialEq, Eq)]
enum UpgradeJob {
    Check {
        digest: String,
        run: u64,
    },
    /// A standby writes its pages before the pause, because it must have written them all before it links.
    Checkpoint {
        system: u64,
    },
    Finish {
        digest: String,
        major: i32,
        run: u64,
    },
    RemoveLeftovers,
}

#[derive(Debug, Default)]
pub(crate) struct UpgradeJobs {
    /// A job that has ended stays here, so that it is not repeated.
    current: Option<(UpgradeJob, JoinHandle<()>)>,
}

impl UpgradeJobs {
    pub(crate) fn run_due(
        &mut self,
        context: &Arc<UpgradeContext>,
        wanted: Option<&UpgradeSettings>,
        view: &View,
        decision: &Decision,
        now: Instant,
    ) {
        let Some(record) = known_record(view) else { return };
        // Unlike the view, these facts outlast a probe that fails because the trial keeps the machine busy.
        let facts = context.server.facts.get();
        let serves = facts.gate == Gate::Open && facts.primary_started.is_some();
        let due = due_job(wanted, view, record, serves.then_some(facts.run));
        context.upgrade.update(|state| {
            state.paused_at = state.paused_at.filter(|_| record.names(&view.member));
            for reason in &decision.because {
                if let Reason::UpgradeGivenUp { cause } = reason {
                    state.note_failure(record, cause.to_string());
                }
            }
            if matches!(due, Some(UpgradeJob::Check { .. })) {
                state.standbys = view
                    .settings
                    .electable
                    .iter()
                    .filter(|name| **name != view.member.name)
                    .cloned()
                    .collect();
                state.member_obstacles = obstacles::of_members(view, record, now);
                state.checkpointed_for = checkpointed_for(view);
            }
        });
        // A backup can begin while the offer waits for consent.
        if matches!(due, Some(UpgradeJob::Check { .. })) && is_backing_up(&context.backups) {
            context.upgrade.update(UpgradeState::withdraw_offer);
        }
        // The swap may be the one that begins the attempt, which needs the directory of the check.
        if !view.swapping && self.current.as_ref().map(|(job, _)| job) != due.as_ref() {
            if let Some((_, task)) = &self.current {
                task.abort();
            }
            context.upgrade.update(UpgradeState::withdraw_offer);
            self.current =
                due.map(|job| (job.clone(), tokio::spawn(run_until_done(Arc::clone(context), job))));
        }
    }
}

/// `serving_run` is the run of this member's PostgreSQL, if that is a primary with an open gate.
fn due_job(
    wanted: Option<&UpgradeSettings>,
    view: &View,
    record: &Record,
    serving_run: Option<u64>,
) -> Option<UpgradeJob> {
    let is_paused = record.upgrade.is_some() || record.is_in_epoch_of_upgrade();
    if is_paused || view.upgrade.converted.is_some() || view.upgrade.needs_revert || view.terminating {
        return None;
    }
    let job = wanted.and_then(|wanted| {
        if record.names(&view.member) {
            job_of_leader(wanted, record, serving_run?)
        } else {
            job_of_standby(view, record)
        }
    });
    job.or(Some(UpgradeJob::RemoveLeftovers))
}

fn job_of_leader(wanted: &UpgradeSettings, record: &Record, run: u64) -> Option<UpgradeJob> {
    let digest = wanted.digest.clone();
    if is_committed(wanted, record) {
        return Some(UpgradeJob::Finish { digest, major: wanted.to, run });
    }
    (wanted.check && record.attempted_upgrade.as_ref() != Some(&digest))
        .then_some(UpgradeJob::Check { digest, run })
}

fn job_of_standby(view: &View, record: &Record) -> Option<UpgradeJob> {
    let asked = view.peers.get(&record.leader.as_ref()?.name)?.announcement.upgrade.progress?;
    let is_due = asked.step == AttemptStep::Checkpointed
        && view.upgrade.progress != Some(asked)
        && view.role != Role::Shadow;
    is_due.then_some(UpgradeJob::Checkpoint { system: asked.system_identifier })
}

fn checkpointed_for(view: &View) -> Option<u64> {
    let own = view.upgrade.progress?;
    let mut others = view.settings.electable.iter().filter(|name| **name != view.member.name);
    others
        .all(|name| view.peers.get(name).is_some_and(|peer| peer.announcement.upgrade.progress == Some(own)))
        .then_some(own.system_identifier)
}

async fn run_until_done(context: Arc<UpgradeContext>, job: UpgradeJob) {
    while let Err(error) = Box::pin(run_job(&context, &job)).await {
        tracing::warn!(
            ?job,
            error = format!("{error:#}"),
            "a job of the major upgrade has failed, and is repeated"
        );
        if let UpgradeJob::Finish { digest, .. } = &job {
            context.upgrade.update(|state| state.unfinished = Some((digest.clone(), format!("{error:#}"))));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn run_job(context: &UpgradeContext, job: &UpgradeJob) -> anyhow::Result<()> {
    match job {
        UpgradeJob::Check { digest, .. } => Box::pin(check::check_repeatedly(context, digest)).await,
        UpgradeJob::Checkpoint { system } => {
            check::write_checkpoints(context, *system).await;
            Ok(())
        }
        UpgradeJob::Finish { digest, major, .. } => finish(context, digest, *major).await,
        UpgradeJob::RemoveLeftovers => outcome::remove_leftovers(context).await,
    }
}

async fn finish(context: &UpgradeContext, digest: &str, major: i32) -> anyhow::Result<()> {
    let layout = &context.server.layout;
    // Clients already use these indexes, and the analysis can take hours.
    let indexes_to_rebuild = timed("indexes", postgres::upgrade::indexes_to_rebuild(layout)).await?;
    let early = UpgradeReport { digest: digest.to_owned(), indexes_to_rebuild, ..UpgradeReport::default() };
    context.upgrade.update(|state| state.report.clone_from(&early));
    let jobs = read_container_limits().processes(BYTES_PER_ANALYSIS);
    let found = timed("analyse", postgres::upgrade::finish(layout, jobs)).await?;
    if !found.unanalysed.is_empty() {
        tracing::warn!(unanalysed = ?found.unanalysed, "some statistics are missing: run ANALYZE there");
    }
    let report = UpgradeReport {
        finished: Some(major),
        failure: found.describe_unanalysed(),
        outdated_extensions: found.outdated_extensions,
        ..early
    };
    context.upgrade.update(|state| state.report = report.within_limits());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{primary, record, view};

    #[test]
    fn the_leader_checks_until_the_attempt_and_finishes_after_the_commit() {
        let wanted =
            UpgradeSettings { to: 18, digest: "d".into(), check: true, ..UpgradeSettings::default() };
        let due = |record: &Record| {
            due_job(Some(&wanted), &view(record.clone(), primary(Gate::Open)), record, Some(1))
        };
        let mut record = record(0, 3);
        assert_eq!(due(&record), Some(UpgradeJob::Check { digest: "d".into(), run: 1 }));

        let attempt = ha::Upgrade { major: 18, system_identifier: 2, max_pause_millis: 1, run: None };
        (record.upgrade, record.attempted_upgrade) = (Some(Box::new(attempt)), Some("d".into()));
        assert_eq!(due(&record), None);

        record.upgrade = None;
        assert_eq!(due(&record), Some(UpgradeJob::RemoveLeftovers));

        record.upgraded =
            Some(Box::new(ha::Upgraded { major: 18, epoch: ha::Epoch(2), run: None, former: vec![1] }));
        assert_eq!(due(&record), Some(UpgradeJob::Finish { digest: "d".into(), major: 18, run: 1 }));
    }
}
