//! Finds the WAL position at which a `DROP DATABASE` began that a recovery has replayed without its commit.
//!
//! That statement is not transactional. It first marks the database as invalid, by overwriting its row in
//! `pg_database`, then removes the files, and only then commits. A recovery to a time stops before the first
//! later commit, so it destroys a database that was dropped long after the target. Tested by
//! `tests/servers/restored.rs`.

use std::path::PathBuf;
use std::time::Duration;

use ha::{Lsn, Timeline};

use crate::command::program::{PgProgram, ProgramError};
use crate::command::waldump::{WalRecord, parse_record, read_output};
use crate::files::binaries::Binaries;
use crate::server::session::{Session, SqlError, column};
use crate::wal::SegmentSize;

const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A database that `DROP DATABASE` has marked as invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidDatabase {
    pub name: String,
    /// The file of `pg_database`, and the block and the offset of the database's row in that file.
    row: (i64, i64, i64),
}

pub async fn list_invalid(session: &Session) -> Result<Vec<InvalidDatabase>, SqlError> {
    const WHAT: &str = "list the invalid databases";
    const QUERY: &str = "SELECT datname::text, pg_relation_filenode('pg_database')::bigint,
        (ctid::text::point)[0]::bigint, (ctid::text::point)[1]::bigint
        FROM pg_database WHERE datconnlimit = -2";
    let rows = session.rows(WHAT, QUERY, &[]).await?;
    rows.iter()
        .map(|row| {
            let place = (column(WHAT, row, 1)?, column(WHAT, row, 2)?, column(WHAT, row, 3)?);
            Ok(InvalidDatabase { name: column(WHAT, row, 0)?, row: place })
        })
        .collect()
}

/// A directory of WAL segments that are all named after one timeline.
#[derive(Debug)]
pub struct WalSearch<'a> {
    pub binaries: &'a Binaries,
    pub directory: PathBuf,
    pub timeline: Timeline,
    pub segment: SegmentSize,
}

impl WalSearch<'_> {
    /// Returns the start of the record between `from` and `to` that marked the database as invalid.
    pub async fn find_mark(
        &self,
        database: &InvalidDatabase,
        from: Lsn,
        to: Lsn,
    ) -> Result<Option<Lsn>, ProgramError> {
        let (file, block, offset) = database.row;
        // 1664 is the tablespace of shared catalogs.
        let filter = [
            ("--rmgr", "Heap".to_owned()),
            ("--relation", format!("1664/0/{file}")),
            ("--block", block.to_string()),
        ];
        let records = self.read(from, to, &filter).await?;
        // VACUUM overwrites the row, too, but not after the mark.
        let mark = records.iter().rfind(|record| overwritten_offset(&record.description) == Some(offset));
        Ok(mark.map(|record| record.start))
    }

    /// Whether a transaction commits between `from` and `to`.
    pub async fn has_commit(&self, from: Lsn, to: Lsn) -> Result<bool, ProgramError> {
        let records = self.read(from, to, &[("--rmgr", "Transaction".to_owned())]).await?;
        Ok(records.iter().any(|record| record.description.starts_with("COMMIT")))
    }

    async fn read(
        &self,
        from: Lsn,
        to: Lsn,
        filter: &[(&str, String)],
    ) -> Result<Vec<WalRecord>, ProgramError> {
        let mut program = PgProgram::new(self.binaries.program("pg_waldump"))
            .option("--path", &self.directory)
            .option("--start", from.to_string())
            .option("--end", to.to_string());
        for (name, value) in filter {
            program = program.option(name, value);
        }
        let [first, last] = [from, Lsn(to.0 - 1)].map(|lsn| self.segment.file_name(self.timeline, lsn));
        let output = read_output(&program.arg(first).arg(last), STALL_TIMEOUT).await?;
        Ok(output.lines().filter_map(|line| parse_record(line, self.segment)).collect())
    }
}

/// Parses `INPLACE off: 5, …`, or `INPLACE off 5, …` before PostgreSQL 16.
fn overwritten_offset(description: &str) -> Option<i64> {
    let rest = description.strip_prefix("INPLACE off")?.trim_start_matches([':', ' ']);
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}
