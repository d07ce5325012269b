//! Lists and reads the files of the WAL archive, of which `pgbackrest info` names only the first and the last.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::configuration::STANZA;
use crate::error::Error;
use crate::info::Info;
use crate::repository::{PgBackRest, SHORT_TIMEOUT};

/// The length of a segment's name. In the archive, the checksum and the kind of compression follow it.
pub(crate) const SEGMENT_NAME: usize = 24;
/// The archive has a directory for all segments whose names have this many characters in common.
pub(crate) const DIRECTORY_NAME: usize = 16;

impl PgBackRest {
    /// The timelines whose history files are archived.
    pub async fn archived_timelines(&self, info: &Info) -> Result<BTreeSet<u32>, Error> {
        let names = self.list_directory(&archive_directory(info)).await?;
        let timeline = |name: &String| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok();
        Ok(names.iter().filter_map(timeline).collect())
    }

    /// The content of an archived history file.
    pub async fn read_archived(&self, info: &Info, history_file: &str) -> Result<String, Error> {
        let path = format!("{}/{history_file}", archive_directory(info));
        let content = self.run_command("repo-get", &[path.into()], SHORT_TIMEOUT).await?;
        Ok(String::from_utf8_lossy(&content).into_owned())
    }

    /// The archived segments in the directory that `segment` belongs in, which covers 4 GiB of one timeline.
    pub async fn archived_beside(&self, info: &Info, segment: &str) -> Result<BTreeSet<String>, Error> {
        Ok(self.segments_beside(info, segment).await?.into_keys().collect())
    }

    /// The last archived segment of each of these timelines that has one.
    pub async fn last_segments(
        &self,
        info: &Info,
        timelines: RangeInclusive<u32>,
    ) -> Result<BTreeMap<u32, String>, Error> {
        let directories = self.segment_directories(info).await?;
        let mut found = BTreeMap::new();
        for directory in directories.iter().rev() {
            let timeline = directory.get(..8).and_then(|hex| u32::from_str_radix(hex, 16).ok());
            if let Some(timeline) = timeline.filter(|it| timelines.contains(it) && !found.contains_key(it))
                && let Some(last) = self.archived_beside(info, directory).await?.pop_last()
            {
                found.insert(timeline, last);
            }
        }
        Ok(found)
    }
}

/// The segment that a file of the archive holds, if it holds a complete one.
pub(crate) fn segment_of(file: &str) -> Option<String> {
    let (segment, rest) = file.split_at_checked(SEGMENT_NAME)?;
    (rest.starts_with('-') && !rest.contains(".pgbackrest.tmp")).then(|| segment.to_owned())
}

pub(crate) fn archive_directory(info: &Info) -> String {
    format!("archive/{STANZA}/{}", info.archive.last().map_or("", |archive| &archive.id))
}
