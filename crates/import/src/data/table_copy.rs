//! Copies a large table, or a range of its pages, with `COPY` from one `psql` to another.
//!
//! A whole table is truncated and loaded frozen in one transaction. With `wal_level = minimal` that writes no WAL,
//! and no vacuum has to rewrite the pages later. Ranges are loaded side by side, so they are logged.
//!
//! The statements are arguments. So `psql` takes its input only as rows, and never as a command.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use postgres::command::pipe::ProgramPipe;
use postgres::command::program::PgProgram;
use postgres::server::quoting::{IdentifierError, quote_literal};

use super::dump::EncodedName;
use super::tables::{LargeTable, SourceTable};
use crate::foreign::ForeignDatabase;
use crate::target::TargetDatabase;

/// Smaller tables are copied in a moment anyway.
const SMALLEST_SPLIT_BYTES: u64 = 64 << 20;
const SMALLEST_PART_BYTES: u64 = 8 << 20;

/// As in `pg_dump`: values are exact and unambiguous, rows keep their order, a policy is an error instead of a
/// filter, and a view cannot take a table's place. The settings of the planner keep a range from scanning all pages.
const READING: &str = "
    SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
    SET synchronize_seqscans = off; SET row_security = off;
    SET enable_tidscan = on; SET enable_seqscan = off; SET max_parallel_workers_per_gather = 0;
    SELECT FROM pg_settings WHERE CASE name WHEN 'restrict_nonsystem_relation_kind'
                                  THEN set_config(name, 'view, foreign-table', false) IS NULL END";

/// The two programs, set up for one snapshot and one database.
pub(super) struct TableCopier {
    writer: PgProgram,
    reader: PgProgram,
    /// One job's share of the database's bytes. `None` if tables must not be split.
    share: Option<u64>,
}

impl TableCopier {
    /// Names and rows keep the database's own encoding, because a conversion can fail or change characters.
    pub(super) fn new(
        source: &ForeignDatabase,
        snapshot: &str,
        target: TargetDatabase<'_>,
        share: u64,
    ) -> Result<Self, IdentifierError> {
        let encoding = format!("SET client_encoding = {}", quote_literal(source.encoding())?);
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT {}; {encoding}; {READING}",
            quote_literal(snapshot)?
        );
        Ok(Self {
            writer: source.psql().option("--set", "ON_ERROR_STOP=1").option("--command", begin),
            reader: target.psql()?.option("--command", encoding),
            share: source.has_range_scans().then_some(share),
        })
    }

    pub(super) fn plan(&self, large: &LargeTable, columns: &[EncodedName]) -> Vec<ProgramPipe> {
        // The pages of ranges that are loaded side by side interleave.
        match self.share.filter(|_| !large.is_ordered).map_or(1, |share| count_parts(large.bytes, share)) {
            1 => vec![self.pipe(&large.table, columns, None)],
            parts => page_ranges(large.pages, parts)
                .map(|it| self.pipe(&large.table, columns, Some(&it)))
                .collect(),
        }
    }

    fn pipe(&self, table: &SourceTable, columns: &[EncodedName], range: Option<&str>) -> ProgramPipe {
        let quoted: Vec<_> = columns.iter().map(EncodedName::quoted).collect();
        let (table, columns) = (table.quoted(), quoted.join(&b','));
        let statement = |parts: &[&[u8]]| OsString::from_vec(parts.concat());
        let copy = [b"COPY ".as_slice(), &table, b" (", &columns, b")"].concat();
        let (read, load) = match range {
            // The statements of one command are one transaction.
            None => (
                statement(&[&copy, b" TO STDOUT"]),
                statement(&[b"TRUNCATE ONLY ", &table, b"; ", &copy, b" FROM STDIN (FREEZE)"]),
            ),
            Some(range) => (
                statement(&[
                    b"COPY (SELECT ",
                    &columns,
                    b" FROM ONLY ",
                    &table,
                    range.as_bytes(),
                    b") TO STDOUT",
                ]),
                statement(&[&copy, b" FROM STDIN"]),
            ),
        };
        ProgramPipe {
            writer: self.writer.clone().option("--command", read).option("--command", "COMMIT"),
            reader: self.reader.clone().option("--command", load),
        }
    }
}

/// Rounds, because a table that only just exceeds the share would gain less than its WAL costs.
fn count_parts(bytes: u64, share: u64) -> u64 {
    if bytes < SMALLEST_SPLIT_BYTES {
        1
    } else {
        ((bytes + share / 2) / share.max(SMALLEST_PART_BYTES)).max(1)
    }
}

/// Conditions of which each row meets exactly one. The last has no end, so `pages` only decides the balance.
fn page_ranges(pages: u64, parts: u64) -> impl Iterator<Item = String> {
    (0..parts).map(move |part| {
        let [start, end] = [part, part + 1].map(|it| pages * it / parts);
        if part + 1 == parts {
            format!(" WHERE ctid >= '({start},0)'")
        } else {
            format!(" WHERE ctid >= '({start},0)' AND ctid < '({end},0)'")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_well_above_one_share_is_split() {
        let parts = [10, 250, 370, 380, 900, 1000].map(|megabytes| count_parts(megabytes << 20, 250 << 20));
        assert_eq!(parts, [1, 1, 1, 2, 4, 4]);
        assert_eq!(count_parts(60 << 20, 15 << 20), 1);
    }

    #[test]
    fn ranges_leave_no_gap_and_have_no_end() {
        let expected = [
            " WHERE ctid >= '(0,0)' AND ctid < '(3,0)'",
            " WHERE ctid >= '(3,0)' AND ctid < '(6,0)'",
            " WHERE ctid >= '(6,0)'",
        ];
        assert_eq!(page_ranges(10, 3).collect::<Vec<_>>(), expected);
    }
}
