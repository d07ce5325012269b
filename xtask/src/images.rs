//! Container images without a container engine and without a registry: archives by content, kept in the cache,
//! loaded into the nodes of the rig.

mod archive;
pub(crate) mod clock;
mod debian;
mod drivers;
pub(crate) mod earlier;
mod patroni;
pub(crate) mod pgbackrest;
mod product;
mod sbom;
mod stores;
pub(crate) mod template;
mod wheels;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::thread;

use anyhow::{Context, Result, anyhow};

use crate::cache::{Cache, Key};
use crate::{command, packages, rig};
use archive::{Config, Layer};
use product::PRODUCTS;
pub(crate) use product::programs;

/// The image that holds a pod's namespaces.
pub(crate) const PAUSE: &str = "rig.test/pause:1";

/// Which images, and where to.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Option<Action>,
    /// Put the archives into this directory, too, each of our own programs with a bill of materials.
    #[arg(long)]
    out: Option<PathBuf>,
    /// How to compile the product: a profile of cargo.
    #[arg(long, default_value = "release", global = true)]
    profile: String,
    /// Only images whose name contains this.
    #[arg(long, global = true)]
    only: Option<String>,
    /// Nothing of these, but an image that only a benchmark or a long test needs.
    #[arg(long, global = true, value_enum, conflicts_with = "only")]
    extra: Option<Extra>,
}

/// An image that is made when somebody asks for it.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Extra {
    /// Patroni, the newest, with the same PostgreSQL as ours: a product to compare with.
    Patroni,
    /// PostgreSQL with a wall clock that can be stepped.
    Clock,
    /// A program for every driver that the connection Secret must work with.
    Drivers,
    /// A server for backups.
    S3,
    /// Emulators of Azure Blob Storage and Google Cloud Storage.
    Clouds,
}

#[derive(clap::Subcommand)]
enum Action {
    /// Build what comes from this tree and load it into every running node of the rig.
    Load,
}

