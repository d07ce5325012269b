//! Converts the stopped leader's data with `pg_upgrade --link`, and packs the result for its standbys.

pub(super) mod all_roles;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::time::Duration;

use ha::{Lsn, Position};

use super::archive::{self, ArchiveOrigin};
use super::directories::{control_file, exclusively, flush_volume, refuse_if_converted, store_marker};
use super::programs::private_socket;
use super::relations::FileStamps;
use super::suspect_indexes::FormerVersion;
use super::unicode::UnicodeRelations;
use super::{
    ArchiveDigest, CodeTrust, Converter, Invocation, NewPrograms, PreparedDirectory, UpgradeError,
    UpgradeMarker,
};
use crate::command::controldata::{ClusterState, ControlData};
use crate::files::durable::DurableError;
use crate::{Layout, settings};
use all_roles::save_settings;

/// A converted directory that is not durable yet. Files that the caller adds to it now reach all members.
#[derive(Debug)]
pub struct Conversion {
    origin: ArchiveOrigin,
    at_stop: FileStamps,
    control: ControlData,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Converted {
    pub marker: UpgradeMarker,
    /// The start of the last record of the new log, which is on timeline 1.
    pub checkpoint: Lsn,
    pub end: Lsn,
    pub archive: ArchiveDigest,
}

impl<P: NewPrograms> Converter<'_, P> {
    /// `stop` is the start of the old server's shutdown checkpoint. Whatever the result, that server needs
    /// [`super::revert`] before it can start again.
    pub async fn convert(
        &self,
        prepared: &PreparedDirectory,
        stop: Position,
    ) -> Result<Conversion, UpgradeError> {
        let old = self.read_old_control().await?;
        let checkpoint = Position { timeline: old.timeline, lsn: old.checkpoint };
        if old.state != ClusterState::ShutDown || checkpoint != stop || self.layout.standby_signal().exists()
        {
            return Err(UpgradeError::NotStopped(stop));
        }
        let at_stop = exclusively(self.layout, stamp_old_files).await?;
        self.configure_directory().await?;
        let pg_upgrade = self.pg_upgrade(&private_socket(self.layout)).option("--jobs", prepared.jobs);
        let programs = async {
            self.run_program(Invocation { may_start_old_server: true, ..pg_upgrade }).await?;
            self.add_settings_to_converted().await
        };
        if let Err(error) = Box::pin(programs).await {
            self.end_programs().await?;
            return Err(error);
        }
        let control = self.read_new_control().await?;
        if control.system_identifier != prepared.system_identifier || control.state != ClusterState::ShutDown
        {
            return Err(UpgradeError::NotPrepared);
        }
        let unicode = exclusively(self.layout, UnicodeRelations::take_from_reports).await?;
        let former =
            FormerVersion { major: self.old.major().0, collations: prepared.collations.clone(), unicode };
        exclusively(self.layout, move |layout| {
            settings::copy_initdb_choices(&layout.data(), &layout.upgrade_data())?;
            Ok(FormerVersion::file(&layout.upgrade_data()).store(&former)?)
        })
        .await?;
        let marker = UpgradeMarker {
            major: self.new.major().0,
            system_identifier: control.system_identifier,
            former_identifier: old.system_identifier,
        };
        Ok(Conversion { origin: ArchiveOrigin { marker, stop }, at_stop, control })
    }
}

/// Repeats parts of the trial on the old server that `pg_upgrade` has started, in which no client can change
/// anything any more.
pub async fn inspect_private_server(layout: &Layout, trust: &CodeTrust) -> Result<(), UpgradeError> {
    let server = private_socket(layout);
    trust.check_all_databases(&server).await?;
    save_settings(&server).await
}

impl Conversion {
    /// Flushes the directory, writes [`Layout::upgrade_archive`], and stores the marker.
    pub async fn pack(self, layout: &Layout) -> Result<Converted, UpgradeError> {
        let converted = exclusively(layout, move |layout| {
            flush_volume(layout)?;
            Ok(Converted {
                marker: self.origin.marker,
                checkpoint: self.control.checkpoint,
                end: end_of_checkpoint(layout, &self.control)?,
                archive: archive::pack(layout, self.origin, &self.at_stop)?,
            })
        })
        .await?;
        store_marker(layout, converted.marker).await?;
        Ok(converted)
    }
}

fn stamp_old_files(layout: &Layout) -> Result<FileStamps, UpgradeError> {
    refuse_if_converted(layout)?;
    // A file system that counts whole seconds would hide a write in the second of the stop.
    if fs::metadata(control_file(layout)).is_ok_and(|file| file.mtime_nsec() == 0) {
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(FileStamps::read(&layout.data())?)
}

/// A record begins with its length, which is never split between pages.
fn end_of_checkpoint(layout: &Layout, control: &ControlData) -> Result<Lsn, DurableError> {
    let (segment, start) = (control.segment, control.checkpoint);
    let path = layout.upgrade_data().join("pg_wal").join(segment.file_name(control.timeline, start));
    let mut length = [0; 4];
    File::open(&path)
        .and_then(|file| file.read_exact_at(&mut length, start.0 % segment.bytes()))
        .map_err(DurableError::at("read", &path))?;
    Ok(segment.record_end(start, u32::from_ne_bytes(length).into()))
}
