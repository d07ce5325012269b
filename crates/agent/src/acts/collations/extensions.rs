//! Finds out whether a new pod can use the extensions that its predecessor could.
//!
//! The volume remembers what loaded before, because a single member has no leader to ask.

use std::collections::BTreeSet;

use postgres::catalog::modules::find_unloadable;
use postgres::files::durable_file::DurableFile;
use postgres::files::extension_images::{ExtensionImages, MountedImage};
use serde::{Deserialize, Serialize};

use crate::server::local_server::LocalServer;

pub(super) const MOUNTED_FIELD: &str = "spec.postgres.extensionImages";

/// What the volume remembers of the last pod that served on it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ModuleNote {
    mounted: BTreeSet<String>,
    /// These did not load before either, so they are no reason to halt a roll-out.
    unloadable: BTreeSet<String>,
}

fn note_file(server: &LocalServer) -> DurableFile<ModuleNote> {
    DurableFile::new(server.layout.state_directory().join("modules.json"))
}

async fn load_note(server: &LocalServer) -> ModuleNote {
    let loaded = note_file(server).read().await.inspect_err(|error| {
        tracing::warn!(error = telemetry::report(error), "every module that is in use must load");
    });
    loaded.ok().flatten().unwrap_or_default()
}

fn mounted_modules(server: &LocalServer) -> anyhow::Result<BTreeSet<String>> {
    let major = server.binaries()?.major();
    Ok(ExtensionImages::of_this_pod().of_major(major).flat_map(MountedImage::module_names).collect())
}

pub(super) fn find_missing_files() -> Option<String> {
    ExtensionImages::of_this_pod().0.iter().find_map(|image| Some(image.check_files().err()?.to_string()))
}

/// Finds a module that is in use and no longer loads. Returns the field of the spec to blame, and why.
pub(super) async fn find_lost_module(server: &LocalServer) -> anyhow::Result<Option<(&'static str, String)>> {
    let note = load_note(server).await;
    let mut unloadable = find_unloadable(&server.layout).await?;
    unloadable.retain(|module, _| !note.unloadable.contains(module));
    let Some((module, cause)) = unloadable.pop_first() else { return Ok(None) };
    let is_mounted = note.mounted.contains(&module) || mounted_modules(server)?.contains(&module);
    let remedy =
        if is_mounted { "correct the image or its libraryPaths" } else { "write an image that has it" };
    let why = format!(
        "an installed extension needs the module {module}, which does not load: {cause}; {remedy}, or drop \
         the extension first, which destroys its data"
    );
    Ok(Some((if is_mounted { MOUNTED_FIELD } else { "spec.image" }, why)))
}

/// Call this only while the pod serves.
pub(super) async fn note_modules(server: &LocalServer) -> anyhow::Result<()> {
    let mounted = mounted_modules(server)?;
    let unloadable = find_unloadable(&server.layout).await?.into_keys().collect();
    let (note, file) = (ModuleNote { mounted, unloadable }, note_file(server));
    if note != load_note(server).await {
        file.write(note).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, samples, text};

    #[test]
    fn released_notes_are_read() {
        for sample in samples("modules") {
            assert_kept::<ModuleNote>(&sample, &text(&sample));
        }
    }
}
