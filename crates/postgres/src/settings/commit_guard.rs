//! Makes a server preload the commit guard (`crates/guard`), without a trace in its data directory.
//!
//! The server starts with a main configuration file beside that directory, which includes `postgresql.conf` and
//! then overrides its list of libraries. So backups, clones and other programs never look for the guard. A list on
//! the command line would differ from the file's, and PostgreSQL would ask for a restart at every reload.

use std::path::{Path, PathBuf};

use super::{SettingError, UserParameters, line};
use crate::files::layout::Layout;

const LIBRARIES: &str = "shared_preload_libraries";

pub(crate) fn main_file(layout: &Layout) -> PathBuf {
    layout.state_directory().join("server.conf")
}

/// The guard comes first, so that PostgreSQL calls it last: the hooks of other libraries can still be cancelled.
pub(super) fn render(guard: &Path, layout: &Layout, user: &UserParameters) -> Result<String, SettingError> {
    let mut libraries = vec![guard.to_string_lossy().into_owned()];
    libraries.extend(user.effective().remove(LIBRARIES));
    let mut out = String::new();
    line(&mut out, "include", &layout.data().join("postgresql.conf").to_string_lossy())?;
    line(&mut out, LIBRARIES, &libraries.join(","))?;
    Ok(out)
}
