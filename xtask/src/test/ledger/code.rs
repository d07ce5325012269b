//! Asks git how the checkout differs from a commit.

use std::path::Path;

use anyhow::{Context, Result};

use crate::checkout::git;

pub(super) fn commit(tree: &Path, revision: &str) -> Result<String> {
    let found = git(
        tree,
        &["rev-parse", "--verify", "--short=8", "--end-of-options", &format!("{revision}^{{commit}}")],
    );
    Ok(found.with_context(|| format!("git knows no commit {revision}"))?.trim().to_owned())
}

/// The files that differ from `revision`, whether committed, uncommitted or new, except the ledger.
pub(super) fn changed_files(tree: &Path, revision: &str) -> Result<Vec<String>> {
    let files = git(tree, &["diff", "--name-only", "--no-renames", "-z", &commit(tree, revision)?, "--"])?
        + &git(tree, &["ls-files", "--others", "--exclude-standard", "-z"])?;
    Ok(files.split_terminator('\0').filter(|file| *file != super::FILE).map(str::to_owned).collect())
}

/// Like [`changed_files`], without the manual, which may be edited while tests run.
pub(super) fn changed_code(tree: &Path, revision: &str) -> Result<Vec<String>> {
    let mut files = changed_files(tree, revision)?;
    files.retain(|file| Path::new(file).extension().is_none_or(|extension| extension != "md"));
    Ok(files)
}
