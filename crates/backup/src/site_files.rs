//! The small files through which two sites talk. Each site has a folder in their group's directory.
//!
//! A folder is an unencrypted repository, as for a directory's name. So a site with a wrong key still sees
//! that the group is not empty. The files are signed with the key instead.
//!
//! Nothing here lists recursively: pgBackRest would send a LIST for each directory, six for each folder.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::configuration::STANZA;
use crate::listing::Entry;
use crate::repository::SHORT_TIMEOUT;
use crate::{Error, PgBackRest, is_plain_name};

const GROUPS: &str = "_sites";
const SUFFIX: &str = ".json";
const MAX_BYTES: u64 = 64 << 10;
/// The exit code of `archive-push` if it cannot load `archive.info`.
const EXIT_REPOSITORY_INVALID: i32 = 103;

/// One version of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteFile {
    pub folder: String,
    pub name: String,
    pub size: u64,
    /// When the file was written, in seconds of Unix time by the store's clock.
    pub written: Option<i64>,
}

impl SiteFile {
    /// Returns `None` for a directory.
    fn of_entry(folder: &str, name: &str, entry: &Entry) -> Option<Self> {
        Some(Self {
            folder: folder.to_owned(),
            name: name.to_owned(),
            size: entry.size?,
            written: entry.time,
        })
    }
}

/// What the check of a file's signature has found.
#[derive(Debug, PartialEq, Eq)]
pub enum SiteFileContent {
    Genuine(String),
    /// The file was signed with another key, or changed afterwards.
    WrongSignature,
    /// No agent writes such a file, with any key.
    Damaged,
}

#[derive(Serialize, Deserialize)]
struct Signed {
    content: String,
    hmac: String,
}

fn signed_text(group: &str, folder: &str, name: &str, content: &str) -> String {
    format!("{group}/{folder}/{name}\n{content}")
}

/// The directory in which `archive-push` puts the files of the folder `<clusterUid>-<major>`.
fn files_directory(folder: &str) -> String {
    let major = folder.rsplit('-').next().unwrap_or(folder);
    format!("archive/{STANZA}/{major}-1")
}

fn file_path(folder: &str, name: &str) -> String {
    format!("{}/{name}{SUFFIX}", files_directory(folder))
}

/// For these functions, the repository's path must be the parent of the clusters' directories.
impl PgBackRest {
    pub async fn list_groups(&self) -> Result<Vec<String>, Error> {
        let mut names = self.below(GROUPS).list().await?;
        names.retain(|name| name.split('.').all(is_plain_name));
        Ok(names)
    }

    /// Returns the names of the group's folders, for one LIST.
    pub async fn list_site_folders(&self, group: &str) -> Result<Vec<String>, Error> {
        let mut names = self.group(group).list().await?;
        names.retain(|name| is_plain_name(name));
        Ok(names)
    }

    /// Returns a folder's files in the order of their names, for one LIST.
    pub async fn list_site_files(&self, group: &str, folder: &str) -> Result<Vec<SiteFile>, Error> {
        let entries = self.group(group).below(folder).list_entries(Some(&files_directory(folder))).await?;
        let files = entries.iter().filter_map(|(file, entry)| {
            let name = file.strip_suffix(SUFFIX).filter(|name| is_plain_name(name))?;
            SiteFile::of_entry(folder, name, entry)
        });
        Ok(files.collect())
    }

    /// Returns the present version of one file. If the file exists, this sends a HEAD and no LIST.
    pub async fn find_site_file(
        &self,
        group: &str,
        folder: &str,
        name: &str,
    ) -> Result<Option<SiteFile>, Error> {
        let entry = self.group(group).below(folder).find_file(&file_path(folder, name)).await?;
        Ok(entry.and_then(|entry| SiteFile::of_entry(folder, name, &entry)))
    }

    pub async fn read_site_file(&self, group: &str, file: &SiteFile) -> Result<SiteFileContent, Error> {
        if file.size > MAX_BYTES {
            return Ok(SiteFileContent::Damaged);
        }
        let path = file_path(&file.folder, &file.name);
        let repository = self.group(group).below(&file.folder);
        let bytes = repository.run_command("repo-get", &[path.into()], SHORT_TIMEOUT).await?;
        let Ok(signed) = serde_json::from_slice::<Signed>(&bytes) else {
            return Ok(SiteFileContent::Damaged);
        };
        let text = signed_text(group, &file.folder, &file.name, &signed.content);
        let is_genuine = BASE64_STANDARD
            .decode(&signed.hmac)
            .is_ok_and(|tag| hmac::verify(&self.signing_key, text.as_bytes(), &tag).is_ok());
        Ok(if is_genuine {
            SiteFileContent::Genuine(signed.content)
        } else {
            SiteFileContent::WrongSignature
        })
    }

    /// The server's data directory must exist. The first write binds the folder to its database and version.
    pub async fn write_site_file(
        &self,
        group: &str,
        folder: &str,
        name: &str,
        content: String,
    ) -> Result<(), Error> {
        let hmac = BASE64_STANDARD
            .encode(hmac::sign(&self.signing_key, signed_text(group, folder, name, &content).as_bytes()));
        let file = self.write_local(
            &format!("{name}{SUFFIX}"),
            &serde_json::json!(Signed { content, hmac }).to_string(),
        )?;
        let repository = self.group(group).below(folder);
        match repository.push(&file).await {
            Err(Error::Failed { code: Some(EXIT_REPOSITORY_INVALID), .. }) => {
                repository.create_stanza().await?;
                repository.push(&file).await
            }
            // A second push would only double the load on a store that throttles.
            outcome => outcome,
        }
    }

    fn group(&self, group: &str) -> Self {
        self.below(GROUPS).below(group).unencrypted()
    }
}
