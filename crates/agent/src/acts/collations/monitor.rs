//! Reports a refused image, and the collations that differ from the catalog while the member serves. Also
//! reports the indexes that members with different processors read differently.

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::RefusedImage;
use api::health::Reason;
use ha::{Gate, MemberName};
use postgres::catalog::collations::CollationSurvey;
use postgres::command::stall::pause_after;

use super::{CollationNote, extensions, refusal};
use crate::member::Member;
use crate::peers::MemberNotes;
use crate::routes::{StatusField, apply_status};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A refusal is repeated, because a member of another pool may have overwritten it.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(5);
/// The time between surveys while a user may be rebuilding indexes, or after a failure.
const SHORT_INTERVAL: Duration = Duration::from_secs(30);
/// The image cannot change while the agent runs, but another collation can come into use.
const LONG_INTERVAL: Duration = Duration::from_mins(15);

pub(crate) async fn monitor_collations(member: Arc<Member>) {
    loop {
        let facts = member.server.facts.get();
        let serves = facts.gate == Gate::Open && facts.primary_started.or(facts.standby_started).is_some();
        let mix = mixed_processors(&member.channel.notes());
        let pause = if let Some(refused) = refusal(&member) {
            if let Err(error) = report_refusal(&member, refused).await {
                tracing::warn!(error = format!("{error:#}"), "the refused image is not in the status yet");
            }
            REFUSAL_INTERVAL
        } else if serves && !member.image_check.is_pending() {
            let began = Instant::now();
            let least = compare_with_catalog(&member, mix.as_deref()).await.unwrap_or_else(|error| {
                tracing::info!(error = format!("{error:#}"), "the collations could not be checked");
                SHORT_INTERVAL
            });
            pause_after(began.elapsed(), least..=LONG_INTERVAL * 8)
        } else {
            POLL_INTERVAL
        };
        let mix_changes = async {
            while mixed_processors(&member.channel.notes()) == mix {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(pause, mix_changes).await.ok();
    }
}

fn mixed_processors(peers: &BTreeMap<MemberName, MemberNotes>) -> Option<String> {
    peers.iter().find_map(|(peer, notes)| {
        let other = notes.architecture.as_deref().filter(|it| *it != ARCH)?;
        Some(format!("this member runs on {ARCH} and {peer} on {other}"))
    })
}

/// The member writes this itself, because there may be no leader.
async fn report_refusal(member: &Member, refused: &RefusedImage) -> anyhow::Result<()> {
    let settings = member.settings()?;
    apply_status(&member.calls, &settings.cluster, StatusField::LastRefusedImage(refused)).await
}

/// Names a database that would hold the next image up, while the member still serves.
fn describe_unreadable(survey: &CollationSurvey) -> Option<String> {
    let (database, refusal) = survey.refusing_database()?;
    Some(format!("the database {database} cannot be read ({refusal}), so a new image cannot be checked"))
}

/// Returns the time until the next comparison.
async fn compare_with_catalog(member: &Member, mix: Option<&str>) -> anyhow::Result<Duration> {
    let layout = &member.server.layout;
    let survey = CollationSurvey::read(layout).await?;
    let (change, is_complete) = (survey.change_from_catalog(), survey.unread.is_none());
    let unportable = mix.zip(survey.unportable_indexes());
    let unportable =
        unportable.map(|(mix, indexes)| format!("{mix}, so these pg_trgm indexes can miss rows: {indexes}"));
    let cause =
        change.as_ref().map(ToString::to_string).or(unportable).or_else(|| describe_unreadable(&survey));
    let warning = cause.as_ref().map(|cause| format!("{cause}; follow docs/reference/collations.md"));
    let is_news = warning.as_deref() != member.findings.get().warnings.message(Reason::CollationsDiffer);
    if (is_complete || warning.is_some()) && is_news {
        tracing::info!(?change, "compared the collations with the catalog");
        member.findings.set(Reason::CollationsDiffer, warning);
    }
    let note = CollationNote::load(layout).await;
    let mut versions = note.versions.clone();
    if is_complete {
        versions.clear();
    }
    versions.extend(survey.unrecorded_versions());
    let platform = Some(member.image_check.platform.clone());
    if versions != note.versions || platform != note.platform {
        CollationNote { versions, platform, ..note }.store(layout).await?;
    }
    extensions::note_modules(&member.server).await?;
    match survey.unread {
        Some((database, error)) => Err(anyhow::Error::new(error).context(format!("database {database}"))),
        None => Ok(if cause.is_some() { SHORT_INTERVAL } else { LONG_INTERVAL }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_other_processor_is_a_mix() {
        for (architecture, is_mixed) in [(None, false), (Some(ARCH), false), (Some("other"), true)] {
            let notes =
                MemberNotes { architecture: architecture.map(str::to_owned), ..MemberNotes::default() };
            assert_eq!(mixed_processors(&[(MemberName("pg-1".into()), notes)].into()).is_some(), is_mixed);
        }
    }
}
