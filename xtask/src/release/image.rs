//! Joins the images of all architectures under one name, and pushes them with skopeo.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Registry, VERSION};
use crate::cache::{Cache, hexadecimal};
use crate::command;
use crate::images::Architecture;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// The error codes of the OCI distribution specification for a missing image, as skopeo prints them.
const ABSENT: [&str; 2] = ["manifest unknown", "name unknown"];

pub(super) struct Image {
    /// An OCI image layout whose only entry is the index of all architectures.
    layout: tempfile::TempDir,
    pub(super) digest: String,
}

impl Image {
    pub(super) fn assemble(cache: &Cache, archives: &[(Architecture, PathBuf)]) -> Result<Self> {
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
        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests}).to_string();
        let digest = digest_of(&index);
        let entry = json!({"mediaType": INDEX, "digest": digest, "size": index.len()});
        fs::write(directory.join("blobs").join(digest.replace(':', "/")), index)
            .context("writing the index")?;
        fs::write(entries, json!({"schemaVersion": 2, "manifests": [entry]}).to_string())
            .context("naming the index")?;
        Ok(Self { layout, digest })
    }

    /// Refuses to replace another image of this version, which nodes may have pulled already.
    pub(super) fn push(&self, registry: &Registry) -> Result<()> {
        let (name, verify) = (format!("{}:{VERSION}", registry.image()), !registry.plain_http);
        let target = format!("docker://{name}");
        let inspect = ["inspect", "--raw", &format!("--tls-verify={verify}"), &target];
        match command::output(&mut command::command("skopeo", inspect)) {
            Ok(there) => ensure!(
                digest_of(&there) == self.digest,
                "{name} is published already, with other contents; raise the version in Cargo.toml and in both charts"
            ),
            Err(error) if ABSENT.iter().any(|code| error.to_string().contains(code)) => {}
            Err(error) => {
                return Err(error.context(format!("cannot tell whether {name} is published already")));
            }
        }
        let mut copy =
            command::command("skopeo", ["copy", "--insecure-policy", "--all", "--preserve-digests"]);
        copy.arg(format!("--dest-tls-verify={verify}"))
            .arg(format!("oci:{}", self.layout.path().display()))
            .arg(target);
        command::run(&format!("push {name}"), copy)
    }
}

fn digest_of(manifest: &str) -> String {
    format!("sha256:{}", hexadecimal(&Sha256::digest(manifest)))
}
