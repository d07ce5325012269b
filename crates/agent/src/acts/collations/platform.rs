//! Notices other libraries than those that last served on the volume, when no roll-out announces them: a tag has
//! moved, a new cluster has adopted the volume, or the pod runs on another kind of processor. That needs no server,
//! so other starts wait for no survey.

use std::env::consts::ARCH;
use std::path::Path;

use anyhow::{Context as _, bail};
use api::RefusedImage;
use ha::StopMode;
use postgres::catalog::collations::CollationSurvey;

use super::{CollationNote, is_accepted};
use crate::acts::stop;
use crate::member::Member;

/// How the file names of the C library and of ICU begin.
const LIBRARIES: [&str; 4] = ["libc.so.", "libc-2.", "ld-musl-", "libicui18n.so."];

/// Names this image's libraries by their total size. Users accept a change by this name, because the name of an
/// image stays the same when its tag moves.
pub(crate) fn name() -> String {
    let of_debian = format!("/usr/lib/{ARCH}-linux-gnu");
    let before_debian_12 = format!("/lib/{ARCH}-linux-gnu");
    let directories = [of_debian.as_str(), before_debian_12.as_str(), "/usr/lib64", "/usr/lib", "/lib"];
    let bytes: u64 = directories.into_iter().map(|it| size_of_libraries(Path::new(it))).sum();
    format!("{ARCH}-libraries-{bytes}")
}

#[allow(clippy::disallowed_methods, reason = "the files are in the image, not on the volume")]
fn size_of_libraries(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| LIBRARIES.iter().any(|it| entry.file_name().to_string_lossy().starts_with(*it)))
        .filter_map(|entry| entry.metadata().ok())
        .map(|file| file.len())
        .sum()
}

/// Stops PostgreSQL if indexes can miss rows with these libraries. Unlike in a roll-out, no previous image takes
/// over, so a database that cannot be read refuses nothing. The monitor updates the note once the member serves.
pub(super) async fn check(member: &Member) -> anyhow::Result<()> {
    let (layout, platform) = (&member.server.layout, &member.image_check.platform);
    if is_accepted(member, platform) {
        return Ok(());
    }
    let survey = CollationSurvey::read(layout).await.context("the image's collations cannot be checked")?;
    let Some(harm) = find_harm(&survey, &CollationNote::load(layout).await) else { return Ok(()) };
    let message = format!(
        "{harm}; to serve anyway, set spec.update.acceptCollationChangeOf to {platform}, and then follow \
         docs/reference/collations.md"
    );
    let pod_uid = member.config.pod_uid.clone();
    let refused = RefusedImage { image: platform.clone(), pod_uid, message: message.clone() };
    member.image_check.refusal.get_or_init(|| refused);
    stop::stop_postgres(member, StopMode::Fast).await?;
    bail!(message)
}

/// Describes the harm, and how to avoid it.
fn find_harm(survey: &CollationSurvey, note: &CollationNote) -> Option<String> {
    if let Some(harm) = find_harm_of_processor(survey, note) {
        return Some(harm);
    }
    // An image with the catalog's versions passes, because a failed roll-out must be able to go back to it.
    let change = survey.change_from_catalog().and(survey.change_from(&note.versions))?;
    tracing::warn!(?change, "the image is refused for its collations");
    Some(format!("{change}; set spec.image to the image that last ran on this volume"))
}

/// Describes the indexes that another kind of processor has written, and that this one reads differently.
pub(super) fn find_harm_of_processor(survey: &CollationSurvey, note: &CollationNote) -> Option<String> {
    let former = note.platform.as_deref()?.split('-').next().filter(|it| *it != ARCH)?;
    let indexes = survey.unportable_indexes()?;
    Some(format!(
        "this volume was last used on {former}, so on {ARCH} these pg_trgm indexes can miss rows: {indexes}; \
         select the former kubernetes.io/arch in spec.scheduling.nodeSelector"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_libraries_of_this_system_are_found() {
        assert!(!name().ends_with("-0"), "{}", name());
    }
}
