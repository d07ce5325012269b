//! `spec.postgres.extensionImages`.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// No part begins with a dot. `:` and `$` would have a meaning in PostgreSQL's search paths.
const RELATIVE_PATH: &str = "^[A-Za-z0-9_][A-Za-z0-9_.+-]*(/[A-Za-z0-9_][A-Za-z0-9_.+-]*)*/?$";

/// An image with the files of extensions, which is mounted at `/extensions/<major>/<name>`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExtensionImage {
    /// A name for this entry, of lower-case letters, digits and `-`.
    #[schemars(length(max = 40), regex(pattern = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
    /// The major version of PostgreSQL that the image is built for. Servers of other versions do not use it.
    #[schemars(range(min = 18, max = ::parameters::NEWEST_MAJOR))]
    pub major: u16,
    /// The image.
    #[schemars(length(max = 512), regex(pattern = "^[a-z0-9][A-Za-z0-9._/:@-]*$"))]
    pub image: String,
    /// The directory in the image that contains `extension/`. Defaults to `share`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128), regex(pattern = RELATIVE_PATH))]
    pub share_path: Option<String>,
    /// The directory in the image with PostgreSQL's modules. Defaults to `lib`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128), regex(pattern = RELATIVE_PATH))]
    pub module_path: Option<String>,
    /// Directories in the image with libraries that the modules need. Those of PostgreSQL's image come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 128), regex(pattern = RELATIVE_PATH)))]
    pub library_paths: Vec<String>,
}
