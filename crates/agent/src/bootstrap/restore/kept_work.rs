//! Keeps what an interrupted restore has done.
//!
//! Its files are always reused, so that only changed ones are downloaded again. If it was interrupted during its
//! verification, the replay is not repeated either, unless the image has other libraries now.

use api::{MemberSettings, RestoreProof, Restored};
use backup::RestoredFrom;
use postgres::Layout;
use postgres::files::durable_file::DurableFile;
use postgres::files::off_thread;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::choice_of_data;
use crate::acts::collations::platform;

/// The result of a replay whose data directory awaits its verification.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Replayed {
    /// The [`choice_here`] that was restored.
    pub(super) choice: Value,
    pub(super) restored: Restored,
    pub(super) from: RestoredFrom,
    /// What the verification would prove.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unverified: Option<Box<RestoreProof>>,
}

/// The [`choice_of_data`] with this image's libraries. An interrupted rebuild leaves indexes in their order, while the
/// catalog still has the original's versions. So the original's image would take those indexes for its own.
pub(super) fn choice_here(wanted: &MemberSettings) -> Value {
    json!({"data": choice_of_data(wanted), "platform": platform::name()})
}

pub(super) fn note_file(layout: &Layout) -> DurableFile<Replayed> {
    DurableFile::new(layout.state_directory().join("replayed.json"))
}

/// Decides what becomes of the data directory that an earlier attempt has left. Returns whether it stays in place.
pub(in crate::bootstrap) async fn resumes(layout: &Layout, wanted: &MemberSettings) -> anyhow::Result<bool> {
    // A note that cannot be read costs only time.
    let note = note_file(layout).read().await.ok().flatten();
    let has_data = layout.finds_data().await;
    if has_data && note.is_some_and(|note| note.choice == choice_here(wanted)) {
        return Ok(true);
    }
    note_file(layout).delete().await?;
    if has_data && wanted.origin().restore().is_some() {
        reuse_files(layout).await?;
    }
    Ok(false)
}

/// Turns the data directory, if there is one, into the beginning of the next copy.
pub(super) async fn reuse_files(layout: &Layout) -> anyhow::Result<()> {
    if off_thread::exists(layout.data()).await {
        off_thread::remove_tree(layout.unfinished_data()).await?;
        off_thread::rename(layout.data(), layout.unfinished_data()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::settings;
    use crate::samples::{assert_kept, on_volumes, text};

    #[test]
    fn released_notes_of_a_replay_are_read() {
        for sample in on_volumes(|volume| note_file(&Layout::new(volume)).path().to_owned()) {
            assert_kept::<Replayed>(&sample, &text(&sample));
        }
    }

    async fn resumes_after(choice: Value) -> bool {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        tokio::fs::create_dir_all(layout.state_directory()).await.unwrap();
        tokio::fs::create_dir_all(layout.data().join("global")).await.unwrap();
        for file in ["PG_VERSION", "global/pg_control"] {
            tokio::fs::write(layout.data().join(file), "17").await.unwrap();
        }
        let note = json!({"choice": choice, "restored": {"lsn": "0/1"}, "from": {"clusterUid": "u"}});
        note_file(&layout).write(serde_json::from_value(note).unwrap()).await.unwrap();
        resumes(&layout, &settings("")).await.unwrap()
    }

    #[tokio::test]
    async fn only_the_libraries_that_may_have_rebuilt_indexes_go_on_with_the_verification() {
        assert!(!resumes_after(choice_of_data(&settings(""))).await, "the libraries are not known");
        let mut choice = choice_here(&settings(""));
        assert!(resumes_after(choice.clone()).await);
        choice["platform"] = json!("other-libraries-1");
        assert!(!resumes_after(choice).await);
    }
}
