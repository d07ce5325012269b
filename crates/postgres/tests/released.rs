//! Tests that this release can find and fully read the files that earlier releases wrote to a volume.

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

use ha::Promise;
use postgres::{
    Layout,
    command::rewind,
    files::durable_file::DurableFile,
    upgrade::UpgradeMarker,
    wal::diverged_wal::{self, KeptContents},
};
use samples::{assert_kept, on_volumes, samples, text};

#[test]
fn promises_are_read_and_rewritten() {
    for volume in samples("volumes") {
        let file = DurableFile::<Promise>::new(Layout::new(&volume).promise());
        let promise = file.load().unwrap().unwrap_or_else(|| panic!("{}: no promise", volume.display()));
        let directory = tempfile::tempdir().unwrap();
        let today = DurableFile::new(directory.path().join("promise.json"));
        today.store(&promise).unwrap();
        assert_eq!(today.load().unwrap(), Some(promise));
    }
}

#[test]
fn the_marker_of_an_unfinished_rewind_is_recognized() {
    let mut found = 0;
    for volume in samples("volumes") {
        let layout = Layout::new(&volume);
        let rewinding = volume.ends_with("rewinding");
        assert_eq!(rewind::is_dirty(&layout), rewinding, "{}", volume.display());
        if rewinding {
            assert_kept::<rewind::Marker>(&volume, &text(&layout.rewind_marker()));
            found += 1;
        }
    }
    assert!(found > 0);
}

#[test]
fn the_marker_of_a_converted_directory_is_read() {
    for sample in on_volumes(|volume| Layout::new(volume).upgrade_marker()) {
        assert_kept::<UpgradeMarker>(&sample, &text(&sample));
    }
}

#[tokio::test]
async fn manifests_of_diverged_wal_are_read() {
    let mut found = 0;
    for volume in samples("volumes") {
        for kept in diverged_wal::list_kept(&Layout::new(&volume)).await.unwrap() {
            assert!(matches!(kept.contents, KeptContents::Log(_)), "{kept:?}");
            assert_kept::<diverged_wal::Manifest>(&kept.path, &text(&kept.path.join(diverged_wal::MANIFEST)));
            found += 1;
        }
    }
    assert!(found > 0);
}
