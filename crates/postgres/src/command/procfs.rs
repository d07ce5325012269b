//! Lists the postmaster's children in `/proc`.
//!
//! `pg_stat_activity` is not enough, because it omits processes that have just been forked. Examples are a
//! new walreceiver and a backend whose client is still authenticating.

use std::io;

use process_tree::{ProcessTree, unless_gone};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) pid: i32,
    /// The process title without `postgres: ` and the cluster name. `None` while the process still has the
    /// postmaster's command line, as it does right after the fork. Up to PostgreSQL 16, a backend keeps that
    /// command line until its client has sent the startup packet.
    pub(crate) title: Option<String>,
}

impl Child {
    /// Whether the title is that of a walreceiver. A backend's title starts with its role name, so a backend
    /// of a role named `walreceiver` matches too. The caller must therefore ignore a process that
    /// `pg_stat_activity` lists with another backend type.
    pub(crate) fn looks_like_walreceiver(&self) -> bool {
        self.title.as_deref().is_some_and(|t| t == "walreceiver" || t.starts_with("walreceiver "))
    }

    /// Whether the title is that of a backend whose login waits for a lock.
    pub(crate) fn waits_at_login(&self) -> bool {
        let title = self.title.as_deref().unwrap_or_default().trim_end();
        title.ends_with(" authentication waiting") || title.ends_with(" startup waiting")
    }

    pub(crate) fn syncs_slots(&self) -> bool {
        self.title.as_deref().is_some_and(|title| title.trim_end() == "slotsync worker")
    }

    /// Whether the title is that of the startup process or the checkpointer. Ignores a leading cluster name.
    pub(crate) fn recovers_or_checkpoints(&self) -> bool {
        matches!(self.first_word(), Some("startup" | "checkpointer"))
    }

    /// Whether the title is that of the startup process.
    pub(crate) fn recovers(&self) -> bool {
        self.first_word() == Some("startup")
    }

    /// The name of the WAL file that the startup process is replaying or waiting for.
    pub(crate) fn replayed_file(&self) -> Option<&str> {
        self.title.as_deref().filter(|_| self.recovers())?.split(' ').find(|word| word.len() == 24)
    }

    fn first_word(&self) -> Option<&str> {
        let title = self.title.as_deref()?;
        title.rsplit_once(": ").map_or(title, |(_, words)| words).split(' ').next()
    }

    /// Whether the title is that of a parallel worker for the backend whose process id is `session`.
    pub(crate) fn works_for(&self, session: i32) -> bool {
        let title = self.title.as_deref().unwrap_or_default();
        title.ends_with(&format!("parallel worker for PID {session}"))
    }
}

/// Lists the children of `parent`. Skips a process that exits meanwhile, or that this user may not inspect.
///
/// Zombies are included and have no title. Callers must not treat a zombie as gone, because the postmaster
/// has yet to reap it and may then start a replacement.
pub(crate) fn children(parent: i32, cluster_name: &str) -> io::Result<Vec<Child>> {
    let mut found = Vec::new();
    for (pid, process) in ProcessTree::scan_completely()?.processes {
        if process.parent != parent {
            continue;
        }
        let Some(command) = unless_gone(std::fs::read(format!("/proc/{pid}/cmdline")))? else { continue };
        found.push(Child { pid, title: title(&command, cluster_name) });
    }
    Ok(found)
}

/// Lists all descendants of `root`, except those that end meanwhile.
pub(crate) fn descendants(root: i32) -> io::Result<Vec<i32>> {
    Ok(ProcessTree::scan_completely()?.descendants(root).into_iter().map(|(pid, _)| pid).collect())
}

/// Whether a process might be serving a client, that is, whether it holds a socket. A client backend holds
/// one from the moment it is forked. The standard streams do not count, because every child inherits them
/// from the postmaster. Also returns true if the open files of the process cannot be inspected.
pub(crate) fn may_serve_a_client(pid: i32) -> bool {
    let still_there = |error: io::Error| error.kind() != io::ErrorKind::NotFound;
    let holds_a_socket = |file: io::Result<std::fs::DirEntry>| {
        let file = file?;
        let own = ["0", "1", "2"].iter().any(|own| file.file_name() == *own);
        Ok(!own && std::fs::read_link(file.path())?.to_string_lossy().starts_with("socket:"))
    };
    match std::fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(mut files) => files.any(|file| holds_a_socket(file).unwrap_or_else(still_there)),
        Err(error) => still_there(error),
    }
}

fn title(command: &[u8], cluster_name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(command);
    let text = text.trim_end_matches(['\0', ' ']).strip_prefix("postgres: ")?;
    let prefix = format!("{cluster_name}: ");
    let text = if cluster_name.is_empty() { text } else { text.strip_prefix(&prefix).unwrap_or(text) };
    Some(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_lose_their_prefixes() {
        let child = |text: &str| Child { pid: 1, title: title(text.as_bytes(), "pg") };
        assert!(child("postgres: pg: walreceiver streaming 0/30000D8\0\0").looks_like_walreceiver());
        assert!(
            child("postgres: pg: startup recovering 000000010000000000000003\0").recovers_or_checkpoints()
        );
        let unnamed = title(b"postgres: other: checkpointer \0", "");
        assert!(Child { pid: 1, title: unnamed }.recovers_or_checkpoints());
        assert!(!child("postgres: pg: background writer \0").recovers_or_checkpoints());
        let worker = child("postgres: pg: parallel worker for PID 112 \0");
        assert!(worker.works_for(112) && !worker.works_for(12));
        assert_eq!(child("/usr/lib/postgresql/15/bin/postgres\0-D\0/v/pgdata\0").title, None);
    }

    #[test]
    fn only_a_process_with_a_socket_may_serve_a_client() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        assert!(!may_serve_a_client(pid));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!may_serve_a_client(pid), "gone");
        let _listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        assert!(may_serve_a_client(i32::try_from(std::process::id()).unwrap()));
    }

    #[test]
    fn own_children_are_found() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let own = i32::try_from(std::process::id()).unwrap();
        let found = children(own, "").unwrap();
        assert!(found.iter().any(|c| u32::try_from(c.pid).unwrap() == child.id()), "{found:?}");
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
