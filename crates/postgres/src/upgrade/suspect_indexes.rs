//! Finds the indexes that the new version or its image may read wrongly.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::UpgradeError;
use super::new_directory::TIMEOUT;
use super::obstacles::{list_databases, texts, unless_dropped};
use super::trial::survey;
use super::unicode::{self, UnicodeRelations};
use crate::catalog::collations::CollationVersions;
use crate::files::durable_file::DurableFile;
use crate::{Layout, Session};

/// The status cuts a longer list.
const MOST_NAMES: usize = 64;

/// From PostgreSQL 18 on, text search and `pg_trgm` fold case by the database's provider, and not by the C library.
const TEXT_SEARCH_INDEXES: &str = "
    SELECT format('%I.%s', current_database(), indexrelid::regclass)
    FROM pg_index JOIN pg_opclass c ON c.oid = ANY (indclass)
    WHERE opcname IN ('tsvector_ops', 'gin_trgm_ops', 'gist_trgm_ops')
        AND $1::int < 18 AND current_setting('server_version_num')::int >= 180000
        AND (SELECT datlocprovider <> 'c' FROM pg_database WHERE datname = current_database())";

/// What the data directory remembers of the time before its last upgrade. The catalog does not tell, because
/// `initdb` has recorded the new image's versions for all predefined collations.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FormerVersion {
    pub(super) major: u16,
    pub(super) collations: CollationVersions,
    #[serde(default)]
    pub(super) unicode: UnicodeRelations,
}

impl FormerVersion {
    pub(super) fn file(data: &Path) -> DurableFile<Self> {
        DurableFile::new(data.join("former-version.json"))
    }
}

/// Each name begins with its database. Instead of too many, this returns a `REINDEX DATABASE` for each database.
/// Other relations that depend on Unicode follow, each with its remedy.
pub async fn indexes_to_rebuild(layout: &Layout) -> Result<Vec<String>, UpgradeError> {
    let (mut indexes, collations, relations) = match FormerVersion::file(&layout.data()).read().await? {
        Some(former) => (of_text_search(layout, former.major).await?, former.collations, former.unicode),
        None => (BTreeSet::new(), CollationVersions::new(), UnicodeRelations::default()),
    };
    indexes.extend(survey(layout).await?.change_from(&collations).unwrap_or_default().indexes);
    indexes.extend(relations.names(layout, unicode::INDEXES).await?);
    let others = relations.names(layout, unicode::OTHER_RELATIONS).await?;
    if !others.is_empty() {
        tracing::warn!(?others, "these relations depend on the version of Unicode");
    }
    if !indexes.is_empty() {
        tracing::warn!(?indexes, "these indexes can miss rows until they are rebuilt: run REINDEX");
    }
    Ok(summarise(indexes).into_iter().chain(others).collect())
}

/// `server` runs the new version.
pub(super) async fn of_text_search(
    server: &Layout,
    former_major: u16,
) -> Result<BTreeSet<String>, UpgradeError> {
    let (former_major, mut indexes) = (i32::from(former_major), BTreeSet::new());
    for database in list_databases(server).await? {
        let list = async {
            let session = Session::open_database(server, &database, TIMEOUT).await?;
            Ok::<_, UpgradeError>(
                texts(&session, "list text search indexes", TEXT_SEARCH_INDEXES, &[&former_major]).await?,
            )
        };
        let listed = Box::pin(list).await;
        indexes.extend(unless_dropped(server, &database, listed).await?.unwrap_or_default());
    }
    Ok(indexes)
}

fn summarise(indexes: BTreeSet<String>) -> BTreeSet<String> {
    if indexes.len() <= MOST_NAMES {
        return indexes;
    }
    indexes.iter().map(|index| format!("REINDEX DATABASE {}", database_of(index))).collect()
}

fn database_of(index: &str) -> String {
    let mut is_quoted = false;
    let is_inside = |it: &char| {
        is_quoted ^= *it == '"';
        is_quoted || *it != '.'
    };
    index.chars().take_while(is_inside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, on_volumes, text};

    #[test]
    fn released_notes_of_the_former_version_are_read() {
        for sample in on_volumes(|volume| FormerVersion::file(&Layout::new(volume).data()).path().to_owned())
        {
            assert_kept::<FormerVersion>(&sample, &text(&sample));
        }
    }

    #[test]
    fn too_many_indexes_are_named_by_their_databases() {
        let mut indexes: BTreeSet<_> =
            (0..MOST_NAMES).map(|number| format!("app.public.i{number}")).collect();
        assert_eq!(summarise(indexes.clone()), indexes);
        indexes.insert(r#""a"".b".public.i"#.to_owned());
        let expected = [r#"REINDEX DATABASE "a"".b""#, "REINDEX DATABASE app"];
        assert_eq!(summarise(indexes), BTreeSet::from(expected.map(str::to_owned)));
    }
}
