//! Builds container images as cached archives and loads them into the nodes of the rig. Needs neither a
//! container engine nor a registry.

mod applications;
mod architecture;
mod archive;
pub(crate) mod clock;
pub(crate) mod debian;
pub(crate) mod drivers;
pub(crate) mod earlier;
pub(crate) mod emulated;
mod ldap;
mod patroni;
pub(crate) mod pgbackrest;
mod postgis;
mod preloading;
mod product;
mod sbom;
pub(crate) mod stores;
pub(crate) mod template;
pub(crate) mod wheels;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::thread;

use anyhow::{Context, Result, anyhow};

use crate::cache::{Cache, Key};
use crate::{command, packages, rig};
pub(crate) use architecture::Architecture;
use archive::Config;
pub(crate) use archive::sha256;
pub(crate) use debian::DEFAULT_MAJOR;
use product::PRODUCTS;
pub(crate) use product::{build_static, programs, released_proxy};

/// The image of the container that holds a pod's namespaces.
pub(crate) const PAUSE: &str = "rig.test/pause:1";

/// The cargo profile of the programs in the demonstration and the scenarios.
pub(crate) const RIG_PROFILE: &str = "rig";

/// Selects the images to build, and where to put them.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Option<ImagesCommand>,
    /// Also put the archives into this directory. Our own images get a bill of materials (SBOM) beside them.
    #[arg(long)]
    out: Option<PathBuf>,
    /// The cargo profile with which the product is compiled [default: release; for `load`, rig].
    #[arg(long, global = true)]
    profile: Option<String>,
    /// The processor for which the product's own images are built.
    #[arg(long, value_enum, default_value_t = Architecture::HOST)]
    architecture: Architecture,
    /// Only images whose name contains this.
    #[arg(long, global = true)]
    only: Option<String>,
    /// Instead of the usual images, build an optional image for a benchmark or a long test.
    #[arg(long, global = true, value_enum, conflicts_with = "only")]
    extra: Option<Extra>,
}

/// An image that is built only on request.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Extra {
    /// The newest Patroni with the same PostgreSQL as our members, for comparison.
    Patroni,
    /// PostgreSQL with a wall clock that can be stepped.
    Clock,
    /// PostgreSQL with a C library of another version, which sorts by bytes.
    Collation,
    /// One test program per PostgreSQL client library, to check the cluster's connection Secret.
    Drivers,
    /// PostgreSQL with four popular extensions.
    Extensions,
    /// The major versions of PostgreSQL besides the default one.
    Majors,
    /// The oldest major version of PostgreSQL.
    Oldest,
    /// An S3 server for backups.
    S3,
    /// An S3 server with versions and locks.
    Minio,
    /// Emulators of Azure Blob Storage and Google Cloud Storage.
    Clouds,
    /// Debian's LDAP server, slapd.
    Ldap,
    /// Airflow, Keycloak, osm2pgsql and pypgstac.
    Applications,
    /// PostgreSQL 18, and an extension image for it.
    Postgis,
}

