//! Writes container images as archives, which `ctr images import` and other container tools can read.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};

use super::Architecture;
use crate::cache::Cache;
use crate::command;

/// How a container of an image starts.
///
/// The `Debug` output is part of cache keys, so renaming this type or a field rebuilds every image.
#[derive(Clone, Debug, Default)]
pub(crate) struct Config {
    /// Entries of the form `NAME=value`.
    pub(crate) environment: Vec<String>,
    pub(crate) entrypoint: Vec<String>,
    /// A name or a UID.
    pub(crate) user: String,
    /// The working directory.
    pub(crate) directory: String,
    pub(crate) volume: Option<String>,
    pub(crate) stop_signal: Option<&'static str>,
}

impl Config {
    pub(crate) fn fingerprint(&self) -> String {
        format!("{self:?}")
    }

    pub(super) fn to_json(&self) -> Value {
        let always = [
            ("Env", json!(self.environment)),
            ("Entrypoint", json!(self.entrypoint)),
            ("User", json!(self.user)),
            ("WorkingDir", json!(self.directory)),
        ];
        let volumes = self.volume.as_ref().map(|path| ("Volumes", json!({path: {}})));
        let signal = self.stop_signal.map(|name| ("StopSignal", json!(name)));
        always.into_iter().chain(volumes).chain(signal).collect()
    }
}

/// Writes an image whose only layer is the tar file `layer`. The same input gives the same bytes.
pub(crate) fn write(
    reference: &str,
    architecture: Architecture,
    config: &Config,
    layer: &Path,
    archive: &Path,
) -> Result<()> {
    let digest = sha256(layer)?;
    let config = json!({
        "architecture": architecture.name(), "os": "linux",
        "config": config.to_json(),
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
        "history": [{"created_by": "cargo xtask images"}],
    })
    .to_string();
    let name = hex::encode(Sha256::digest(&config)) + ".json";
    let manifest =
        json!([{"Config": name, "RepoTags": [reference], "Layers": [format!("{digest}/layer.tar")]}])
            .to_string();

    let file = File::create(archive).with_context(|| format!("creating {}", archive.display()))?;
    let mut tar = Builder::new(file);
    add_file(&mut tar, &name, 0o644, config.as_bytes())?;
    let mut contents = File::open(layer).with_context(|| format!("opening {}", layer.display()))?;
    let size = contents.metadata().context("asking for a size")?.len();
    add(&mut tar, &format!("{digest}/layer.tar"), EntryType::Regular, 0o644, size, &mut contents)?;
    add_file(&mut tar, "manifest.json", 0o644, manifest.as_bytes())?;
    tar.into_inner().and_then(|file| file.sync_all()).context("finishing an image")
}

pub(crate) fn write_with_layer(
    cache: &Cache,
    reference: &str,
    architecture: Architecture,
    config: &Config,
    archive: &Path,
    fill: impl FnOnce(&mut LayerWriter) -> Result<()>,
) -> Result<()> {
    let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for a layer")?;
    let layer = scratch.path().join("layer.tar");
    let mut tar = LayerWriter::create(&layer)?;
    fill(&mut tar)?;
    tar.finish()?;
    write(reference, architecture, config, &layer, archive)
}

pub(crate) struct LayerWriter(Builder<File>);

impl LayerWriter {
    fn create(path: &Path) -> Result<Self> {
        let file = File::create(path).with_context(|| format!("creating {}", path.display()))?;
        Ok(Self(Builder::new(file)))
    }

    /// Adds a directory. `name` must end with a slash.
    pub(crate) fn directory(&mut self, name: &str, mode: u32) -> Result<()> {
        add(&mut self.0, name, EntryType::Directory, mode, 0, &mut std::io::empty())
    }

    pub(crate) fn file(&mut self, name: &str, mode: u32, contents: &[u8]) -> Result<()> {
        add_file(&mut self.0, name, mode, contents)
    }

    /// Adds an executable copy of `source`.
    pub(crate) fn program(&mut self, name: &str, source: &Path) -> Result<()> {
        self.file(name, 0o755, &fs_err::read(source)?)
    }

    fn finish(self) -> Result<()> {
        self.0.into_inner().map(drop).context("finishing a layer")
    }
}

/// Returns the SHA-256 of a file in hexadecimal. Uses `sha256sum`, because a debug build of xtask would need
/// a minute to hash a root file system.
pub(crate) fn sha256(path: &Path) -> Result<String> {
    let line = command::output(Command::new("sha256sum").arg("--").arg(path))?;
    line.split_whitespace()
        .next()
        .map(|word| word.trim_start_matches('\\').to_owned())
        .context("sha256sum says nothing")
}

fn add_file(tar: &mut Builder<File>, name: &str, mode: u32, contents: &[u8]) -> Result<()> {
    add(tar, name, EntryType::Regular, mode, contents.len() as u64, &mut &contents[..])
}

fn add(
    tar: &mut Builder<File>,
    name: &str,
    kind: EntryType,
    mode: u32,
    size: u64,
    contents: &mut dyn Read,
) -> Result<()> {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    tar.append_data(&mut header, name, contents).with_context(|| format!("adding {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_input_gives_the_same_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let make = |name: &str| {
            let layer = directory.path().join("layer.tar");
            let mut tar = LayerWriter::create(&layer).unwrap();
            tar.directory("tmp/", 0o1777).unwrap();
            tar.file("etc/passwd", 0o644, b"nobody:x:65532:65532::/:/nowhere\n").unwrap();
            tar.finish().unwrap();
            let archive = directory.path().join(name);
            write("rig.test/x:1", Architecture::HOST, &Config::default(), &layer, &archive).unwrap();
            std::fs::read(archive).unwrap()
        };
        assert_eq!(make("one"), make("two"));
    }
}
