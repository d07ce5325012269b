//! What went wrong, why, and what to do about it.

use std::path::PathBuf;
use std::time::Duration;

use crate::error_text::UNDECRYPTABLE;

/// Why something was not archived, backed up or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A value cannot stand in pgBackRest's configuration.
    #[error("{field} is empty, or contains a line break or a space at an end; correct it")]
    Value {
        /// What it is for, as users call it.
        field: &'static str,
    },
    /// The credentials do not have the form that their store needs.
    #[error("credentialsSecret does not hold {expected}; correct it")]
    Credentials {
        /// That form.
        expected: &'static str,
    },
    /// A file or directory could not be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// Which.
        path: PathBuf,
        /// What the kernel said.
        #[source]
        source: std::io::Error,
    },
    /// pgBackRest could not be started or read.
    #[error("cannot run pgBackRest")]
    Run(#[source] std::io::Error),
    /// It was ended at its bound.
    #[error("pgbackrest {command} took longer than {bound:?}{}", after(said))]
    Late {
        /// What it was to do.
        command: &'static str,
        /// How long it was given.
        bound: Duration,
        /// The end of what it said.
        said: String,
    },
    /// The archive has another file of this name. It stays as it is.
    #[error("the archive has another file {file}, so somebody else has written to it; choose another prefix")]
    Differs {
        /// The name.
        file: String,
    },
    /// The backup is not in the target timeline's history, for example after a forced promotion.
    #[error(
        "the backup {backup} is not in the history of timeline {timeline}; choose another backup or timeline"
    )]
    OtherHistory {
        /// Its name.
        backup: String,
        /// The timeline that the restore was to follow.
        timeline: u32,
    },
    /// It failed.
    #[error("pgbackrest {command} failed{}{}", after(said), advice(*code, said))]
    Failed {
        /// What it was to do.
        command: &'static str,
        /// Its exit code, which names the kind of error; none if a signal ended it.
        code: Option<i32>,
        /// The end of what it said.
        said: String,
    },
    /// Its answer is not what this version is known to say.
    #[error("cannot read what pgbackrest {command} says")]
    Answer {
        /// What it was asked for.
        command: &'static str,
        /// What is wrong.
        #[source]
        source: serde_json::Error,
    },
}

fn after(said: &str) -> String {
    if said.is_empty() { String::new() } else { format!(": {said}") }
}

/// What to do about an error of pgBackRest, by the codes in its `src/build/error/error.yaml`.
fn advice(code: Option<i32>, said: &str) -> &'static str {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| said.contains(phrase));
    if says(&["RequestTimeTooSkewed"]) {
        "; the clocks of this node and of the store differ, so correct the one that is wrong"
    } else if says(&["AuthorizationHeaderMalformed", "failed with 301", "IllegalLocationConstraint"])
        // The answer to a HEAD request has no body that would name the reason.
        || said.ends_with("400 (Bad Request)")
    {
        "; set region and endpoint to those of the bucket"
    } else if says(&["failed with 507", "QuotaExceeded", "StorageFull"]) {
        "; the store is full, so make room there or shorten the retention"
    } else if says(&["No space left on device"]) {
        "; the volume is full, so raise its size"
    } else if says(&["failed with 401", "failed with 403", "authentication token", "azure-key"]) {
        "; check the keys in credentialsSecret, and whether they may read and write the bucket"
    } else if says(&["failed with 404"]) {
        "; create the bucket or container, or correct its name"
    } else if says(&["-repository."])
        && says(&["unable to connect", "unable to get address", "timeout connecting"])
    {
        "; the pod of the volume does not answer, and kubectl describe pod says why"
    } else if says(&["certificate"]) {
        "; put the certificate of the store's authority into caSecret, and check the name in endpoint"
    } else if matches!(code, Some(49 | 72))
        || says(&["unable to connect", "unable to get address", "timeout connecting"])
    {
        "; check endpoint, and whether pods of the cluster reach it"
    } else if says(&["zst error", "does not match expected checksum"]) {
        "; a file in the repository is damaged, so name an earlier backup in bootstrap.restore.backup, or use another repository"
    } else if code == Some(95) || says(&[UNDECRYPTABLE]) {
        "; the repository was encrypted with another key than the one in encryptionSecret, so put that key there"
    } else if matches!(code, Some(44 | 51)) || says(&["do not match the database"]) {
        "; this directory holds the backups of another database, so choose another prefix"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_says_what_to_do() {
        let failed = |code, said: &str| {
            Error::Failed { command: "backup", code: Some(code), said: said.to_owned() }.to_string()
        };
        let refused = failed(39, "HTTP request failed with 403 (Forbidden)");
        assert!(refused.starts_with("pgbackrest backup failed: HTTP request"), "{refused}");
        assert!(refused.ends_with("read and write the bucket"), "{refused}");
        assert!(failed(49, "unable to connect to 's3:443'").contains("check endpoint"));
        assert!(failed(95, "unable to decrypt").contains("encryptionSecret"));
        assert_eq!(failed(25, ""), "pgbackrest backup failed");
    }
}
