//! Builds and starts what the chosen tests need, and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use super::case::TestCase;
use crate::cache::{self, Cache};
use crate::images::{self, Architecture, RIG_PROFILE};
use crate::rig::{CONTROL_PLANE_RIG, RigParts, StartedRig};
use crate::servers::{self, ServerRoot, released_agent};
use crate::{checkout, command, end_to_end, golang, packages, prometheus, sim, workspace};

/// How long the rig may take to recover from a failed scenario.
const RIG_RECOVERY: Duration = Duration::from_secs(120);

/// Needs are provided in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// A Debian package on the host.
    Package(String),
    /// The root file system of this major version of PostgreSQL.
    Servers(u8),
    /// A server of this major version to import from.
    Source(u8),
    /// PostgreSQL's own.
    RegressionTests,
    /// pgBackRest and an S3 server.
    BackupTools,
    /// The agent's program.
    Supervisor,
    /// The agent's program of the last release.
    ReleasedAgent,
    /// The test suites of drivers and of PostgreSQL.
    Suites,
    Simulators {
        profile: &'static str,
    },
    Prometheus,
    /// The S3 client `mc`.
    Mc,
    /// The program that judges an object as Helm, Flux and Argo CD do.
    HealthJudge,
    /// The libraries and interpreters for `tests/applications`.
    Stacks,
    /// The program in `tests/debezium`, with its libraries.
    Debezium,
    /// A rig without nodes.
    ControlPlane,
    /// Optimised programs, because the test measures or packages them.
    ReleaseProfile,
    /// What a test needs to start its own rig with this version.
    Kubernetes(&'static str),
    /// The image and the charts of a revision to upgrade from.
    EarlierRevision(String),
    /// The rig, with this checkout's images and charts.
    Rig,
    /// A value of `cargo xtask images --extra`.
    Image(String),
}

pub(super) struct Options<'a> {
    pub(super) keep: bool,
    pub(super) network_policies: Option<&'a str>,
}

pub(super) struct Fixtures {
    variables: BTreeMap<&'static str, OsString>,
    servers: Vec<ServerRoot>,
    sources: BTreeMap<u8, PathBuf>,
    /// What could not be provided or has broken, and why.
    missing: Mutex<BTreeMap<Need, String>>,
    /// Keeps another run from loading its own images into the rig.
    rig_lock: Option<fs::File>,
    /// The tests keep in here what only the first of them has to make.
    _shared: tempfile::TempDir,
}

impl Fixtures {
    pub(super) fn new() -> Result<Self> {
        let private = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        let shared = private.path().join("shared");
        // Tests on real servers run as another user, and see only this directory.
        fs::create_dir(&shared).and_then(|()| fs::set_permissions(&shared, Permissions::from_mode(0o777)))?;
        // insta would ask cargo for the root in every process.
        let root = checkout::root().canonicalize()?;
        let variables = [(servers::SHARED, shared.into()), ("INSTA_WORKSPACE_ROOT", root.into())].into();
        Ok(Self {
            variables,
            servers: Vec::new(),
            sources: BTreeMap::new(),
            missing: Mutex::default(),
            rig_lock: None,
            _shared: private,
        })
    }

    /// Also returns the rig, if it had to be started. What fails to build holds up only the tests that need it.
    pub(super) fn provide(
        needs: &BTreeSet<Need>,
        options: &Options<'_>,
    ) -> Result<(Self, Option<StartedRig>)> {
        let (mut fixtures, mut rig, cache) = (Self::new()?, None, Cache::open()?);
        let profile = if needs.contains(&Need::ReleaseProfile) { "release" } else { RIG_PROFILE };
        fixtures.variables.extend(options.keep.then(|| ("MATRIARCH_KEEP", "true".into())));
        fixtures
            .variables
            .extend(options.network_policies.map(|it| ("MATRIARCH_NETWORK_POLICIES", it.into())));
        for need in needs {
            if let Err(error) = fixtures.add(need, &cache, profile, &mut rig) {
                fixtures.missing.lock().insert(need.clone(), format!("{error:#}"));
            }
        }
        Ok((fixtures, rig))
    }

