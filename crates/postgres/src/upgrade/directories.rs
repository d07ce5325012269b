//! Decides which of the two data directories stays. Every function can be repeated after a crash.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::UpgradeError;
use crate::files::binaries::version_of;
use crate::files::durable;
use crate::files::durable_file::{DurableFile, DurableFileError};
use crate::files::layout::private_directory;
use crate::{Layout, Major};

/// Says that the converted directory is complete and durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeMarker {
    pub major: u16,
    pub system_identifier: u64,
    pub former_identifier: u64,
}

fn marker_file(layout: &Layout) -> DurableFile<UpgradeMarker> {
    DurableFile::new(layout.upgrade_marker())
}

pub fn load_marker(layout: &Layout) -> Result<Option<UpgradeMarker>, DurableFileError> {
    marker_file(layout).load()
}

pub(super) async fn store_marker(layout: &Layout, marker: UpgradeMarker) -> Result<(), UpgradeError> {
    exclusively(layout, move |layout| Ok(marker_file(layout).store(&marker)?)).await
}

pub async fn remove_marker(layout: &Layout) -> Result<(), UpgradeError> {
    exclusively(layout, |layout| Ok(marker_file(layout).remove().map(drop)?)).await
}

/// Runs `work` on a blocking thread, after all earlier work. A thread goes on when its caller is canceled, and
/// could otherwise remove what the next attempt has made.
pub(super) async fn exclusively<T: Send + 'static>(
    layout: &Layout,
    work: impl FnOnce(&Layout) -> Result<T, UpgradeError> + Send + 'static,
) -> Result<T, UpgradeError> {
    static TURN: Mutex<()> = Mutex::const_new(());
    let (turn, owned) = (TURN.lock().await, layout.clone());
    durable::run_off_thread(layout.volume(), move || {
        let done = work(&owned);
        drop(turn);
        Ok(done)
    })
    .await?
}

pub(super) fn refuse_if_converted(layout: &Layout) -> Result<(), UpgradeError> {
    load_marker(layout)?.map_or(Ok(()), |_| Err(UpgradeError::AlreadyConverted))
}

/// Removes an unfinished new directory, and leaves an empty work directory.
pub(super) fn start_afresh(layout: &Layout) -> Result<(), UpgradeError> {
    refuse_if_converted(layout)?;
    durable::remove_tree(&layout.upgrade_data())?;
    durable::remove_tree(&layout.upgrade_work())?;
    Ok(private_directory(&layout.upgrade_work())?)
}

/// One call flushes thousands of small files much faster than an `fsync` of each.
pub(super) fn flush_volume(layout: &Layout) -> Result<(), UpgradeError> {
    let data = layout.upgrade_data();
    Ok(durable::sync_file_system(&data)?)
}

pub(super) fn control_file(layout: &Layout) -> PathBuf {
    layout.data().join("global/pg_control")
}

/// Whether `pg_upgrade` has renamed the control file, so that no server starts on the old directory.
pub fn is_disabled(layout: &Layout) -> bool {
    let control = control_file(layout);
    control.with_extension("old").exists() && !control.exists()
}

/// Makes the old directory usable again, and returns whether it was not. No program of the upgrade may be left.
pub async fn revert(layout: &Layout) -> Result<bool, UpgradeError> {
    let owned = layout.clone();
    let rename = move || {
        if !is_disabled(&owned) {
            return Ok(false);
        }
        let control = control_file(&owned);
        durable::rename(&control.with_extension("old"), &control).map(|()| true)
    };
    Ok(durable::run_file_work_in_order(layout.volume(), rename).await?)
}

/// Whether [`discard`] would remove anything.
pub fn has_leftovers(layout: &Layout) -> bool {
    [layout.upgrade_marker(), layout.upgrade_data(), layout.upgrade_work()].iter().any(|path| path.exists())
}

/// Removes the new directory. If it is converted, the caller must know that it can never be committed.
pub async fn discard(layout: &Layout) -> Result<(), UpgradeError> {
    exclusively(layout, |layout| {
        if layout.upgrade_data().exists() && layout.former_data().exists() && !layout.has_data() {
            return Err(UpgradeError::OnlyCopy);
        }
        marker_file(layout).remove()?;
        durable::remove_tree(&layout.upgrade_data())?;
        durable::remove_tree(&layout.upgrade_work())?;
        Ok(())
    })
    .await
}

/// Makes the converted directory the data directory, if it has this identifier. Returns whether it has.
pub async fn switch_directories(layout: &Layout, system_identifier: u64) -> Result<bool, UpgradeError> {
    exclusively(layout, move |layout| {
        let Some(marker) = load_marker(layout)?.filter(|it| it.system_identifier == system_identifier) else {
            return Ok(false);
        };
        if layout.upgrade_data().exists() {
            if layout.data().exists() {
                durable::remove_tree(&layout.former_data())?;
                durable::rename(&layout.data(), &layout.former_data())?;
            }
            durable::rename(&layout.upgrade_data(), &layout.data())?;
        }
        if version_of(&layout.data()).ok().flatten() != Some(Major(marker.major)) {
            return Err(UpgradeError::NotConverted);
        }
        // An earlier call may have been killed between its rename and its flush.
        durable::sync_directory(layout.volume())?;
        // Clients wait, so the archive is left to `remove_former`.
        if std::fs::rename(layout.upgrade_work(), layout.former_data().join("upgrade-work")).is_err() {
            durable::remove_tree(&layout.upgrade_work())?;
        }
        layout.prepare()?;
        Ok(true)
    })
    .await
}

/// Removes the directory that [`switch_directories`] has put aside, which takes long if it has much WAL.
pub async fn remove_former(layout: &Layout) -> Result<(), UpgradeError> {
    crate::files::off_thread::remove_tree(layout.former_data()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn converted() -> (tempfile::TempDir, Layout) {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        layout.prepare().unwrap();
        for (directory, version) in [(layout.data(), "17"), (layout.upgrade_data(), "18")] {
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("PG_VERSION"), version).unwrap();
        }
        fs::write(layout.upgrade_marker(), r#"{"major":18,"systemIdentifier":2,"formerIdentifier":1}"#)
            .unwrap();
        (volume, layout)
    }

    #[tokio::test]
    async fn a_switch_goes_on_after_each_rename() {
        for done in 0..=2 {
            let (_volume, layout) = converted();
            let renames = [(layout.data(), layout.former_data()), (layout.upgrade_data(), layout.data())];
            for (from, to) in &renames[..done] {
                fs::rename(from, to).unwrap();
            }
            fs::create_dir(layout.upgrade_work()).unwrap();
            if done == 1 {
                assert!(matches!(discard(&layout).await, Err(UpgradeError::OnlyCopy)));
            }
            assert!(switch_directories(&layout, 2).await.unwrap());
            assert_eq!(version_of(&layout.data()).unwrap(), Some(Major(18)));
            assert_eq!(version_of(&layout.former_data()).unwrap(), Some(Major(17)));
            assert!(!layout.upgrade_work().exists());
        }
    }

    #[tokio::test]
    async fn another_attempt_neither_uses_nor_overwrites_a_converted_directory() {
        let (_volume, layout) = converted();
        assert!(!switch_directories(&layout, 3).await.unwrap());
        assert!(matches!(start_afresh(&layout), Err(UpgradeError::AlreadyConverted)));
        discard(&layout).await.unwrap();
        assert!(!has_leftovers(&layout));
        assert_eq!(version_of(&layout.data()).unwrap(), Some(Major(17)));
    }
}
