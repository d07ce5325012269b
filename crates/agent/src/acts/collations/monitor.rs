//! Reports a refused image, and the collations that differ from the catalog while the member serves.

use std::sync::Arc;
use std::time::Duration;

use api::settings::ClusterIdentity;
use api::{PostgresClusterStatus, RefusedImage};
use ha::Gate;
use kubernetes::FieldManager;
use postgres::catalog::collations::CollationSurvey;

use super::{CollationNote, refusal};
use crate::acts::context::Context;
use crate::routes::apply_status;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A refusal is repeated, because a member of another pool may have overwritten it.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(5);
/// The time between surveys while a user may be rebuilding indexes, or after a failure.
const SHORT_INTERVAL: Duration = Duration::from_secs(30);
/// The image cannot change while the agent runs, but another collation can come into use.
const LONG_INTERVAL: Duration = Duration::from_secs(900);

pub(crate) async fn monitor_collations(context: Arc<Context>) {
    loop {
        let facts = context.server.facts.get();
        let serves = facts.gate == Gate::Open && facts.primary_started.or(facts.standby_started).is_some();
        let pause = if let Some(refused) = refusal(&context) {
            if let Err(error) = report_refusal(&context, refused).await {
                tracing::warn!(error = format!("{error:#}"), "the refused image is not in the status yet");
            }
            REFUSAL_INTERVAL
        } else if serves && !context.image_check.is_pending() {
            compare_with_catalog(&context).await.unwrap_or_else(|error| {
                tracing::info!(error = format!("{error:#}"), "the collations could not be checked");
                SHORT_INTERVAL
            })
        } else {
            POLL_INTERVAL
        };
        tokio::time::sleep(pause).await;
    }
}

/// The member writes this itself: there may be no leader, or one whose older agent would not pass it on.
async fn report_refusal(context: &Context, refused: &RefusedImage) -> anyhow::Result<()> {
    let status = PostgresClusterStatus {
        last_refused_image: Some(refused.clone()),
        ..PostgresClusterStatus::default()
    };
    let settings = context.settings()?;
    let ClusterIdentity { name, namespace, uid, .. } = &settings.cluster;
    apply_status(&context.calls, FieldManager::IMAGE_STATUS, (namespace, name, uid), &status).await
}

/// Returns the time until the next comparison.
async fn compare_with_catalog(context: &Context) -> anyhow::Result<Duration> {
    let layout = &context.server.layout;
    let survey = CollationSurvey::read(layout).await?;
    let (change, is_complete) = (survey.change_from_catalog(), survey.unread.is_none());
    let warning = change.as_ref().map(|change| format!("{change}; follow docs/reference/collations.md"));
    if (is_complete || warning.is_some()) && warning != context.findings.get().collations {
        tracing::info!(?change, "compared the collations with the catalog");
        context.findings.update(|findings| findings.collations = warning);
    }
    let note = CollationNote::load(layout);
    let mut versions = note.versions.clone();
    if is_complete {
        versions.clear();
    }
    versions.extend(survey.unrecorded_versions());
    if versions != note.versions {
        CollationNote { versions, ..note }.store(layout).await?;
    }
    match survey.unread {
        Some((database, error)) => Err(anyhow::Error::new(error).context(format!("database {database}"))),
        None => Ok(if change.is_some() { SHORT_INTERVAL } else { LONG_INTERVAL }),
    }
}
