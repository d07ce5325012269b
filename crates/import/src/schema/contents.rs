//! Chooses entries from the output of `pg_restore --list`.
//!
//! Each entry is one line: `ID; CATALOG OID KIND SCHEMA NAME OWNER`. Line breaks in names have become spaces.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

const EVENT_TRIGGERS: [&str; 3] =
    ["EVENT TRIGGER - ", "COMMENT - EVENT TRIGGER ", "SECURITY LABEL - EVENT TRIGGER "];

pub(super) const SCHEMAS: &str = "SCHEMA - ";
const VIEW_ROWS: &str = "MATERIALIZED VIEW DATA ";

/// Entries are given by their start, from `KIND` on.
pub(super) enum EntryGroup {
    /// All but schemas, event triggers, the rows of views, and these. An entry of an unknown form belongs here, so
    /// it is never lost.
    Ordinary {
        except: Vec<String>,
    },
    Only(Vec<String>),
    EventTriggers {
        except: Vec<String>,
    },
    /// The rows of one materialized view, by its place in their order.
    ViewRows(usize),
}

impl EntryGroup {
    /// Writes a file for `--use-list`, and returns the number of its entries. The list is not held in memory,
    /// because each large object can have an entry.
    pub(super) fn write_list(&self, all: &Path, chosen: &Path) -> io::Result<usize> {
        let mut output = BufWriter::new(File::create(chosen)?);
        let (mut count, mut place) = (0, 0);
        for line in BufReader::new(File::open(all)?).split(b'\n') {
            if let Some(id) = self.choose(&String::from_utf8_lossy(&line?)) {
                if !matches!(self, Self::ViewRows(wanted) if *wanted != place) {
                    writeln!(output, "{id}")?;
                    count += 1;
                }
                place += 1;
            }
        }
        output.flush()?;
        Ok(count)
    }

    fn choose(&self, line: &str) -> Option<u32> {
        let (id, rest) = line.split_once(';')?;
        let entry = rest.trim_start_matches(|it: char| it == ' ' || it.is_ascii_digit());
        let is_among = |starts: &[String]| starts.iter().any(|start| entry.starts_with(start));
        let is_event_trigger = EVENT_TRIGGERS.iter().any(|start| entry.starts_with(start));
        let belongs = match self {
            Self::Ordinary { except } => {
                !(is_event_trigger
                    || entry.starts_with(SCHEMAS)
                    || entry.starts_with(VIEW_ROWS)
                    || is_among(except))
            }
            Self::Only(starts) => is_among(starts),
            Self::EventTriggers { except } => is_event_trigger && !is_among(except),
            Self::ViewRows(_) => entry.starts_with(VIEW_ROWS),
        };
        id.parse().ok().filter(|_| belongs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_is_in_one_group() {
        let list = [
            ";     dbname: 9; 0 0 TABLE",
            "1; 1259 16390 TABLE public EVENT TRIGGER - x shop",
            "2; 0 0 ACL pg_catalog FUNCTION pg_stop_backup() postgres",
            "3; 0 0 ACL public FUNCTION pg_stop_backup() shop",
            "4; 3466 16400 EVENT TRIGGER - audit postgres",
            "5; 0 0 COMMENT - EVENT TRIGGER audit postgres",
        ];
        let grants = vec!["ACL pg_catalog FUNCTION pg_stop_backup() ".to_owned()];
        let chosen =
            |group: EntryGroup| list.iter().filter_map(|line| group.choose(line)).collect::<Vec<_>>();
        assert_eq!(chosen(EntryGroup::Ordinary { except: grants.clone() }), [1, 3]);
        assert_eq!(chosen(EntryGroup::Only(grants)), [2]);
        assert_eq!(chosen(EntryGroup::EventTriggers { except: Vec::new() }), [4, 5]);
    }
}
