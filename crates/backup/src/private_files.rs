//! Secret strings, and the files through which pgBackRest gets them (B9).

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::error::Error;

/// A string that `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(crate) String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// Atomically writes a file and returns its path. At no moment can anybody but the owner read the file.
pub(crate) fn write_private(directory: &Path, name: &str, text: &str) -> Result<PathBuf, Error> {
    let path = directory.join(name);
    let write = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let new = path.with_extension("new");
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?.write_all(text.as_bytes())?;
        fs::rename(&new, &path)
    };
    write().map_err(|source| Error::Write { path: path.clone(), source })?;
    Ok(path)
}

/// Adds a passphrase to the file `passphrases`, which only users read. After a Secret was replaced by mistake,
/// that file may have the last copy of the key that opens the backups.
pub(crate) fn keep_passphrase(directory: &Path, passphrase: &Secret) -> Result<(), Error> {
    const NAME: &str = "passphrases";
    let path = directory.join(NAME);
    let known = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|source| Error::Write { path, source })?,
    };
    if known.lines().any(|line| line == passphrase.0) {
        return Ok(());
    }
    write_private(directory, NAME, &format!("{known}{}\n", passphrase.0)).map(drop)
}
