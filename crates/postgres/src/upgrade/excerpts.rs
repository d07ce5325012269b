//! Picks from the logs of a failed program what fits into the status. Nothing is decided by these texts.

use std::fs::{self, FileType};
use std::path::{Path, PathBuf};

use crate::files::durable::list_entries;
use crate::server::log_line::without_prefix;

const MAX_BYTES: usize = 350 + '…'.len_utf8();

pub(super) fn of_tool(output: &Path) -> String {
    let text = read(output);
    match error_lines(&text).as_slice() {
        [] => "it gave no reason; see whether the container `next` has run out of memory".to_owned(),
        lines => shorten(&lines.join("; ")),
    }
}

pub(super) fn of_server(output: &Path) -> String {
    let text = read(output);
    let mut last: Vec<&str> = text.lines().rev().take(4).map(without_prefix).collect();
    last.reverse();
    shorten(&last.join("; "))
}

/// The step that failed, and what `pg_upgrade` has left about it in the directory `reports`.
pub(super) fn of_pg_upgrade(output: &Path, reports: &Path) -> String {
    let text = read(output);
    let step = text.rsplit(" ok\n").next().unwrap_or_default();
    let mut details = Vec::new();
    for run in entries(reports, FileType::is_dir) {
        details.extend(entries(&run, FileType::is_file).map(|list| read(&list)));
        // The job that fails first stops the server, and the errors of the others would crowd its own out.
        let mut logs: Vec<_> = entries(&run.join("log"), FileType::is_file).collect();
        logs.sort_by_cached_key(|log| fs::metadata(log).and_then(|file| file.modified()).ok());
        for log in logs {
            details.extend(error_lines(&read(&log)).into_iter().map(str::to_owned));
        }
    }
    if details.is_empty() {
        return shorten(step);
    }
    format!("{} ({})", shorten(step), shorten(&details.join("; ")))
}

/// Leaves out the failed statement, because that of a subscription or a user mapping has a password.
fn error_lines(text: &str) -> Vec<&str> {
    const MARKS: [&str; 4] = [": error", "ERROR: ", "FATAL: ", ": from TOC entry"];
    text.lines()
        .take_while(|line| !line.starts_with("Command was:"))
        .filter(|line| MARKS.iter().any(|mark| line.contains(mark)))
        .map(without_prefix)
        .collect()
}

fn entries(directory: &Path, wanted: fn(&FileType) -> bool) -> impl Iterator<Item = PathBuf> {
    list_entries(directory, wanted).unwrap_or_default().into_iter().map(|(_, path)| path)
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn shorten(text: &str) -> String {
    text::shorten(&text.split_whitespace().take(MAX_BYTES).collect::<Vec<_>>().join(" "), MAX_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failed_statement_is_left_out() {
        let log = "pg_restore: creating SERVER \"s\"\n\
                   pg_restore: from TOC entry 9; 0 0 USER MAPPING app\n\
                   pg_restore: error: could not execute query: ERROR:  invalid option\n\
                   LINE 1: password 'secret'\n\
                   Command was: CREATE USER MAPPING OPTIONS (\n password 'ERROR: secret');\n";
        assert_eq!(
            error_lines(log),
            ["pg_restore: from TOC entry 9; 0 0 USER MAPPING app", "invalid option"]
        );
    }
}
