//! Joins the images of all architectures under one name, and pushes them with skopeo.
//!
//! Two builds of one commit can differ, because Debian's packages change. So the image names its commit, and a
//! repeated release keeps the image that an earlier attempt has pushed.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Registry, VERSION};
use crate::cache::Cache;
use crate::images::Architecture;
use crate::{checkout, command};

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const RAISE_VERSION: &str = "raise the version in Cargo.toml and in both charts";
const COMMIT: &str = "org.opencontainers.image.revision";
const BILL_IN_IMAGE: &str = "usr/share/sbom/matriarch.cdx.json";

/// The index that the registry has for this version.
pub(super) struct Published {
    pub(super) digest: String,
    commit: Option<String>,
}

impl Published {
    pub(super) fn find(registry: &Registry) -> Result<Option<Self>> {
        let name = format!("{}:{VERSION}", registry.image());
        let mut inspect = command::command("skopeo", ["inspect", "--raw"]);
        inspect.arg(format!("--tls-verify={}", !registry.plain_http)).arg(format!("docker://{name}"));
        let index = match command::output(&mut inspect) {
            Ok(index) => index,
            Err(error) if says_absent(&error.to_string()) => return Ok(None),
            Err(error) => {
                return Err(error.context(format!(
                    "cannot tell whether {name} is published already; log in, and create its repository if the \
                     registry needs that first"
                )));
            }
        };
        let fields: Value = serde_json::from_str(&index).context("reading the published index")?;
        let commit = fields["annotations"][COMMIT].as_str().map(str::to_owned);
        Ok(Some(Self { digest: digest_of(&index), commit }))
    }

    /// Whether this image was built from `commit`. Fails if it is known to be of another one.
    pub(super) fn is_of(&self, commit: Option<&str>) -> Result<bool> {
        let Some((published, own)) = self.commit.as_deref().zip(commit) else { return Ok(false) };
        ensure!(
            published == own,
            "{VERSION} is published already, from the commit {published}; {RAISE_VERSION}"
        );
        Ok(true)
    }

    /// Reads the bill of materials from inside the image.
    pub(super) fn bill(&self, registry: &Registry, architecture: Architecture) -> Result<String> {
        let scratch = tempfile::tempdir().context("making a directory for the image")?;
        let mut copy =
            command::command("skopeo", ["--override-os=linux", "--override-arch", architecture.name()]);
        copy.args(["copy", "--insecure-policy"]).arg(format!("--src-tls-verify={}", !registry.plain_http));
        copy.arg(format!("docker://{}@{}", registry.image(), self.digest));
        copy.arg(format!("dir:{}", scratch.path().display()));
        command::run(&format!("fetch the published image for {}", architecture.name()), copy)?;
        let manifest: Value = serde_json::from_slice(&fs::read(scratch.path().join("manifest.json"))?)?;
        let layer = manifest["layers"][0]["digest"].as_str().context("the published image has no layer")?;
        let mut extract = command::command("tar", ["--extract", "--to-stdout", BILL_IN_IMAGE, "--file"]);
        command::output(extract.arg(scratch.path().join(layer.trim_start_matches("sha256:"))))
    }
}

/// skopeo has one exit code for all errors. The first two texts are the codes of the OCI distribution specification,
/// and the third is Harbor's.
fn says_absent(error: &str) -> bool {
    let Some((_, answer)) = error.split_once("reading manifest ") else { return false };
    ["manifest unknown", "name unknown", "not found"].iter().any(|words| answer.contains(words))
}

/// The commit of the checkout, unless a file differs from it.
pub(super) fn clean_commit() -> Option<String> {
    let git = |arguments: &[&str]| checkout::git(&checkout::root(), arguments);
    let is_clean =
        git(&["status", "--porcelain", "--", ".", ":!*.md", ":!tests/ledger.tsv"]).ok()?.is_empty();
    git(&["rev-parse", "HEAD"]).ok().filter(|_| is_clean).map(|commit| commit.trim().to_owned())
}

pub(super) struct Image {
    /// An OCI image layout whose only entry is the index of all architectures.
    layout: tempfile::TempDir,
    pub(super) digest: String,
}

impl Image {
    pub(super) fn assemble(
        cache: &Cache,
        archives: &[(Architecture, PathBuf)],
        commit: Option<&str>,
    ) -> Result<Self> {
        let layout = tempfile::tempdir_in(cache.root()).context("making a directory for the image")?;
        let (directory, mut manifests) = (layout.path(), Vec::new());
        let entries = directory.join("index.json");
        for (architecture, archive) in archives {
            let mut copy = command::command("skopeo", ["copy", "--insecure-policy"]);
            copy.arg(format!("docker-archive:{}", archive.display()));
            copy.arg(format!("oci:{}:{}", directory.display(), architecture.name()));
            command::run(&format!("compress the image for {}", architecture.name()), copy)?;
            let listed: Value =
                serde_json::from_slice(&fs::read(&entries)?).context("reading skopeo's index")?;
            let added =
                listed["manifests"].as_array().and_then(|all| all.last()).context("skopeo lists no image")?;
            manifests.push(json!({
                "mediaType": added["mediaType"], "digest": added["digest"], "size": added["size"],
                "platform": {"os": "linux", "architecture": architecture.name()},
            }));
        }
        let mut index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests});
        if let Some(commit) = commit {
            index["annotations"] = json!({COMMIT: commit});
        }
        let index = index.to_string();
        let digest = digest_of(&index);
        let entry = json!({"mediaType": INDEX, "digest": digest, "size": index.len()});
        fs_err::write(directory.join("blobs").join(digest.replace(':', "/")), index)?;
        fs_err::write(entries, json!({"schemaVersion": 2, "manifests": [entry]}).to_string())?;
        Ok(Self { layout, digest })
    }

    /// Refuses to replace another image of this version, which nodes may have pulled already.
    pub(super) fn push(&self, registry: &Registry) -> Result<()> {
        let name = format!("{}:{VERSION}", registry.image());
        ensure!(
            Published::find(registry)?.is_none_or(|there| there.digest == self.digest),
            "{name} is published already, with other contents; {RAISE_VERSION}"
        );
        let mut copy =
            command::command("skopeo", ["copy", "--insecure-policy", "--all", "--preserve-digests"]);
        copy.arg(format!("--dest-tls-verify={}", !registry.plain_http))
            .arg(format!("oci:{}", self.layout.path().display()))
            .arg(format!("docker://{name}"));
        command::run(&format!("push {name}"), copy)
    }
}

fn digest_of(manifest: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(manifest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registrys_own_answer_shows_that_an_image_is_absent() {
        let answer = |words| format!("skopeo failed: reading manifest 1 in r/matriarch: {words}");
        for words in
            ["manifest unknown", "name unknown: no repository", "unknown: repository r/matriarch not found"]
        {
            assert!(says_absent(&answer(words)), "{words}");
        }
        assert!(!says_absent(&answer("requested access to the resource is denied")));
        assert!(!says_absent("getting username and password: executable file not found in $PATH"));
    }

    #[test]
    fn a_published_image_is_kept_only_for_its_own_commit() {
        let published =
            |commit: Option<&str>| Published { digest: String::new(), commit: commit.map(str::to_owned) };
        assert!(published(Some("a")).is_of(Some("a")).unwrap());
        published(Some("a")).is_of(Some("b")).unwrap_err();
        assert!(!published(Some("a")).is_of(None).unwrap() && !published(None).is_of(None).unwrap());
    }
}
