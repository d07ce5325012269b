//! Builds the environment variables of PostgreSQL and of its programs.
//!
//! A server inherits the container's variables, so that `COPY … FROM PROGRAM`, libraries and extensions see
//! what the image and the pod template set. Three kinds of variables are removed:
//! - the agent's own variables
//! - libpq variables, which could redirect the replication connection
//! - variables that would translate or color the messages that the agent parses
//!
//! Tested by `tests/servers/stock.rs`.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use crate::files::extension_images::{self, ExtensionImages};

const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The environment for a server, or for a program that has to behave as the server would. `container` holds
/// the container's variables.
pub fn server_environment(
    container: impl IntoIterator<Item = (OsString, OsString)>,
    program: &Path,
) -> Vec<(OsString, OsString)> {
    let mut path = OsString::from(SYSTEM_PATH);
    let (mut environment, mut images) = (Vec::new(), ExtensionImages::default());
    for (name, value) in container {
        if name == "PATH" {
            path = value;
        } else if name == extension_images::VARIABLE {
            images = ExtensionImages::parse(&value.to_string_lossy());
        } else if !is_left_out(&name) {
            environment.push((name, value));
        }
    }
    if let Some(more) = program.parent().and_then(|directory| images.library_path(directory)) {
        match environment.iter_mut().find(|(name, value)| name == "LD_LIBRARY_PATH" && !value.is_empty()) {
            Some((_, value)) => value.push(format!(":{more}")),
            None => environment.push(("LD_LIBRARY_PATH".into(), more.into())),
        }
    }
    environment.push(("PATH".into(), with_directory(path, program.parent())));
    // Keeps messages in English until the server has read `lc_messages` from its settings.
    environment.push(("LC_MESSAGES".into(), "C".into()));
    environment
}

/// The environment for a program whose output the agent parses. It selects English messages and UTC. `HOME`
/// points to a missing directory, so that libpq finds no keys or passwords there.
pub(crate) fn tool_environment(
    container: impl IntoIterator<Item = (OsString, OsString)>,
    program: &Path,
) -> Vec<(OsString, OsString)> {
    let fixed = [("LC_ALL", "C"), ("TZ", "UTC"), ("PG_COLOR", "never"), ("HOME", "/nonexistent")];
    let mut environment = server_environment(container, program);
    environment.retain(|(name, _)| fixed.iter().all(|(fixed, _)| name != fixed));
    environment.extend(fixed.map(|(name, value)| (name.into(), value.into())));
    environment
}

fn is_left_out(name: &OsStr) -> bool {
    let Some(name) = name.to_str() else { return false };
    name.starts_with("MATRIARCH_")
        // These would translate or color messages that the agent parses.
        || ["LC_ALL", "LC_MESSAGES", "PG_COLOR"].contains(&name)
        || redirects_libpq(name)
}

/// Whether the name looks like a variable of libpq or the server (`PGOPTIONS`, `PGSSLMODE`, `PGDATA`). Such
/// variables could affect the replication connection to the leader. `PGPASSFILE` and `PGSERVICEFILE` are
/// exceptions. They name files that affect only the connections listed in them, such as `postgres_fdw`
/// connections.
fn redirects_libpq(name: &str) -> bool {
    let Some(rest) = name.strip_prefix("PG") else { return false };
    let is_one_word = !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_uppercase());
    (is_one_word || rest == "CONNECT_TIMEOUT") && !["PASSFILE", "SERVICEFILE"].contains(&rest)
}

fn with_directory(path: OsString, directory: Option<&Path>) -> OsString {
    let Some(directory) = directory else { return path };
    if std::env::split_paths(&path).any(|there| there == directory) {
        return path;
    }
    let mut longer = path;
    longer.push(":");
    longer.push(directory);
    longer
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROGRAM: &str = "/usr/lib/postgresql/17/bin/postgres";

    fn container(variables: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        variables.iter().map(|(name, value)| (name.into(), value.into())).collect()
    }

    fn value<'a>(environment: &'a [(OsString, OsString)], name: &str) -> Option<&'a str> {
        environment.iter().find(|(there, _)| there == name).and_then(|(_, value)| value.to_str())
    }

    #[test]
    fn a_server_has_what_the_pods_template_sets() {
        let users = [
            ("TZ", "Europe/Vienna"),
            ("HTTPS_PROXY", "http://proxy:3128"),
            ("LD_PRELOAD", "libjemalloc.so.2"),
            ("LANG", "en_US.UTF-8"),
            ("PG_OOM_ADJUST_VALUE", "0"),
            ("PGPASSFILE", "/etc/fdw/pgpass"),
            ("PGBACKREST_STANZA", "main"),
        ];
        let environment = server_environment(container(&users), Path::new(PROGRAM));
        for (name, expected) in users {
            assert_eq!(value(&environment, name), Some(expected), "{name}");
        }
    }

    #[test]
    fn variables_of_the_agent_and_of_libpq_are_removed() {
        let left_out = [
            "MATRIARCH_BOOT",
            "PGCONNECT_TIMEOUT",
            "PGDATA",
            "PGHOST",
            "PGOPTIONS",
            "PGPASSWORD",
            "PGREQUIREAUTH",
            "LC_ALL",
        ];
        let environment =
            server_environment(container(&left_out.map(|name| (name, "x"))), Path::new(PROGRAM));
        for name in left_out {
            assert_eq!(value(&environment, name), None, "{name}");
        }
        let translated = container(&[("LC_MESSAGES", "de_DE.UTF-8")]);
        assert_eq!(value(&server_environment(translated, Path::new(PROGRAM)), "LC_MESSAGES"), Some("C"));
    }

    #[test]
    fn postgresqls_own_programs_are_on_the_path_once() {
        let path = |variables: &[(&str, &str)]| {
            let environment = server_environment(container(variables), Path::new(PROGRAM));
            value(&environment, "PATH").unwrap().to_owned()
        };
        assert_eq!(path(&[]), format!("{SYSTEM_PATH}:/usr/lib/postgresql/17/bin"));
        assert_eq!(path(&[("PATH", "/bin")]), "/bin:/usr/lib/postgresql/17/bin");
        let images = "/usr/lib/postgresql/17/bin:/bin";
        assert_eq!(path(&[("PATH", images)]), images);
    }

    #[test]
    fn tools_print_english_whatever_the_user_sets() {
        let environment = tool_environment(
            container(&[("TZ", "Asia/Tokyo"), ("HOME", "/root"), ("LC_ALL", "ja_JP")]),
            Path::new(PROGRAM),
        );
        for (name, expected) in [("TZ", "UTC"), ("HOME", "/nonexistent"), ("LC_ALL", "C")] {
            assert_eq!(value(&environment, name), Some(expected));
            assert_eq!(environment.iter().filter(|(there, _)| there == name).count(), 1);
        }
    }
}
