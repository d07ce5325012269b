//! Reads the Secret with the connection settings. The environment variable `SECRET` holds its mount path.

use std::path::PathBuf;

use anyhow::{Context, Result};

pub(crate) fn file(key: &str) -> Result<PathBuf> {
    Ok(PathBuf::from(std::env::var_os("SECRET").context("SECRET is not set")?).join(key))
}

pub(crate) fn read(key: &str) -> Result<String> {
    std::fs::read_to_string(file(key)?).with_context(|| format!("read {key}"))
}
