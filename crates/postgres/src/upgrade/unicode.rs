//! Keeps the list of relations that depend on the version of Unicode. `pg_upgrade` only warns of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, FileType};
use std::io::ErrorKind;

use serde::{Deserialize, Serialize};

use super::UpgradeError;
use super::new_directory::TIMEOUT;
use super::obstacles::{texts, unless_dropped};
use super::programs::reports_directory;
use crate::files::durable::{self, DurableError};
use crate::{Layout, Session};

pub(super) const INDEXES: &str = "
    SELECT format('%I.%s', current_database(), oid::regclass)
    FROM pg_class WHERE oid = ANY ($1) AND relkind IN ('i', 'I')";
pub(super) const OTHER_RELATIONS: &str = "
    SELECT format('%I.%s (%s)', current_database(), oid::regclass, CASE relkind
        WHEN 'm' THEN 'a materialized view: refresh it'
        ELSE 'a table: check its rows against its constraints and partitions' END)
    FROM pg_class WHERE oid = ANY ($1) AND relkind NOT IN ('i', 'I')";

/// OIDs by database. An upgrade keeps them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct UnicodeRelations(BTreeMap<String, Vec<u32>>);

impl UnicodeRelations {
    /// Also removes all that `pg_upgrade --retain` has left, because its dumps contain passwords.
    pub(super) fn take_from_reports(layout: &Layout) -> Result<Self, UpgradeError> {
        let (reports, mut found) = (reports_directory(layout), Self::default());
        for (_, run) in durable::list_entries(&reports, FileType::is_dir)? {
            let path = run.join("unicode_dependent_rels.txt");
            let list = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(DurableError::at("read", &path))?,
            };
            found.0.extend(Self::parse(&String::from_utf8_lossy(&list)).ok_or(UpgradeError::UnicodeList)?.0);
        }
        durable::remove_tree(&reports)?;
        Ok(found)
    }

    /// The file is never translated. Other lines continue a name with a line break.
    fn parse(list: &str) -> Option<Self> {
        let (mut found, mut database) = (Self::default(), None);
        let oid_in = |line: &str| line.strip_prefix("  (oid=")?.split_once(')')?.0.parse::<u32>().ok();
        for line in list.lines() {
            database = line.strip_prefix("In database: ").or(database);
            if let Some(oid) = oid_in(line) {
                found.0.entry(database?.to_owned()).or_default().push(oid);
            }
        }
        (!found.0.is_empty()).then_some(found)
    }

    /// `query` is [`INDEXES`] or [`OTHER_RELATIONS`]. `server` may run either version.
    pub(super) async fn names(
        &self,
        server: &Layout,
        query: &'static str,
    ) -> Result<BTreeSet<String>, UpgradeError> {
        let mut names = BTreeSet::new();
        for (database, oids) in &self.0 {
            let list = async {
                let session = Session::open_database(server, database, TIMEOUT).await?;
                Ok::<_, UpgradeError>(texts(&session, "name what depends on Unicode", query, &[oids]).await?)
            };
            let listed = Box::pin(list).await;
            names.extend(unless_dropped(server, database, listed).await?.unwrap_or_default());
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_list_is_not_an_empty_one() {
        let list =
            "In database: a: b\n  (oid=7) public.two\nlines\n  (oid=8) s.i\nIn database: c\n  (oid=7) s.t\n";
        let expected = [("a: b".to_owned(), vec![7, 8]), ("c".to_owned(), vec![7])];
        assert_eq!(UnicodeRelations::parse(list).unwrap().0, BTreeMap::from(expected));
        assert!(UnicodeRelations::parse("public.i\n").is_none());
    }
}
