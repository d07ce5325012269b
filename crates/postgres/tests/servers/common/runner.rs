//! Runs each test once per major version of PostgreSQL, as an unprivileged user.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::Binaries;

use super::{PgLab, TIMEOUT};

/// The environment variable that lists the PostgreSQL `bin` directories to test, separated as in `PATH`.
/// `cargo xtask` sets the variable when it runs the tests inside an unpacked PostgreSQL image.
const SERVERS_VARIABLE: &str = "MATRIARCH_POSTGRES";

/// Runs the test with each major version in [`SERVERS_VARIABLE`], or with each installed version if the
/// variable is unset. PostgreSQL refuses to run as root, so under root the test reruns as another user.
pub(crate) fn run_on_each_major<F>(module: &str, name: &str, test: F)
where
    F: AsyncFn(Arc<PgLab>),
{
    let name = &format!("{}::{name}", module.split_once("::").map_or(module, |(_, m)| m));
    if rustix::process::getuid().is_root() {
        rerun_unprivileged(name);
        return;
    }
    let servers = servers();
    assert!(!servers.is_empty(), "no supported PostgreSQL is installed; run `cargo xtask test postgres`");
    for binaries in servers {
        println!("{name} on PostgreSQL {}", binaries.major());
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let lab = Arc::new(PgLab::new(binaries));
        runtime.block_on(test(lab));
    }
}

/// Defines a test that runs once for each major version.
macro_rules! each_major {
    ($name:ident, $test:expr) => {
        #[test]
        #[ignore = "needs PostgreSQL: cargo xtask test postgres"]
        fn $name() {
            $crate::common::runner::run_on_each_major(module_path!(), stringify!($name), $test);
        }
    };
}
pub(crate) use each_major;

fn servers() -> Vec<Binaries> {
    let Some(directories) = std::env::var_os(SERVERS_VARIABLE) else { return Binaries::installed() };
    let at = |directory: PathBuf| {
        Binaries::at(&directory)
            .unwrap_or_else(|| panic!("{SERVERS_VARIABLE}: no servers in {}", directory.display()))
    };
    std::env::split_paths(&directories).map(at).collect()
}

fn rerun_unprivileged(name: &str) {
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap();
    let field = |user: &str, index: usize| {
        let line = passwd.lines().find(|l| l.starts_with(&format!("{user}:")))?;
        line.split(':').nth(index)?.parse::<u32>().ok()
    };
    let ids = |user| Some((field(user, 2)?, field(user, 3)?));
    let (uid, gid) = ids("postgres").or_else(|| ids("nobody")).unwrap();
    // Copy the test program, because the unprivileged user may have no access to the build directory.
    let directory = tempfile::tempdir().unwrap();
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(directory.path(), open).unwrap();
    let program = directory.path().join("test");
    std::fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    let mut command = std::process::Command::new(&program);
    command.args(["--include-ignored", "--exact", name, "--nocapture"]).current_dir("/").uid(uid).gid(gid);
    // Retry on ETXTBSY: if another test forked during the copy, its child keeps the file open until it execs.
    let start = Instant::now();
    let status = loop {
        match command.status() {
            Err(error)
                if error.kind() == std::io::ErrorKind::ExecutableFileBusy && start.elapsed() < TIMEOUT =>
            {
                std::thread::sleep(Duration::from_millis(5));
            }
            other => break other.unwrap(),
        }
    };
    assert!(status.success(), "{name} failed as uid {uid}");
}
