//! Lists archived segments with their checksums and times.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::archive::{DIRECTORY_NAME, archive_directory, segment_of};
use crate::directory::is_hex;
use crate::{Error, Info, PgBackRest};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedSegment {
    /// The SHA-1 of the content in hex, which pgBackRest puts into the file's name.
    checksum: String,
    /// When the store received the file, in seconds since 1970.
    pub archived_at: Option<i64>,
}

impl ArchivedSegment {
    /// Whether `content` is what was archived. A fetch notices only damage that breaks the decompression.
    pub fn matches(&self, content: &[u8]) -> bool {
        hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, content)).eq_ignore_ascii_case(&self.checksum)
    }
}

impl PgBackRest {
    /// The directories of the archive. Each is named like the beginning of its segments.
    pub async fn segment_directories(&self, info: &Info) -> Result<BTreeSet<String>, Error> {
        let is_directory = |name: &String| is_hex(name, DIRECTORY_NAME);
        Ok(self.list_directory(&archive_directory(info)).await?.into_iter().filter(is_directory).collect())
    }

    /// Like [`Self::archived_beside`], with what the store knows of each segment.
    pub async fn segments_beside(
        &self,
        info: &Info,
        segment: &str,
    ) -> Result<BTreeMap<String, ArchivedSegment>, Error> {
        let directory = segment.get(..DIRECTORY_NAME).unwrap_or(segment);
        let files = self.list_entries(Some(&format!("{}/{directory}", archive_directory(info)))).await?;
        let segments = files.into_iter().filter_map(|(file, entry)| {
            let checksum = file.split(['-', '.']).nth(1)?.to_owned();
            Some((segment_of(&file)?, ArchivedSegment { checksum, archived_at: entry.time }))
        });
        Ok(segments.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_archived_content_matches() {
        let checksum = "a9993e364706816aba3e25717850c26c9cd0d89d".to_owned();
        let segment = ArchivedSegment { checksum, archived_at: None };
        assert!(segment.matches(b"abc"));
        assert!(!segment.matches(b"abd"));
    }
}
