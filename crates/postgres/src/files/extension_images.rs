//! The images with extensions that are mounted in a pod. Its environment lists them, because its volumes never change.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::binaries::{Binaries, Major};

/// Holds [`ExtensionImages`] as JSON.
pub const VARIABLE: &str = "MATRIARCH_EXTENSION_IMAGES";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtensionImages(pub Vec<MountedImage>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountedImage {
    pub image: String,
    pub major: u16,
    /// The mount point. The other paths are relative to it.
    pub root: String,
    pub share: Option<String>,
    pub modules: Option<String>,
    pub libraries: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum MissingFiles {
    #[error("{image} has no directory {path}; correct {field}")]
    Directory { image: String, field: &'static str, path: String },
    #[error("{0} has neither a control file nor a module; correct image, sharePath or modulePath")]
    Extension(String),
}

impl MountedImage {
    fn share_directory(&self) -> String {
        format!("{}/{}", self.root, self.share.as_deref().unwrap_or("share"))
    }

    fn module_directory(&self) -> String {
        format!("{}/{}", self.root, self.modules.as_deref().unwrap_or("lib"))
    }

    pub fn extensions(&self) -> BTreeSet<String> {
        names_in(&(self.share_directory() + "/extension"), ".control")
    }

    pub fn module_names(&self) -> BTreeSet<String> {
        names_in(&self.module_directory(), ".so")
    }

    pub fn check_files(&self) -> Result<(), MissingFiles> {
        let named = self.share.iter().map(|path| ("sharePath", format!("{path}/extension")));
        let named = named.chain(self.modules.iter().map(|path| ("modulePath", path.clone())));
        let mut named = named.chain(self.libraries.iter().map(|path| ("libraryPaths", path.clone())));
        if let Some((field, path)) = named.find(|(_, path)| !Path::new(&self.root).join(path).is_dir()) {
            return Err(MissingFiles::Directory { image: self.image.clone(), field, path });
        }
        if self.extensions().is_empty() && self.module_names().is_empty() {
            return Err(MissingFiles::Extension(self.image.clone()));
        }
        Ok(())
    }
}

fn names_in(directory: &str, suffix: &str) -> BTreeSet<String> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(suffix)?.to_owned())).collect()
}

impl ExtensionImages {
    pub fn of_this_pod() -> Self {
        Self::parse(&std::env::var(VARIABLE).unwrap_or_default())
    }

    pub fn parse(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    pub fn of_major(&self, major: Major) -> impl Iterator<Item = &MountedImage> {
        self.0.iter().filter(move |image| image.major == major.0)
    }

    /// Each directory to append, after its parameter and PostgreSQL's default for that.
    pub(crate) fn search_paths(
        &self,
        major: Major,
    ) -> impl Iterator<Item = (&'static str, &'static str, String)> {
        self.of_major(major).flat_map(|image| {
            [
                ("extension_control_path", "$system", image.share_directory()),
                ("dynamic_library_path", "$libdir", image.module_directory()),
            ]
        })
    }

    /// What to append to `LD_LIBRARY_PATH` for the programs in `directory`. The system's directories come first,
    /// or an image's ICU or C library could change collations.
    pub(crate) fn library_path(&self, directory: &Path) -> Option<String> {
        let first = self.0.first()?.major;
        // Asking a program for its version would cost time in every failover.
        let is_mixed = self.0.iter().any(|image| image.major != first);
        let major = if is_mixed { Binaries::at(directory)?.major() } else { Major(first) };
        let mut paths = Vec::new();
        for image in self.of_major(major) {
            paths.extend(image.libraries.iter().map(|path| format!("{}/{path}", image.root)));
        }
        let own = directory.with_file_name("lib");
        let system = format!(
            "/usr/local/lib:/lib/{ARCH}-linux-gnu:/usr/lib/{ARCH}-linux-gnu:/lib64:/usr/lib64:/lib:/usr/lib"
        );
        (!paths.is_empty()).then(|| format!("{}:{system}:{}", own.display(), paths.join(":")))
    }
}
