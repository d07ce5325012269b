//! Reads the WAL and the backups of a tenure and of its ancestors, from whichever store has them.

pub(super) mod answers;
pub(super) mod contents;
pub(super) mod segments;
mod silence;
pub(super) mod surveys;

use api::Repository;
use backup::PgBackRest;
use ha::site::Tenure;

use crate::backups::{BackupContext, open_for_site};
pub(super) use contents::last_backup_in;
pub(super) use silence::{Silent, unless_silent, wait_for_answer};

/// One task's access to one repository.
pub(crate) struct Store {
    spec: Repository,
    /// Each task has its own configuration and locks.
    task: &'static str,
    root: Option<PgBackRest>,
    pub(super) is_failing: bool,
}

impl Store {
    pub(super) fn new(spec: Repository, task: &'static str) -> Self {
        Self { spec, task, root: None, is_failing: false }
    }

    pub(super) fn name(&self) -> &str {
        &self.spec.name
    }

    /// Reads the Secrets again after a failure. Without the API server, the last ones stay in use.
    pub(super) async fn open(&mut self, context: &BackupContext) -> anyhow::Result<PgBackRest> {
        if let Some(root) = self.root.as_ref().filter(|_| !self.is_failing) {
            return Ok(root.clone());
        }
        let subdirectory = format!("{}-{}", self.task, self.spec.name);
        match Box::pin(open_for_site(context, &self.spec, &subdirectory)).await {
            Ok(root) => Ok(self.root.insert(root).clone()),
            Err(error) => self.root.clone().ok_or(error),
        }
    }

    pub(super) async fn directory(
        &mut self,
        context: &BackupContext,
        tenure: &Tenure,
    ) -> anyhow::Result<PgBackRest> {
        Ok(self.open(context).await?.below(&tenure.directory().to_string()))
    }
}