/// Makes images.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let cache = Cache::open()?;
    packages::ensure_installed()?;
    let wanted = |name: &str| {
        arguments.extra.is_none() && arguments.only.as_ref().is_none_or(|only| name.contains(only.as_str()))
    };
    let products: Vec<_> = PRODUCTS.iter().filter(|product| wanted(product.reference)).collect();
    let built = if products.is_empty() {
        Vec::new()
    } else {
        product::ensure(&cache, &arguments.profile, &products)?
    };
    let mut images: Vec<(String, PathBuf)> =
        products.iter().map(|product| product.reference.to_owned()).zip(built).collect();
    match arguments.extra {
        Some(Extra::Patroni) => images.push((patroni::REFERENCE.to_owned(), patroni::ensure(&cache)?)),
        Some(Extra::Clock) => images.push((clock::REFERENCE.to_owned(), clock::ensure(&cache)?)),
        Some(Extra::S3) => images.push(stores::s3(&cache)?),
        Some(Extra::Clouds) => images.extend([stores::azure(&cache)?, stores::gcs(&cache)?]),
        Some(Extra::Drivers) => images.push((drivers::REFERENCE.to_owned(), drivers::ensure(&cache)?)),
        None => {}
    }
    match arguments.action {
        Some(Action::Load) => {
            let archives: Vec<PathBuf> = images.iter().map(|(_, archive)| archive.clone()).collect();
            rig::load_images(&cache, &archives)?;
        }
        None => {
            if wanted(PAUSE) {
                images.push((PAUSE.to_owned(), pause(&cache)?));
            }
            for (major, archive) in postgres(&cache, |major| wanted(&debian::reference(major)))? {
                images.push((debian::reference(major), archive));
            }
        }
    }
    for (name, archive) in images {
        let shown = match &arguments.out {
            Some(directory) => publish(&archive, directory)?,
            None => archive,
        };
        println!("{name}\t{}", shown.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether no image has an older PostgreSQL, or none a newer one.
pub(crate) fn is_oldest_or_newest(major: u8) -> bool {
    let ends = [debian::MAJORS.first(), debian::MAJORS.last()];
    ends.into_iter().flatten().any(|end| end.major() == major)
}

/// The names of the PostgreSQL images by major version.
pub(crate) fn references() -> Vec<(String, String)> {
    debian::MAJORS.iter().map(|postgres| (postgres.major().to_string(), postgres.reference())).collect()
}

/// The archives that every node of the rig has from its birth.
pub(crate) fn base(cache: &Cache) -> Result<Vec<PathBuf>> {
    let postgres = postgres(cache, |_| true)?.into_iter().map(|(_, archive)| archive);
    Ok(std::iter::once(pause(cache)?).chain(postgres).collect())
}

/// The archives of the PostgreSQL images of these major versions, oldest first. Missing ones are made at the same time, since
/// each waits for the network more than it computes.
pub(crate) fn postgres(cache: &Cache, wanted: impl Fn(u8) -> bool) -> Result<Vec<(u8, PathBuf)>> {
    thread::scope(|scope| {
        let wanted = debian::MAJORS.iter().filter(|postgres| wanted(postgres.major()));
        let made: Vec<_> =
            wanted.map(|postgres| (postgres.major(), scope.spawn(move || postgres.ensure(cache)))).collect();
        made.into_iter()
            .map(|(major, made)| Ok((major, made.join().map_err(|_| anyhow!("a thread died"))??)))
            .collect()
    })
}

fn pause(cache: &Cache) -> Result<PathBuf> {
    const SOURCE: &str = include_str!("../rig/images/pause.c");
    let config = Config { entrypoint: vec!["/pause".to_owned()], ..Config::default() };
    let key = Key::new("pause 1").with(SOURCE).with(PAUSE).with(config.fingerprint());
    cache.ensure("images", "pause", &key, ".tar", |path| {
        let scratch = tempfile::tempdir().context("making a directory for a program")?;
        let (source, program) = (scratch.path().join("pause.c"), scratch.path().join("pause"));
        std::fs::write(&source, SOURCE).context("writing a program")?;
        command::output(Command::new("gcc").args(["-static", "-O2", "-s", "-o"]).arg(&program).arg(&source))?;
        let layer = scratch.path().join("layer.tar");
        let mut tar = Layer::create(&layer)?;
        tar.program("pause", &program)?;
        tar.finish()?;
        archive::write(PAUSE, &config, &layer, path)
    })
}

/// Puts an archive into a directory under a name without its hash, and the bill of materials beside it if it has one.
fn publish(archive: &Path, directory: &Path) -> Result<PathBuf> {
    std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    let stem = archive.file_stem().unwrap_or_default().to_string_lossy();
    let name = stem.rsplit_once('-').map_or(&*stem, |(name, _hash)| name);
    let place = |file: &Path, suffix: &str| {
        let target = directory.join(format!("{name}{suffix}"));
        crate::cache::remove(&target)?;
        if std::fs::hard_link(file, &target).is_err() {
            std::fs::copy(file, &target).with_context(|| format!("copying to {}", target.display()))?;
        }
        Ok(target)
    };
    let bill = archive.with_file_name(format!("{stem}{}", sbom::SUFFIX));
    if bill.exists() {
        place(&bill, sbom::SUFFIX)?;
    }
    place(archive, ".tar")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bill_of_materials_goes_along_with_its_image() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, out) = (directory.path().join("cache"), directory.path().join("out"));
        std::fs::create_dir(&cache).unwrap();
        for name in ["one-0a.tar", "one-0a.cdx.json", "one-0b.cdx.json", "two-0c.tar"] {
            std::fs::write(cache.join(name), name).unwrap();
        }
        publish(&cache.join("one-0a.tar"), &out).unwrap();
        publish(&cache.join("two-0c.tar"), &out).unwrap();
        assert_eq!(std::fs::read_dir(&out).unwrap().count(), 3);
        assert_eq!(std::fs::read_to_string(out.join("one.cdx.json")).unwrap(), "one-0a.cdx.json");
    }
}
