//! Sorts the files of a converted directory into those that a standby has already, and those that it needs.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::files::durable::{DurableError, list_entries};

/// The fork that only unlogged relations have. A promotion copies it over the main fork.
const INIT_FORK: &str = "_init";

/// Equal stamps mean the same file with the same content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Stamp {
    inode: u64,
    length: u64,
    modified: (i64, i64),
}

impl Stamp {
    fn read(path: &Path) -> Result<Self, DurableError> {
        let file = fs::metadata(path).map_err(DurableError::at("look at", path))?;
        Ok(Self { inode: file.ino(), length: file.len(), modified: (file.mtime(), file.mtime_nsec()) })
    }
}

/// The relation that each file of a data directory belonged to at one time.
#[derive(Debug)]
pub(super) struct FileStamps(HashMap<Stamp, String>);

impl FileStamps {
    pub(super) fn read(data: &Path) -> Result<Self, DurableError> {
        let mut stamps = HashMap::new();
        for (relation, suffixes) in list_relations(data)? {
            for suffix in suffixes {
                stamps.insert(Stamp::read(&data.join(format!("{relation}{suffix}")))?, relation.clone());
            }
        }
        Ok(Self(stamps))
    }

    /// The relation whose unmodified files `relation` consists of, if there is one.
    fn source_of(
        &self,
        data: &Path,
        relation: &str,
        suffixes: &[String],
    ) -> Result<Option<&String>, DurableError> {
        let mut sources = Vec::new();
        for suffix in suffixes {
            sources.push(self.0.get(&Stamp::read(&data.join(format!("{relation}{suffix}")))?));
        }
        sources.dedup();
        Ok(if let [source] = sources[..] { source } else { None })
    }
}

/// The paths of a relation's main fork in both directories.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SharedRelation {
    pub(super) old: String,
    pub(super) new: String,
}

/// The content of a data directory, by relative paths.
#[derive(Debug, Default)]
pub(super) struct DataTree {
    /// Parents come first.
    pub(super) directories: Vec<String>,
    pub(super) files: Vec<String>,
    /// The files of relations, as suffixes such as `""`, `.1` and `_vm` by the path of the main fork.
    relations: BTreeMap<String, Vec<String>>,
}

impl DataTree {
    /// Lists what a standby needs of the converted directory, and the relations that it links instead.
    pub(super) fn for_standbys(
        data: &Path,
        at_stop: &FileStamps,
    ) -> Result<(Self, Vec<SharedRelation>), DurableError> {
        let (mut tree, mut shared) = (Self::default(), Vec::new());
        tree.add_below(data, "")?;
        for (relation, suffixes) in std::mem::take(&mut tree.relations) {
            if suffixes.iter().any(|suffix| suffix == INIT_FORK) {
                tree.files.push(format!("{relation}{INIT_FORK}"));
            } else if let Some(old) = at_stop.source_of(data, &relation, &suffixes)? {
                shared.push(SharedRelation { old: old.clone(), new: relation });
            } else {
                tree.files.extend(suffixes.iter().map(|suffix| format!("{relation}{suffix}")));
            }
        }
        Ok((tree, shared))
    }

    /// `prefix` is empty or ends with a slash.
    fn add_below(&mut self, data: &Path, prefix: &str) -> Result<(), DurableError> {
        let directory = data.join(prefix);
        for (name, _) in list_entries(&directory, |kind| !kind.is_dir())? {
            let (number, suffix) = name.split_at(name.find(['_', '.']).unwrap_or(name.len()));
            if prefix.starts_with("base/") && number.parse::<u32>().is_ok() {
                self.relations.entry(format!("{prefix}{number}")).or_default().push(suffix.to_owned());
            } else {
                self.files.push(format!("{prefix}{name}"));
            }
        }
        for (name, _) in list_entries(&directory, fs::FileType::is_dir)? {
            self.directories.push(format!("{prefix}{name}"));
            // On a standby, the leader's slot would hold back WAL for ever, and take the name of the synced copy.
            if name != "pg_replslot" {
                self.add_below(data, &format!("{prefix}{name}/"))?;
            }
        }
        Ok(())
    }
}

/// The suffixes of each relation's files, by the path of its main fork.
pub(super) fn list_relations(data: &Path) -> Result<BTreeMap<String, Vec<String>>, DurableError> {
    let mut tree = DataTree::default();
    tree.add_below(data, "base/")?;
    Ok(tree.relations)
}
