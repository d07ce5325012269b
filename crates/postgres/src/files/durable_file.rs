//! Stores a typed value as JSON in a durable file. Examples are the member's promise and the marker file of
//! an unfinished rewind.
//!
//! [`DurableFile::store`] returns only when the value would survive a power failure. Loading a damaged file
//! is an error: the file is never treated as missing (I3).

use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::files::durable::{self, DurableError};

#[derive(Debug, thiserror::Error)]
pub enum DurableFileError {
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file cannot be parsed. An administrator has to inspect it.
    #[error("{} has invalid content", path.display())]
    Damaged {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("cannot render the content of {}", path.display())]
    Render {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("cannot store {}", path.display())]
    Store {
        path: PathBuf,
        #[source]
        source: DurableError,
    },
}

/// One value of type `T` as JSON in one file, mode 0600.
#[derive(Debug, Clone)]
pub struct DurableFile<T> {
    path: PathBuf,
    value: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> DurableFile<T> {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), value: PhantomData }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the value; `None` if there is no file.
    pub fn load(&self) -> Result<Option<T>, DurableFileError> {
        let bytes = match std::fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(DurableFileError::Read { path: self.path.clone(), source }),
        };
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|source| DurableFileError::Damaged { path: self.path.clone(), source })
    }

    /// Stores the value durably. Blocks for two flushes, so call it on a blocking thread.
    pub fn store(&self, value: &T) -> Result<(), DurableFileError> {
        let mut bytes = serde_json::to_vec_pretty(value)
            .map_err(|source| DurableFileError::Render { path: self.path.clone(), source })?;
        bytes.push(b'\n');
        durable::write(&self.path, &bytes, 0o600)
            .map_err(|source| DurableFileError::Store { path: self.path.clone(), source })
    }

    /// Removes the file durably. Returns true if the file existed.
    pub fn remove(&self) -> Result<bool, DurableFileError> {
        durable::remove(&self.path)
            .map_err(|source| DurableFileError::Store { path: self.path.clone(), source })
    }
}

/// The same operations on another thread, in the order of [`durable::run_in_order`].
impl<T: Serialize + DeserializeOwned + Send + 'static> DurableFile<T> {
    pub async fn read(&self) -> Result<Option<T>, DurableFileError> {
        self.in_order(Self::load).await
    }

    pub async fn write(&self, value: T) -> Result<(), DurableFileError> {
        self.in_order(move |file| file.store(&value)).await
    }

    pub async fn delete(&self) -> Result<bool, DurableFileError> {
        self.in_order(Self::remove).await
    }

    async fn in_order<R: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<R, DurableFileError> + Send + 'static,
    ) -> Result<R, DurableFileError> {
        let file = Self::new(&self.path);
        let done = durable::run_in_order(move || work(&file)).await;
        done.map_err(|source| DurableFileError::Read { path: self.path.clone(), source })?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i3_a_promise_reads_back_and_damage_is_not_absence() {
        let directory = tempfile::tempdir().unwrap();
        let file = DurableFile::<ha::Promise>::new(directory.path().join("promise.json"));
        assert!(file.load().unwrap().is_none());
        let promise = ha::Promise::new(ha::Incarnation(7), "uid");
        file.store(&promise).unwrap();
        assert_eq!(file.load().unwrap(), Some(promise));
        std::fs::write(file.path(), b"{").unwrap();
        assert!(matches!(file.load(), Err(DurableFileError::Damaged { .. })));
    }
}