#[derive(clap::Subcommand)]
enum ImagesCommand {
    /// Build the images of this checkout and load them into every running node of the rig.
    Load,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let cache = Cache::open()?;
    let wanted = |name: &str| {
        arguments.extra.is_none() && arguments.only.as_ref().is_none_or(|only| name.contains(only.as_str()))
    };
    if arguments.extra.is_some() || wanted(PAUSE) || references().iter().any(|(_, name)| wanted(name)) {
        packages::ensure_installed()?;
    }
    let products: Vec<_> = PRODUCTS.iter().filter(|product| wanted(product.reference)).collect();
    let built = if products.is_empty() {
        Vec::new()
    } else {
        let default = if arguments.action.is_some() { RIG_PROFILE } else { "release" };
        product::ensure(
            &cache,
            arguments.profile.as_deref().unwrap_or(default),
            arguments.architecture,
            &products,
        )?
    };
    let mut images: Vec<(String, PathBuf)> =
        products.iter().map(|product| product.reference.to_owned()).zip(built).collect();
    match arguments.extra {
        Some(Extra::Patroni) => images.push((patroni::REFERENCE.to_owned(), patroni::ensure(&cache)?)),
        Some(Extra::Clock) => images.push((clock::REFERENCE.to_owned(), clock::ensure(&cache)?)),
        Some(Extra::Collation) => {
            let (reference, code) = ("rig.test/pg-collation:17", include_str!("../rig/images/collation.c"));
            images.push((reference.to_owned(), preloading::ensure(&cache, "pg-collation", reference, code)?));
        }
        Some(Extra::Extensions) => {
            images.push(debian::of_major(DEFAULT_MAJOR)?.ensure_with_popular_extensions(&cache)?);
        }
        Some(Extra::Majors) => {
            let others = postgres(&cache, |major| major != DEFAULT_MAJOR)?;
            images.extend(others.into_iter().map(|(major, archive)| (debian::reference(major), archive)));
        }
        Some(Extra::Oldest) => {
            let [oldest, ..] = &debian::MAJORS;
            images.push((oldest.reference(), oldest.ensure(&cache)?));
        }
        Some(Extra::Ldap) => images.push((ldap::REFERENCE.to_owned(), ldap::ensure(&cache)?)),
        Some(Extra::Applications) => {
            images.push((applications::REFERENCE.to_owned(), applications::ensure(&cache)?));
        }
        Some(Extra::Postgis) => images.extend(postgis::ensure(&cache)?),
        Some(Extra::S3) => images.push(stores::s3(&cache)?),
        Some(Extra::Minio) => images.push(stores::minio(&cache)?),
        Some(Extra::Clouds) => images.extend([stores::azure(&cache)?, stores::gcs(&cache)?]),
        Some(Extra::Drivers) => images.push((drivers::REFERENCE.to_owned(), drivers::ensure(&cache)?)),
        None => {}
    }
    match arguments.action {
        Some(ImagesCommand::Load) => {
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

/// Builds the image with the operator and the agent. Returns its archive and its bill of materials.
pub(crate) fn product(cache: &Cache, architecture: Architecture) -> Result<(PathBuf, PathBuf)> {
    let [product, _] = &PRODUCTS;
    let archive =
        product::ensure(cache, "release", architecture, &[product])?.pop().context("no image was built")?;
    let bill = archive.with_extension(sbom::SUFFIX.trim_start_matches('.'));
    Ok((archive, bill))
}

/// The names of the PostgreSQL images by major version.
pub(crate) fn references() -> Vec<(String, String)> {
    debian::MAJORS.iter().map(|postgres| (postgres.major().to_string(), postgres.reference())).collect()
}

/// Returns the archives that every node of the rig starts with.
pub(crate) fn base(cache: &Cache) -> Result<Vec<PathBuf>> {
    Ok(vec![pause(cache)?, debian::of_major(DEFAULT_MAJOR)?.ensure(cache)?])
}

pub(crate) fn default_postgres() -> String {
    debian::reference(DEFAULT_MAJOR)
}

/// Returns the archives of all images that the demonstration runs.
pub(crate) fn for_demo(cache: &Cache) -> Result<Vec<PathBuf>> {
    let mut archives = product::ensure(cache, "release", Architecture::HOST, &PRODUCTS.each_ref())?;
    archives.extend(base(cache)?);
    Ok(archives)
}

/// Returns the archives of the wanted PostgreSQL images, oldest first. Missing images are built concurrently,
/// because a build mostly waits for the network.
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
        fs_err::write(&source, SOURCE)?;
        command::output(Command::new("gcc").args(["-static", "-O2", "-s", "-o"]).arg(&program).arg(&source))?;
        archive::write_with_layer(cache, PAUSE, Architecture::HOST, &config, path, |tar| {
            tar.program("pause", &program)
        })
    })
}

/// Puts an archive into `directory`, along with its bill of materials if it has one. The new file names omit
/// the cache's hash.
fn publish(archive: &Path, directory: &Path) -> Result<PathBuf> {
    fs_err::create_dir_all(directory)?;
    let stem = archive.file_stem().unwrap_or_default().to_string_lossy();
    let name = stem.rsplit_once('-').map_or(&*stem, |(name, _hash)| name);
    let place = |file: &Path, suffix: &str| {
        let target = directory.join(format!("{name}{suffix}"));
        crate::cache::remove(&target)?;
        fs_err::copy(file, &target)?;
        anyhow::Ok(target)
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
