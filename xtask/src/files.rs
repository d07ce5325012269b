//! Writes files and lists directories. Simpler operations use `fs_err`, whose errors name the path.

use std::path::Path;

use anyhow::Result;

/// Writes a file atomically, and creates its parent directories.
pub(crate) fn write(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> Result<()> {
    let path = path.as_ref();
    let partial = path.with_extension("partial");
    path.parent().map_or(Ok(()), fs_err::create_dir_all)?;
    fs_err::write(&partial, contents)?;
    Ok(fs_err::rename(partial, path)?)
}

/// The names in `directory` that end with `suffix`, without it, and sorted. A missing directory has none.
pub(crate) fn names(directory: impl AsRef<Path>, suffix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(suffix)?.to_owned()))
        .collect();
    names.sort();
    names
}