    fn add(&mut self, need: &Need, cache: &Cache, profile: &str, rig: &mut Option<StartedRig>) -> Result<()> {
        match need {
            Need::Package(name) => packages::install(&[name])?,
            Need::Servers(major) => {
                let root = servers::of_major(*major)?;
                root.ensure_host_programs_start()?;
                self.servers.push(root);
            }
            Need::Source(major) => {
                self.sources.insert(*major, servers::ensure_source(cache, *major)?);
            }
            Need::RegressionTests => {
                self.set(servers::REGRESSION_TESTS, super::suites::root::regression_tests(cache)?);
            }
            Need::BackupTools => {
                self.set(
                    servers::PGBACKREST,
                    images::pgbackrest::ensure(cache, Architecture::HOST)?.program(),
                );
                self.set(servers::RELEASED, checkout::root().join("tests/released"));
                self.set(servers::S3_SERVER, golang::s3_server(cache)?);
            }
            Need::Supervisor => {
                self.set(servers::SUPERVISOR, workspace::program("matriarch-agent", "dev")?.get_program());
            }
            Need::ReleasedAgent => self.set(released_agent::PROGRAM, released_agent::ensure(cache)?),
            Need::Suites => drop(super::suites::root::ensure(cache)?),
            Need::Simulators { profile } => sim::build_all(profile)?,
            Need::Prometheus => self.set("MATRIARCH_PROMETHEUS", prometheus::programs()?),
            Need::Mc => self.set("MATRIARCH_MC", images::stores::minio_programs(cache)?.join("mc")),
            Need::HealthJudge => self.set("MATRIARCH_HEALTH_JUDGE", golang::health_judge(cache)?),
            Need::Stacks => self.set("MATRIARCH_STACK_LIBRARIES", super::stacks::install(cache)?),
            Need::Debezium => {
                self.set("MATRIARCH_DEBEZIUM", super::stacks::install_debezium(cache)?);
            }
            Need::ControlPlane => {
                *rig = StartedRig::unless_running(Some(CONTROL_PLANE_RIG), &["--nodes", "0"])?;
                let home = cache.path(CONTROL_PLANE_RIG);
                self.set("MATRIARCH_API_SERVER_KUBECONFIG", home.join("kubeconfig"));
                self.set("MATRIARCH_HELM", home.join("bin/helm"));
            }
            Need::ReleaseProfile => drop(images::programs(profile, &[])?),
            Need::Kubernetes(version) => {
                packages::ensure_installed()?;
                RigParts::build(cache, version, 1)?;
                images::programs(RIG_PROFILE, &[])?;
            }
            Need::EarlierRevision(revision) => drop(images::earlier::ensure(cache, revision, "dev")?),
            Need::Rig => {
                let lock = crate::rig::kubeconfig()?.with_file_name("tests.lock");
                self.rig_lock = Some(cache::lock_aloud(&lock, "the rig, on which other tests run")?);
                *rig = StartedRig::unless_running(None, &[])?;
                self.variables.extend(end_to_end::prepare(profile)?);
            }
            Need::Image(name) => end_to_end::load_image(name)?,
        }
        Ok(())
    }

    fn set(&mut self, variable: &'static str, value: impl Into<OsString>) {
        self.variables.insert(variable, value.into());
    }

    /// On a broken rig, all later scenarios would fail without having tested anything. They are skipped instead, and
    /// so stay due in the ledger. None starts while this waits.
    pub(super) fn check_after_failure(&self) {
        let mut missing = self.missing.lock();
        if self.rig_lock.is_none() || missing.contains_key(&Need::Rig) {
            return;
        }
        let failure = "the rig has broken or is overloaded; stop other work on this machine, and run again";
        let is_healthy = || command::succeeds(&mut checkout::xtask(["rig", "status"])?);
        if let Err(error) = command::wait_until(RIG_RECOVERY, Duration::from_secs(2), failure, is_healthy) {
            missing.insert(Need::Rig, format!("{error:#}"));
        }
    }

    pub(super) fn ensure_complete(&self) -> Result<()> {
        let errors: Vec<String> = self.missing.lock().values().cloned().collect();
        ensure!(errors.is_empty(), errors.join("\n"));
        Ok(())
    }

    pub(super) fn reason_to_skip(&self, case: &TestCase) -> Option<String> {
        let need = case.needs.iter().find(|need| self.missing.lock().contains_key(need))?;
        Some(format!("{need:?} could not be provided"))
    }

    pub(super) fn servers(&self, major: u8) -> Result<&ServerRoot> {
        self.servers.iter().find(|root| root.major == major).context("these servers were not provided")
    }

    pub(super) fn source(&self, major: u8) -> Result<&PathBuf> {
        self.sources.get(&major).context("this source was not provided")
    }

    pub(super) fn variables(&self) -> &BTreeMap<&'static str, OsString> {
        &self.variables
    }
}
