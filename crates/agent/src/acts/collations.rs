//! Keeps a member from serving or leading with a new image that changes a collation in use (decision 79), or
//! that breaks [`extensions`].
//!
//! Only a running server can tell the versions. So PostgreSQL starts behind a closed gate, and is stopped again
//! if they have changed. A start can be interrupted, or end before a standby answers. Therefore the acts that
//! open the gate or promote ask again.

mod extensions;
pub(crate) mod monitor;
pub(crate) mod platform;

use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, bail};
use api::RefusedImage;
use ha::StopMode;
use postgres::Layout;
use postgres::catalog::collations::{CollationSurvey, CollationVersions};
use postgres::files::durable_file::DurableFile;
use postgres::settings::session_libraries::find_login_failure;
use serde::{Deserialize, Serialize};

use super::stop;
use crate::configuration::agent_config::AgentConfig;
use crate::configuration::parameters::parse_user_parameters;
use crate::member::Member;
use crate::member::image_check::ImageCheck;

/// What the volume remembers of the last image that served on it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct CollationNote {
    /// That image's versions, where they differ from the catalog's.
    versions: CollationVersions,
    /// The UID of the last pod that passed. It is never checked again, because its roll-out may be over.
    passed_pod: Option<String>,
    /// The [`platform::name`] of that image.
    #[serde(skip_serializing_if = "Option::is_none")]
    platform: Option<String>,
}

impl CollationNote {
    fn file(layout: &Layout) -> DurableFile<Self> {
        DurableFile::new(layout.state_directory().join("collations.json"))
    }

    async fn load(layout: &Layout) -> Self {
        let loaded = Self::file(layout).read().await.inspect_err(|error| {
            tracing::warn!(
                error = telemetry::report(error),
                "collations are compared with the catalog instead"
            );
        });
        loaded.ok().flatten().unwrap_or_default()
    }

    async fn store(self, layout: &Layout) -> anyhow::Result<()> {
        let file = Self::file(layout);
        Ok(file.write(self).await?)
    }
}

pub(crate) async fn load_image_check(config: &AgentConfig) -> ImageCheck {
    let (note, platform) = (CollationNote::load(&config.layout()).await, platform::name());
    let new_image = config.new_image.clone().filter(|_| note.passed_pod.as_ref() != Some(&config.pod_uid));
    let is_pending = new_image.is_some() || note.platform.is_some_and(|noted| noted != platform);
    let missing = new_image.is_some().then(extensions::find_missing_files).flatten();
    let refusal = missing
        .map(|why| OnceLock::from(refuse_extensions(&config.pod_uid, extensions::MOUNTED_FIELD, &why)));
    ImageCheck { is_pending: is_pending.into(), new_image, platform, refusal: refusal.unwrap_or_default() }
}

/// The image of a new major version is judged by the upgrade's check, so the note about its predecessor must go.
pub(crate) async fn forget_previous_image(member: &Member) -> anyhow::Result<()> {
    let passed_pod = Some(member.config.pod_uid.clone());
    CollationNote { passed_pod, ..CollationNote::default() }.store(&member.server.layout).await?;
    member.image_check.is_pending.store(false, Ordering::Release);
    Ok(())
}

fn refuse_extensions(pod_uid: &str, field: &str, why: &str) -> RefusedImage {
    let message = format!("{field}: {why}").chars().take(2048).collect();
    RefusedImage { image: field.to_owned(), pod_uid: pod_uid.to_owned(), message }
}

fn is_accepted(member: &Member, image: &str) -> bool {
    member.settings().is_ok_and(|settings| settings.accept_collation_change_of.as_deref() == Some(image))
}

/// Why PostgreSQL must stay stopped, if it must.
pub(super) fn refusal(member: &Member) -> Option<&RefusedImage> {
    member
        .image_check
        .refusal
        .get()
        .filter(|it| member.image_check.is_pending() && !is_accepted(member, &it.image))
}

/// Succeeds if this pod may serve. Stops PostgreSQL if its image changes a collation.
pub(super) async fn check_new_image(member: &Member) -> anyhow::Result<()> {
    if !member.image_check.is_pending() {
        return Ok(());
    }
    match &member.image_check.new_image {
        Some(image) => Box::pin(compare_with_previous(member, image)).await?,
        None => Box::pin(platform::check(member)).await?,
    }
    member.image_check.is_pending.store(false, Ordering::Release);
    Ok(())
}

async fn compare_with_previous(member: &Member, image: &str) -> anyhow::Result<()> {
    let (layout, pod_uid) = (&member.server.layout, member.config.pod_uid.clone());
    if let Some((field, why)) = extensions::find_lost_module(&member.server).await? {
        let refused = member.image_check.refusal.get_or_init(|| refuse_extensions(&pod_uid, field, &why));
        stop::stop_postgres(member, StopMode::Fast).await?;
        bail!("{}", refused.message);
    }
    let parameters = parse_user_parameters(&member.parameters.accepted_or(&member.settings()?.postgres))?;
    if let Some(why) = find_login_failure(layout, &parameters).await? {
        bail!(
            "with the new image, {why}; choose an image with that library, or correct spec.postgres.parameters"
        );
    }
    let survey =
        CollationSurvey::read(layout).await.context("the new image's collations cannot be checked")?;
    let versions = survey.unrecorded_versions();
    if !is_accepted(member, image) {
        let accept = format!("to use the image anyway, set spec.update.acceptCollationChangeOf to {image}");
        let note = CollationNote::load(layout).await;
        let change = survey.change_from(&note.versions).map(|change| {
            tracing::warn!(?change, "the new image is refused for its collations");
            change.to_string()
        });
        if let Some(change) = change.or_else(|| platform::find_harm_of_processor(&survey, &note)) {
            let message = format!("{change}; {accept}, and then follow docs/reference/collations.md");
            let refused = RefusedImage { image: image.to_owned(), pod_uid, message: message.clone() };
            member.image_check.refusal.get_or_init(|| refused);
            stop::stop_postgres(member, StopMode::Fast).await?;
            bail!(message);
        }
        if let Some((database, error)) = survey.unread {
            bail!(
                "the collations of the database {database} cannot be checked: {}; {accept}",
                telemetry::report(&error)
            );
        }
    }
    let platform = Some(member.image_check.platform.clone());
    CollationNote { versions, passed_pod: Some(pod_uid), platform }.store(layout).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, samples, text};

    #[tokio::test]
    async fn released_notes_are_read() {
        let mut found = 0;
        for volume in samples("volumes") {
            let sample = volume.join("matriarch/collations.json");
            if sample.exists() {
                let note: CollationNote = assert_kept(&sample, &text(&sample));
                assert_eq!(CollationNote::load(&Layout::new(&volume)).await, note);
                found += 1;
            }
        }
        assert!(found > 0);
    }
}
