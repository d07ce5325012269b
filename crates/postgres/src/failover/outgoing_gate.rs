//! Keeps a primary from connecting to other servers while its gate is closed.
//!
//! A subscription that starts confirms everything in the local WAL, although a failover may still take that
//! back (S10). No parameter stops subscriptions without a restart. So the postmaster runs with `PGSERVICE`, and
//! libpq refuses to connect while the service file lacks that service.
//!
//! Tested by `tests/agent`.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::command::program::PgProgram;
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::files::layout::private_directory;
use crate::settings::GateState;

const FILE: &str = "pg_service.conf";
const DEFAULT_SERVICE: &str = "matriarch";
/// `primary_conninfo` names this service, which is never removed.
pub(crate) const MEMBER_SERVICE: &str = "matriarch_member";
/// Where libpq of Debian, of the RPM packages and of the Alpine images looks for the file.
const USUAL_DIRECTORIES: [&str; 3] =
    ["/etc/postgresql-common", "/etc/sysconfig/pgsql", "/usr/local/etc/postgresql"];
const PG_CONFIG_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct OutgoingGate {
    pub directory: PathBuf,
}

impl OutgoingGate {
    /// Writes the file of an open gate. PostgreSQL must be stopped.
    pub async fn install(&self, binaries: &Binaries) -> Result<(), DurableError> {
        let (directory, places) = (self.directory.clone(), image_directories(binaries).await);
        durable::run_file_work_in_order(&self.directory, move || {
            let of_image =
                places.iter().find_map(|place| fs::read(place.join(FILE)).ok()).unwrap_or_default();
            let content = with_state(&render_closed(&String::from_utf8_lossy(&of_image)), GateState::Open);
            private_directory(&directory)?;
            durable::replace_if_changed(&directory.join(FILE), content.as_bytes(), 0o600).map(drop)
        })
        .await
    }

    /// Takes effect at once, for new connections. The gate must be installed.
    pub async fn set(&self, state: GateState) -> Result<(), DurableError> {
        let file = self.directory.join(FILE);
        durable::run_file_work_in_order(&self.directory, move || {
            let content = fs::read_to_string(&file).map_err(DurableError::at("read", &file))?;
            durable::replace_if_changed(&file, with_state(&content, state).as_bytes(), 0o600).map(drop)
        })
        .await
    }

    pub fn add_to_environment(&self, environment: &mut Vec<(OsString, OsString)>) {
        // Every connection now names a service, and would fail for a missing file.
        environment.retain(|(name, value)| name != "PGSERVICEFILE" || Path::new(value).is_file());
        environment.push(("PGSERVICE".into(), DEFAULT_SERVICE.into()));
        environment.push(("PGSYSCONFDIR".into(), self.directory.clone().into()));
    }
}

/// Not every image has `pg_config`.
async fn image_directories(binaries: &Binaries) -> Vec<PathBuf> {
    let program = PgProgram::new(binaries.program("pg_config")).arg("--sysconfdir");
    match program.run(PG_CONFIG_TIMEOUT, |_| {}).await {
        Ok(output) => vec![String::from_utf8_lossy(&output.stdout).trim().into()],
        Err(_) => USUAL_DIRECTORIES.map(PathBuf::from).into(),
    }
}

/// Our sections come first and are ended by another one, so that nothing in the image's file can affect them.
fn render_closed(of_image: &str) -> String {
    const UNUSED: &str = "[matriarch_unused]";
    format!("[{MEMBER_SERVICE}]\n{UNUSED}\n{}", of_image.replace(&format!("[{DEFAULT_SERVICE}]"), UNUSED))
}

fn with_state(content: &str, state: GateState) -> String {
    let section = format!("[{DEFAULT_SERVICE}]\n");
    let closed = content.strip_prefix(&section).unwrap_or(content);
    if state == GateState::Open { section + closed } else { closed.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_images_services_are_kept_but_cannot_open_the_gate() {
        let closed = render_closed("[shop]\nhost=a\n[matriarch]\nhost=b\n");
        assert!(closed.contains("[shop]\nhost=a\n[") && !closed.contains("[matriarch]"));
        let open = with_state(&closed, GateState::Open);
        assert!(open.starts_with("[matriarch]\n[matriarch_member]\n["));
        for content in [&open, &closed] {
            assert_eq!(with_state(content, GateState::Open), open);
            assert_eq!(with_state(content, GateState::Closed), closed);
        }
    }

    #[test]
    fn a_users_service_file_is_left_out_if_it_is_missing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (path, is_kept) in [(file.path().to_owned(), true), (file.path().join("missing"), false)] {
            let mut environment = vec![("PGSERVICEFILE".into(), path.into())];
            OutgoingGate { directory: "/gate".into() }.add_to_environment(&mut environment);
            assert_eq!(environment.iter().any(|(name, _)| name == "PGSERVICEFILE"), is_kept);
        }
    }
}
