//! The small files through which two sites talk. Each site has a folder in their group's directory.
//!
//! A folder is an unencrypted repository, as for a directory's name. So a site with a wrong key still sees that the
//! group is not empty. The files are signed with the key instead.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::repository::SHORT_TIMEOUT;
use crate::{Error, PgBackRest, is_plain_name};

const GROUPS: &str = "_sites";
const SUFFIX: &str = ".json";
const MAX_BYTES: u64 = 64 << 10;

/// One version of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SiteFile {
    pub folder: String,
    pub name: String,
    path: String,
    size: u64,
    written: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Signed {
    content: String,
    hmac: String,
}

fn signed_text(group: &str, folder: &str, name: &str, content: &str) -> String {
    format!("{group}/{folder}/{name}\n{content}")
}

/// For these functions, the repository's path must be the parent of the clusters' directories.
impl PgBackRest {
    pub async fn list_groups(&self) -> Result<Vec<String>, Error> {
        let mut names = self.below(GROUPS).list().await?;
        names.retain(|name| name.split('.').all(is_plain_name));
        Ok(names)
    }

    pub async fn list_site_files(&self, group: &str) -> Result<Vec<SiteFile>, Error> {
        let files = self.group(group).list_tree(None).await?.into_iter().filter_map(|(path, entry)| {
            let (folder, path) = path.split_once('/')?;
            let parts = path
                .strip_suffix(SUFFIX)
                .filter(|it| is_plain_name(folder) && it.split('/').all(is_plain_name))?;
            let name = parts.strip_prefix("archive/")?.rsplit('/').next()?.to_owned();
            Some(SiteFile {
                folder: folder.to_owned(),
                name,
                path: path.to_owned(),
                size: entry.size?,
                written: entry.time,
            })
        });
        Ok(files.collect())
    }

    /// Returns `None` unless the file is signed with this repository's key.
    pub async fn read_site_file(&self, group: &str, file: &SiteFile) -> Result<Option<String>, Error> {
        if file.size > MAX_BYTES {
            return Ok(None);
        }
        let bytes = self
            .group(group)
            .below(&file.folder)
            .run_command("repo-get", &[(&file.path).into()], SHORT_TIMEOUT)
            .await?;
        let is_genuine = |signed: &Signed| {
            let text = signed_text(group, &file.folder, &file.name, &signed.content);
            BASE64_STANDARD
                .decode(&signed.hmac)
                .is_ok_and(|tag| hmac::verify(&self.signing_key, text.as_bytes(), &tag).is_ok())
        };
        Ok(serde_json::from_slice(&bytes).ok().filter(is_genuine).map(|signed| signed.content))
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
        if repository.push(&file).await.is_err() {
            repository.create_stanza().await?;
            repository.push(&file).await?;
        }
        Ok(())
    }

    fn group(&self, group: &str) -> Self {
        self.below(GROUPS).below(group).unencrypted()
    }
}
