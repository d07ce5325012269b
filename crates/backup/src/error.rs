//! The errors of this crate. Where possible, a message says what the user should do.

use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A value cannot be written to pgBackRest's configuration file.
    #[error("{field} is empty, or contains a line break or a space at an end; correct it")]
    Value {
        /// The user-facing name of the value.
        field: &'static str,
    },
    #[error("credentialsSecret does not hold {expected}; correct it")]
    Credentials { expected: &'static str },
    #[error(
        "the bucket {bucket} has a dot in its name, so it cannot be a part of the store's host name; add pathStyle: true"
    )]
    DottedBucket { bucket: String },
    #[error("cannot write {}", path.display())]
    Write {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("cannot run pgBackRest")]
    Run(#[source] std::io::Error),
    /// pgBackRest was killed after a timeout.
    #[error("pgbackrest {command} took longer than {bound:?}{}", with_colon(said))]
    Late {
        command: &'static str,
        bound: Duration,
        /// A summary of pgBackRest's error output.
        said: String,
    },
    /// The archive already has a file with this name but different content. That file is left unchanged.
    #[error("the archive has another file {file}, so somebody else has written to it; choose another prefix")]
    Differs { file: String },
    /// The repository has backups, but lacks the file that holds the key of its WAL or of its backups.
    #[error(
        "{file} and its copy are missing from this cluster's directory, and the backups there cannot be restored \
         without them. Put the file back from a version or a copy of the bucket; or begin a new directory by setting \
         another prefix; or delete the directory's contents, which destroys those backups for good, and a full backup follows"
    )]
    InfoMissing { file: String },
    #[error(
        "the store calls {path} a file, so pgBackRest cannot list that directory. On Azure, use a storage account \
         without a hierarchical namespace (Data Lake Storage Gen2); elsewhere, remove that file or choose another prefix"
    )]
    NoDirectory { path: String },
    /// The backup is not in the target timeline's history, for example after a forced promotion.
    #[error(
        "the backup {backup} is not in the history of timeline {timeline}; choose another backup, or set target.timeline to that of this backup"
    )]
    OtherHistory {
        backup: String,
        /// The timeline that the restore was to follow.
        timeline: u32,
    },
    #[error("pgbackrest {command} failed{}{advice}", with_colon(said))]
    Failed {
        command: &'static str,
        /// The exit code, which identifies the kind of error. It is `None` if, for example, a signal killed
        /// pgBackRest.
        code: Option<i32>,
        /// A summary of pgBackRest's error output.
        said: String,
        /// What the user should do. It begins with a semicolon, or is empty.
        advice: &'static str,
    },
    #[error("cannot read what pgbackrest {command} says")]
    Answer {
        command: &'static str,
        #[source]
        source: serde_json::Error,
    },
}

fn with_colon(said: &str) -> String {
    if said.is_empty() { String::new() } else { format!(": {said}") }
}
