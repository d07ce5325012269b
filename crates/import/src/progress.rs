//! Tracks the step of an import and how much it has copied.

use std::iter::Sum;

use parking_lot::Mutex;

use super::{ImportError, ImportFailure};

/// `Check` returns after `Roles`, because the trial of a schema needs its owners. `Schema` to `Analysis` repeat
/// for each database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImportStep {
    Check,
    Roles,
    Schema,
    Rows,
    Indexes,
    Analysis,
    Finish,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportProgress {
    pub step: ImportStep,
    /// The printable name on the source.
    pub database: Option<String>,
    /// `None` until all databases are measured.
    pub amounts: Option<ImportAmounts>,
}

/// Sums over all databases. Bytes are those of tables and large objects on disk, without indexes. The amounts
/// never decrease, and never exceed their totals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportAmounts {
    pub bytes: u64,
    pub total_bytes: u64,
    pub tables: u64,
    pub total_tables: u64,
}

#[derive(Debug, Clone, Copy, Default, serde::Deserialize)]
pub(super) struct DataSize {
    pub(super) bytes: u64,
    pub(super) tables: u64,
}

impl Sum for DataSize {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |a, b| Self { bytes: a.bytes + b.bytes, tables: a.tables + b.tables })
    }
}

pub(super) struct ProgressReporter<'a> {
    callback: &'a (dyn Fn(ImportProgress) + Send + Sync),
    current: Mutex<ImportProgress>,
}

impl<'a> ProgressReporter<'a> {
    pub(super) fn new(callback: &'a (dyn Fn(ImportProgress) + Send + Sync)) -> Self {
        let current = ImportProgress { step: ImportStep::Check, database: None, amounts: None };
        Self { callback, current: Mutex::new(current) }
    }

    pub(super) fn begin(&self, step: ImportStep, database: Option<&str>) {
        self.update(|progress| (progress.step, progress.database) = (step, database.map(text::printable)));
    }

    pub(super) fn set_total(&self, total: DataSize) {
        let amounts =
            ImportAmounts { bytes: 0, total_bytes: total.bytes, tables: 0, total_tables: total.tables };
        self.current.lock().amounts = Some(amounts);
    }

    /// Reports that `copied` has arrived since the amounts were `before`.
    pub(super) fn advance(&self, before: ImportAmounts, copied: DataSize) {
        self.update(|progress| {
            if let Some(amounts) = &mut progress.amounts {
                amounts.bytes = amounts.bytes.max(before.bytes + copied.bytes);
                amounts.tables = amounts.tables.max(before.tables + copied.tables);
            }
        });
    }

    pub(super) fn amounts(&self) -> ImportAmounts {
        self.current.lock().amounts.unwrap_or_default()
    }

    /// Adds the current step and database to a failure.
    pub(super) fn locate(&self, cause: ImportFailure) -> ImportError {
        let ImportProgress { step, database, .. } = self.current.lock().clone();
        ImportError { step, database, cause }
    }

    fn update(&self, change: impl FnOnce(&mut ImportProgress)) {
        change(&mut self.current.lock());
        let progress = self.current.lock().clone();
        (self.callback)(progress);
    }
}
