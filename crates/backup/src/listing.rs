//! Lists the files of a repository.
//!
//! `repo-ls` first asks whether the path is a file. If the store says yes, it prints only that file, and succeeds.
//! Azure's accounts with a hierarchical namespace say so of every directory. Such an answer must not pass for an
//! empty directory, or an optional restore would create an empty database beside intact backups.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::error::Error;
use crate::repository::{PgBackRest, SHORT_TIMEOUT};

const COMMAND: &str = "repo-ls";
/// The entry that describes the listed path itself.
const ITSELF: &str = ".";

pub(crate) type Entries = BTreeMap<String, Entry>;

#[derive(Deserialize)]
pub(crate) struct Entry {
    #[serde(rename = "type")]
    kind: String,
    pub(crate) size: Option<u64>,
    pub(crate) time: Option<i64>,
    pub(crate) version: Option<String>,
}

impl Entry {
    fn is_file(&self) -> bool {
        self.kind == "file"
    }
}

/// Paths are below the repository's configured path, which is `None`. A missing directory is empty.
impl PgBackRest {
    /// Lists the directories directly below the repository's configured path. If that path is the parent of the
    /// clusters' directories, there is one entry per cluster.
    pub async fn list(&self) -> Result<Vec<String>, Error> {
        let mut entries = self.list_entries(None).await?;
        // A file without content may stand for a directory, which only its own listing shows.
        entries.retain(|_, entry| !entry.is_file() || entry.size == Some(0));
        Ok(entries.into_keys().collect())
    }

    pub(crate) async fn list_directory(&self, directory: &str) -> Result<Vec<String>, Error> {
        Ok(self.list_entries(Some(directory)).await?.into_keys().collect())
    }

    pub(crate) async fn list_entries(&self, directory: Option<&str>) -> Result<Entries, Error> {
        self.reduce_listing(directory, None, |entries| entries).await
    }

    /// Lists everything below `directory`, and returns what `reduce` makes of it.
    pub(crate) async fn with_tree<T: Send + 'static>(
        &self,
        directory: Option<&str>,
        reduce: fn(Entries) -> T,
    ) -> Result<T, Error> {
        self.reduce_listing(directory, Some("--recurse"), reduce).await
    }

    /// If the file exists, this sends a HEAD and no LIST.
    pub(crate) async fn find_file(&self, path: &str) -> Result<Option<Entry>, Error> {
        let answer = self.run_listing(Some(path), None).await?;
        Ok(parse(&answer)?.remove(ITSELF).filter(Entry::is_file))
    }

    /// Parses and reduces the listing on another thread, because it may have an entry for each archived segment.
    async fn reduce_listing<T: Send + 'static>(
        &self,
        directory: Option<&str>,
        option: Option<&str>,
        reduce: fn(Entries) -> T,
    ) -> Result<T, Error> {
        let answer = self.run_listing(directory, option).await?;
        let path = directory.map_or_else(|| self.path.clone(), |directory| self.below(directory).path);
        let work = move || {
            let mut entries = parse(&answer)?;
            if entries.remove(ITSELF).is_some_and(|itself| itself.is_file()) {
                return Err(Error::NoDirectory { path });
            }
            Ok(reduce(entries))
        };
        tokio::task::spawn_blocking(work).await.map_err(|error| Error::Run(error.into()))?
    }

    async fn run_listing(&self, path: Option<&str>, option: Option<&str>) -> Result<Vec<u8>, Error> {
        let arguments: Vec<_> =
            ["--output=json"].into_iter().chain(option).chain(path).map(Into::into).collect();
        self.run_command(COMMAND, &arguments, SHORT_TIMEOUT).await
    }
}

fn parse(answer: &[u8]) -> Result<Entries, Error> {
    serde_json::from_slice(answer).map_err(|source| Error::Answer { command: COMMAND, source })
}
