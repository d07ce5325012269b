//! `site promote`: says what is at stake, follows the promotion, and says what it could not do.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::PostgresCluster;
use api::health::Kind;
use api::requests::{Request as _, RequestState};
use api::site::{PromotionStep, SitePromote, SiteRole, SiteStatus, describe_time};
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::{print_briefing, site_of};
use crate::connection::Connection;
use crate::operate::follow::{Progress, StallWatch};
use crate::operate::requests::{current_epoch, make_way, new_leader, progress, send_and_follow};
use crate::outcome::Outcome;
use crate::{cli, terminal};

/// How long a site that already accepts writes may take to report where its notice is.
const REPORT_PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn promote(connection: &Connection, arguments: &cli::SitePromote) -> Result<Outcome> {
    let operation = &arguments.confirmed.operation;
    let cluster = connection.cluster(&operation.cluster).await?;
    let site = site_of(&cluster.object)?;
    ensure!(site.role == SiteRole::Standby, "this site is active already");
    let mut request = SitePromote {
        cluster_uid: site.cluster_uid.clone(),
        epoch: current_epoch(&cluster.object)?,
        allow_data_loss: arguments.allow_data_loss,
        stop_partner: arguments.stop_partner,
        skip_wait: arguments.skip_wait,
    };
    // The members may have carried a running promotion into the next epoch.
    let running = find_running(&cluster.object).filter(|running| {
        running.cluster_uid == request.cluster_uid
            && matches!(request.epoch.checked_sub(running.epoch), Some(0 | 1))
    });
    if let Some(running) = &running {
        request.epoch = running.epoch;
        // A flag that was left out this time must not make the members refuse what they have begun.
        request.stop_partner |= running.stop_partner;
        request.skip_wait |= running.skip_wait;
        terminal::note("the promotion is under way already, and keeps its earlier flags");
    }
    print_briefing(site);
    print_stakes(site, &request);
    print_limits(&cluster.object);
    if !arguments.confirmed.yes {
        let name = cluster.object.name_any();
        terminal::confirm(&format!("This makes {name} in {} the active site.", cluster.namespace()), &name)?;
    }
    if running.is_none() {
        make_way(&cluster, &request).await?;
    }
    let mut watch = PromotionWatch::default();
    let check = |now: &PostgresCluster| watch.check(now, &request);
    let outcome = send_and_follow(&cluster, "the promotion", &request, operation.waiting, check).await?;
    for warning in &watch.warnings {
        terminal::warn(warning);
    }
    if matches!(outcome, Outcome::Interrupted | Outcome::Unknown) && !request.skip_wait {
        terminal::note("to give up the commits that are not replayed yet, repeat this with --skip-wait");
    }
    Ok(outcome)
}

fn find_running(cluster: &PostgresCluster) -> Option<SitePromote> {
    SitePromote::status(cluster).filter(|status| status.state == RequestState::Running)?;
    SitePromote::of(cluster)
}

/// Whether two requests differ at most in their flags.
fn is_same_promotion(one: &SitePromote, other: &SitePromote) -> bool {
    one.cluster_uid == other.cluster_uid && one.epoch == other.epoch
}

fn print_stakes(site: &SiteStatus, request: &SitePromote) {
    let loss = if request.skip_wait {
        "with --skip-wait, later commits are lost even if they are archived"
    } else {
        "later commits are lost unless they are archived in a repository that answers"
    };
    terminal::note(&format!(
        "the last commit that this site has replayed is from {}, and the partner last reported at {}; {loss}",
        describe_time(site.last_replayed_commit.as_ref()),
        describe_time(site.partner_reported_at.as_ref())
    ));
    if !request.stop_partner && !site.unread_repositories.is_empty() {
        terminal::note("while a repository cannot be read, the promotion is refused without --stop-partner");
    }
    terminal::note("keep clients away from the partner: it accepts writes until it reads of this promotion");
}

/// Warns of what makes this promotion differ from one with the manifest's spec.
fn print_limits(cluster: &PostgresCluster) {
    if let Some(refusal) = cluster.condition(Kind::SpecValid).filter(|it| it.status == "False") {
        terminal::warn(&format!("the site keeps its last accepted settings, because: {}", refusal.message));
    }
}

#[derive(Default)]
struct PromotionWatch {
    stall: StallWatch,
    writable_since: Option<Instant>,
    /// What to print after a success.
    warnings: Vec<String>,
}

impl PromotionWatch {
    fn check(&mut self, cluster: &PostgresCluster, request: &SitePromote) -> Progress {
        let written = request.write();
        // A second command may have added --skip-wait.
        let is_same = SitePromote::of(cluster).is_some_and(|now| is_same_promotion(&now, request));
        let text = SitePromote::text(cluster).filter(|_| is_same).unwrap_or(&written);
        match progress::<SitePromote>(cluster, text, |now| new_leader(now, request.epoch)) {
            Progress::Done(success) => self.await_report(cluster, request.epoch, success),
            other => self.stall.check(other),
        }
    }

    /// Waits for the members' report, because a plain success would hide a partner that goes on writing.
    fn await_report(&mut self, cluster: &PostgresCluster, epoch: u64, success: String) -> Progress {
        let site = cluster.site_status().filter(|site| site.role == SiteRole::Active);
        let knows_notice = site.is_some_and(|site| site.repositories_without_notice.is_some());
        if !knows_notice && self.writable_since.get_or_insert_with(Instant::now).elapsed() < REPORT_PATIENCE {
            return Progress::Running("this site accepts writes, and tells its partner".to_owned());
        }
        if let Some(site) = site {
            self.warnings = site.warnings_after_promotion(epoch, cluster.spec.backup.as_ref());
        }
        if !knows_notice {
            let unknown = "the members have not reported whether the partner can learn of this promotion";
            self.warnings.push(format!("{unknown}; see `kubectl matriarch status`"));
        }
        let promotion = site.and_then(|site| site.promotion_of(epoch));
        Progress::Done(match promotion.filter(|it| it.step == PromotionStep::Complete) {
            Some(complete) => format!("{success}; {}", complete.message),
            None => success,
        })
    }
}
