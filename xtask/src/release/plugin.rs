//! Packs the kubectl plugin for each platform, and writes the manifest with which krew installs it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::{PLUGIN, VERSION};
use crate::checkout;
use crate::images::{self, Architecture};

/// The plugin for one platform, which is named as in Go.
pub(super) struct Program {
    system: &'static str,
    architecture: &'static str,
    path: PathBuf,
}

/// Builds the plugin for Linux. `macos` is a cargo target directory with the builds for macOS.
pub(super) fn programs(macos: Option<&Path>) -> Result<Vec<Program>> {
    let mut programs = Vec::new();
    for architecture in Architecture::ALL {
        let path = images::build_static(architecture, "release", &[PLUGIN])?.join(PLUGIN);
        programs.push(Program { system: "linux", architecture: architecture.name(), path });
    }
    for (architecture, target) in [("amd64", "x86_64-apple-darwin"), ("arm64", "aarch64-apple-darwin")] {
        let path = macos.map(|directory| directory.join(target).join("release").join(PLUGIN));
        programs.extend(path.map(|path| Program { system: "darwin", architecture, path }));
    }
    Ok(programs)
}

/// Returns the archives and the manifest. `download` is the URL of the directory in which they will be.
pub(super) fn pack(programs: &[Program], download: Option<&str>, out: &Path) -> Result<Vec<PathBuf>> {
    let (mut files, mut platforms) = (Vec::new(), Vec::<Value>::new());
    for Program { system, architecture, path } in programs {
        let name = format!("{PLUGIN}-{VERSION}-{system}-{architecture}.tar.gz");
        let archive = out.join(&name);
        write_archive(path, &archive).with_context(|| format!("packing {}", path.display()))?;
        platforms.push(json!({
            "selector": {"matchLabels": {"os": system, "arch": architecture}},
            "uri": download.map_or(name.clone(), |url| format!("{}/{name}", url.trim_end_matches('/'))),
            "sha256": images::sha256(&archive)?,
            "bin": PLUGIN,
        }));
        files.push(archive);
    }
    let manifest = json!({
        "apiVersion": "krew.googlecontainertools.github.com/v1alpha2",
        "kind": "Plugin",
        "metadata": {"name": "matriarch"},
        "spec": {
            "version": format!("v{VERSION}"),
            "shortDescription": "See and operate PostgreSQL clusters of Matriarch",
            "platforms": platforms,
        },
    });
    // krew wants the file to have the plugin's name.
    let path = out.join("matriarch.yaml");
    fs_err::write(&path, serde_yaml::to_string(&manifest)?)?;
    files.push(path);
    Ok(files)
}

fn write_archive(program: &Path, path: &Path) -> Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(File::create(path)?, flate2::Compression::default()));
    for (name, source, mode) in
        [(PLUGIN, program, 0o755), ("LICENSE", &checkout::root().join("LICENSE"), 0o644)]
    {
        let mut header = tar::Header::new_gnu();
        header.set_size(fs::metadata(source)?.len());
        header.set_mode(mode);
        archive.append_data(&mut header, name, File::open(source)?)?;
    }
    archive.into_inner()?.finish()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command;

    #[test]
    fn the_manifest_leads_to_a_program_that_runs() {
        let out = tempfile::tempdir().unwrap();
        let path = out.path().join("built");
        fs::write(&path, "#!/bin/sh\necho runs").unwrap();
        let program = Program { system: "linux", architecture: "amd64", path };
        let files = pack(&[program], Some("https://downloads.example/v1/"), out.path()).unwrap();
        let manifest: Value = serde_yaml::from_str(&fs::read_to_string(&files[1]).unwrap()).unwrap();
        let platform = &manifest["spec"]["platforms"][0];
        let name = platform["uri"].as_str().unwrap().strip_prefix("https://downloads.example/v1/").unwrap();
        assert_eq!(platform["sha256"], images::sha256(&out.path().join(name)).unwrap());
        command::output(command::command("tar", ["-xzf", name]).current_dir(&out)).unwrap();
        let mut unpacked = std::process::Command::new(out.path().join(platform["bin"].as_str().unwrap()));
        assert_eq!(command::output(&mut unpacked).unwrap().trim(), "runs");
    }
}
