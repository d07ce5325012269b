//! Reads the directories of several repositories, because any of them may have failed for a while.

use std::time::Duration;

use api::Repository;

use super::chain::{self, Choice};
use super::directories::{self, Directory, Owner};
use crate::backups::{BackupContext, open};

/// A restore waits this long for what it can do without. A lost store must not prevent the recovery from another.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) struct Contents<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) directories: Vec<Directory>,
}

/// A directory, and the repository in which it was found.
#[derive(Clone, Copy)]
pub(crate) struct Found<'s, 'a> {
    pub(crate) contents: &'s Contents<'a>,
    pub(crate) directory: &'s Directory,
}

#[derive(Default)]
pub(crate) struct Survey<'a> {
    pub(crate) answered: Vec<Contents<'a>>,
    pub(crate) silent: Vec<&'a Repository>,
}

pub(super) fn subdirectory_of(repository: &Repository) -> String {
    format!("survey-{}", repository.name.replace('/', "."))
}

/// Also reads where the archive of the directory `restored` ends, whoever owns it.
pub(crate) async fn read_contents<'a>(
    context: &BackupContext,
    repository: &'a Repository,
    owner: Owner<'_>,
    restored: Option<&str>,
) -> anyhow::Result<Contents<'a>> {
    let parent = open(context, repository, None, &subdirectory_of(repository)).await?;
    let mut directories = directories::read_all(&parent, owner).await?;
    let is_unread = |it: &Directory| Some(it.uid.as_str()) == restored && !it.belongs_to(owner);
    if let Some(index) = directories.iter().position(is_unread) {
        let last_segment = parent.below(&directories[index].uid).last_listed_segment().await?;
        directories[index].last_segment = last_segment;
    }
    Ok(Contents { repository, directories })
}

/// Tries a backup volume until it answers, because its pod starts together with the members. Does the same with a
/// store that the cluster writes to, which may have its newest backups, and whose Secret may arrive late.
async fn read_once_up<'a>(
    context: &BackupContext,
    repository: &'a Repository,
    owner: Owner<'_>,
    restored: Option<&str>,
) -> anyhow::Result<Contents<'a>> {
    loop {
        let contents = Box::pin(read_contents(context, repository, owner, restored)).await;
        match contents {
            Err(error) if repository.volume.is_some() || !repository.read_only => {
                let error = format!("{error:#}");
                tracing::info!(repository = repository.name, error, "the repository is asked again");
            }
            contents => return contents,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl<'a> Survey<'a> {
    pub(crate) async fn read(
        context: &BackupContext,
        repositories: Vec<&'a Repository>,
        owner: Owner<'_>,
        restored: Option<&str>,
    ) -> Self {
        let mut reads = Vec::new();
        for repository in &repositories {
            reads.push(tokio::time::timeout(TIMEOUT, read_once_up(context, repository, owner, restored)));
        }
        let answers = futures::future::join_all(reads).await;
        let mut survey = Self::default();
        for (repository, answer) in repositories.into_iter().zip(answers) {
            match answer.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(contents) => survey.answered.push(contents),
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        repository = repository.name,
                        error,
                        "the repository's directories are not known"
                    );
                    survey.silent.push(repository);
                }
            }
        }
        survey
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Found<'_, 'a>> {
        self.answered.iter().flat_map(|contents| {
            contents.directories.iter().map(move |directory| Found { contents, directory })
        })
    }

    /// The directories with a backup that `owner` has made in the repositories to which it still writes.
    pub(crate) fn backed_up_by(&self, owner: Owner<'_>) -> Vec<Found<'_, 'a>> {
        let is_own = |it: &Found<'_, '_>| it.directory.belongs_to(owner) && !it.contents.repository.read_only;
        self.all().filter(is_own).filter(|it| it.directory.last_backup.is_some()).collect()
    }

    /// The end of the chain of `owner`, in the first repository that has most of it.
    pub(crate) fn find_newest(&self, owner: Owner<'_>) -> Option<Found<'_, 'a>> {
        let ends =
            self.answered.iter().filter_map(|contents| match chain::choose(&contents.directories, owner) {
                Choice::Restore(directory) => Some(Found { contents, directory }),
                Choice::Empty | Choice::Ask(..) => None,
            });
        ends.reduce(|best, other| if other.continues(best.directory) { other } else { best })
    }

    /// A directory in which the database went on after `uid`. See [`chain::find_later`].
    pub(crate) fn find_later(&self, owner: Owner<'_>, uid: &str) -> Option<String> {
        let later = self.answered.iter().filter_map(|it| chain::find_later(&it.directories, owner, uid));
        later.max_by_key(|it| it.backup_time()).map(|it| it.uid.clone())
    }

    /// The directory `uid` in the repository whose archive reaches furthest beyond `last_segment`.
    pub(crate) fn find_longer(&self, uid: &str, last_segment: Option<&str>) -> Option<Found<'_, 'a>> {
        let copies = self.all().filter(|it| it.directory.uid == uid);
        let longer = copies.filter(|it| it.directory.last_segment.as_deref() > last_segment);
        longer.max_by_key(|it| (it.directory.last_backup.is_some(), it.directory.last_segment.clone()))
    }
}

impl Found<'_, '_> {
    /// Whether this is a longer copy of `earlier`, or a directory that was restored from it.
    pub(crate) fn continues(&self, earlier: &Directory) -> bool {
        if self.directory.uid == earlier.uid {
            return self.directory.last_segment > earlier.last_segment;
        }
        chain::descends_from(&self.contents.directories, self.directory, &earlier.uid)
    }
}
