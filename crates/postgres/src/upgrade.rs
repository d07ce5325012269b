//! Converts a member's data to a newer major version, with hard links instead of copies.
//!
//! | step | on the leader | on a standby |
//! |---|---|---|
//! | while clients work | [`Converter::trial`], [`replication_obstacles`] | |
//! | after the leader's clean stop | [`Converter::convert`], [`Conversion::pack`] | [`prove`], [`link`] |
//! | if the attempt fails | [`revert`], [`discard`] | [`discard`] |
//! | if it is committed | [`switch_directories`], [`finish`] | [`switch_directories`] |
//!
//! Both directories share the files of users' relations, so the first server that writes to them makes the other
//! directory worthless. Tested by `tests/servers/major_upgrade.rs`.

mod archive;
mod conversion;
mod directories;
mod excerpts;
mod finishing;
mod new_directory;
mod obstacles;
mod pools;
mod programs;
mod relations;
mod standby;
mod suspect_indexes;
mod trial;
mod unicode;
mod untrusted_code;

use std::io;
use std::path::PathBuf;

use ha::Position;

use crate::catalog::collations::SurveyError;
use crate::command::controldata::ControlDataError;
use crate::command::stall::Stalled;
use crate::files::durable::DurableError;
use crate::files::durable_file::DurableFileError;
use crate::server::checkpoint::CheckpointError;
use crate::server::session::{ConnectError, SqlError};
use crate::settings::{ServerSettings, ServerSettingsError};
use crate::{Binaries, Layout};

pub use archive::ArchiveDigest;
pub use conversion::{Conversion, Converted, inspect_private_server};
pub use directories::{
    UpgradeMarker, discard, has_leftovers, is_disabled, load_marker, remove_former, remove_marker, revert,
    switch_directories,
};
pub use finishing::{Finished, finish};
pub use obstacles::{DataObstacle, VolumeFitness, replication_obstacles};
pub use pools::PoolParameters;
pub use programs::{Invocation, NewPrograms};
pub use standby::{Proof, link, prepare_download, prove};
pub use suspect_indexes::indexes_to_rebuild;
pub use trial::{PreparedDirectory, Trial};
pub use untrusted_code::{CodeTrust, UntrustedCode};

/// What the leader needs to try or to convert its data.
pub struct Converter<'a, P> {
    pub layout: &'a Layout,
    pub old: &'a Binaries,
    pub new: &'a P,
    /// The old server's, but with the user's part that the new version will start with.
    pub settings: &'a ServerSettings,
    /// The trial applies this. In a conversion, whoever starts the old server calls [`inspect_private_server`].
    pub trust: CodeTrust,
}

#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error("cannot run the programs of the new version")]
    Programs(#[source] io::Error),
    #[error("{program} failed: {excerpt}")]
    Failed { program: String, excerpt: String },
    #[error("{0} is stuck")]
    Stalled(String, #[source] Stalled),
    #[error("the volume still has the converted directory of another attempt")]
    AlreadyConverted,
    #[error("the converted directory is the only one left on the volume, so it is kept")]
    OnlyCopy,
    #[error("the converted directory is missing")]
    NotConverted,
    #[error("the new data directory is not the one that the check has prepared")]
    NotPrepared,
    #[error("the data directory is not that of a primary which has stopped cleanly at {0}")]
    NotStopped(Position),
    #[error("this standby's last checkpoint is at {found}, but the leader has stopped at {stop}")]
    Unproved { stop: Position, found: Position },
    #[error("the leader's catalog archive {0}")]
    Archive(&'static str),
    #[error("this standby lacks the file {}, which the leader has", .0.display())]
    MissingRelation(PathBuf),
    #[error(transparent)]
    UntrustedCode(UntrustedCode),
    #[error("the schemas of the database {0:?} were altered during each of several dumps")]
    SchemasAltered(String),
    #[error("pg_upgrade warns of a new version of Unicode, but its list of relations has an unknown format")]
    UnicodeList,
    #[error("cannot compare the collations")]
    Collations(#[from] SurveyError),
    #[error(transparent)]
    File(#[from] DurableError),
    #[error(transparent)]
    Note(#[from] DurableFileError),
    #[error(transparent)]
    Settings(#[from] ServerSettingsError),
    #[error(transparent)]
    Control(#[from] ControlDataError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Sql(#[from] SqlError),
}
