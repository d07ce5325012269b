//! Finds the collations that the data uses, their versions, and the indexes that depend on them.
//!
//! The C library or ICU of the image defines the sort order. Under another version, an index can miss rows and
//! admit duplicates. PostgreSQL only warns, and not even that if it has recorded no version.
//! Tested by `tests/servers/collations.rs`.

pub mod rebuild;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

use crate::files::layout::Layout;
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError};
use crate::settings::SUPERUSER;

const SQL_TIMEOUT: Duration = Duration::from_secs(60);
/// The OID of the collation `default` in every database.
const DEFAULT_COLLATION: u32 = 100;
const BY_CODE_POINT: &str = "code points";
/// Two lists of this length fit into a message of the status.
const MAX_LIST_CHARS: usize = 280;

/// A database's default always counts as used, because PostgreSQL does not track what depends on it.
/// `template0` never has a recorded version. `to_jsonb` reads the column that PostgreSQL 17 has renamed.
const DEFAULTS: &str = "
    SELECT datname::text, datallowconn, datlocprovider::text AS provider,
        coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate) AS locale,
        datcollversion AS recorded, pg_database_collation_actual_version(oid) AS actual
    FROM pg_database d WHERE datname <> 'template0' AND datconnlimit <> -2 ORDER BY datname";
/// `pg_depend` omits built-in collations such as `unicode`, so the other catalogs are searched too.
const NAMED: &str = "
    SELECT oid, collprovider::text AS provider,
        coalesce(to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale', collcollate, collname) AS locale,
        collversion AS recorded, pg_collation_actual_version(oid) AS actual
    FROM pg_collation c WHERE collprovider <> 'd' AND oid IN (
        SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
        UNION SELECT attcollation FROM pg_attribute WHERE NOT attisdropped
        UNION SELECT unnest(partcollation) FROM pg_partitioned_table
        UNION SELECT unnest($1::oid[]))";
/// An index depends on the collations of its keys, expressions and predicate, and on those inside a key of a
/// composite or range type. `jsonb` compares its strings by the default collation. No table is locked.
const INDEXES: &str = "
    WITH keys AS (SELECT indexrelid, atttypid FROM pg_index
                  JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)),
    uses (index_oid, collation_oid) AS (
        SELECT indexrelid, unnest(indcollation) FROM pg_index
        UNION SELECT indexrelid, (regexp_matches(concat(indexprs, indpred), ':inputcollid ([0-9]+)', 'g'))[1]::oid
            FROM pg_index
        UNION SELECT indexrelid, attcollation FROM keys JOIN pg_type t ON t.oid = keys.atttypid
            JOIN pg_attribute ON attrelid = typrelid
        UNION SELECT indexrelid, rngcollation FROM keys JOIN pg_range ON atttypid IN (rngtypid, rngmultitypid)
        UNION SELECT attrelid, 100 FROM pg_attribute WHERE atttypid = 'jsonb'::regtype)
    SELECT collation_oid, oid, format('%I.%s', current_database(), oid::regclass)
    FROM uses JOIN pg_class ON oid = index_oid WHERE collation_oid <> 0 AND relkind = 'i' AND relpersistence <> 't'";
/// The probes that the default collation sorts before a lower code point. `C.UTF-8` has no version, but did that
/// before glibc 2.35.
const UNUSUAL_ORDER: &str = "
    SELECT string_agg(to_hex(previous) || ' < ' || to_hex(point), ' and ' ORDER BY point)
    FROM (SELECT point, lag(point) OVER (ORDER BY chr(point)) AS previous
          FROM unnest('{65, 97, 233, 888, 19968, 44032, 65313, 65536, 119808, 128512, 131072}'::int[]) point
          WHERE getdatabaseencoding() = 'UTF8') probes
    WHERE previous > point HAVING getdatabaseencoding() = 'UTF8'";
/// Before PostgreSQL 18, `pg_trgm` compares bytes as `char`, which is signed on amd64 and unsigned on arm64.
const TRIGRAM_INDEXES: &str = "
    SELECT format('%I.%s', current_database(), indexrelid::regclass)
    FROM pg_index JOIN pg_opclass c ON c.oid = ANY (indclass)
    WHERE opcname IN ('gin_trgm_ops', 'gist_trgm_ops') AND current_setting('server_version_num')::int < 180000";

/// Versions by [`UsedCollation::name`]. `None` means that the library gives that collation no version. If such a
/// collation does not sort by code point, a further entry describes its order.
pub type CollationVersions = BTreeMap<String, Option<String>>;

#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("unexpected answer about collations")]
    Answer(#[from] tokio_postgres::Error),
}

#[derive(Debug)]
struct UsedCollation {
    database: String,
    oid: u32,
    /// Provider and locale, such as `libc en_US.utf8`. In one image, they determine the version.
    name: String,
    /// The version in the catalog.
    recorded: Option<String>,
    /// The version in this image.
    actual: Option<String>,
    /// The result of [`UNUSUAL_ORDER`] or [`BY_CODE_POINT`], for a UTF-8 database's default that has no version.
    order: Option<String>,
    /// Qualified names by OID.
    indexes: BTreeMap<u32, String>,
}

impl UsedCollation {
    fn from_row(database: &str, row: &Row) -> Result<Self, SurveyError> {
        let provider = match row.try_get("provider")? {
            "c" => "libc",
            "i" => "icu",
            "b" => "builtin",
            other => other,
        };
        Ok(Self {
            database: database.to_owned(),
            oid: DEFAULT_COLLATION,
            name: format!("{provider} {}", row.try_get::<_, RawText>("locale")?),
            recorded: row.try_get::<_, Option<RawText>>("recorded")?.as_ref().map(RawText::to_string),
            actual: row.try_get("actual")?,
            order: None,
            indexes: BTreeMap::new(),
        })
    }

    fn order_key(&self) -> String {
        format!("the order of {}", self.name)
    }

    fn order_change(&self, previous: &CollationVersions) -> Option<String> {
        let (key, to) = (self.order_key(), self.order.as_deref()?);
        let from = previous.get(&key).and_then(Option::as_deref).unwrap_or(BY_CODE_POINT);
        (from != to).then(|| format!("{key} from {from} to {to}"))
    }
}

/// The used collations of all databases.
#[derive(Debug, Default)]
pub struct CollationSurvey {
    used: Vec<UsedCollation>,
    trigram_indexes: BTreeSet<String>,
    /// A database that could not be read, so that only its default collation is known.
    pub unread: Option<(String, SurveyError)>,
}

impl CollationSurvey {
    /// Works on a standby too. Of a database with `ALLOW_CONNECTIONS false`, only the default is read.
    pub async fn read(layout: &Layout) -> Result<Self, SurveyError> {
        let databases = Session::open_unconverted(layout, SUPERUSER.as_bytes(), SQL_TIMEOUT)
            .await?
            .rows("read the default collations", DEFAULTS, &[])
            .await?;
        let mut survey = Self::default();
        for row in databases {
            let name: RawText = row.try_get("datname")?;
            let mut default = UsedCollation::from_row(&name.to_string(), &row)?;
            if row.try_get("datallowconn")? {
                match read_database(layout, &name, &mut default, &mut survey.trigram_indexes).await {
                    Ok(named) => survey.used.extend(named),
                    Err(error) => survey.unread = Some((default.database.clone(), error)),
                }
            }
            survey.used.push(default);
        }
        Ok(survey)
    }

    /// The unread database and the server's message, if later surveys will fail too.
    pub fn refusing_database(&self) -> Option<(&str, &str)> {
        // The database was dropped or closed during the survey.
        const GONE: [SqlState; 2] =
            [SqlState::UNDEFINED_DATABASE, SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE];
        let (database, SurveyError::Connect(error)) = self.unread.as_ref()? else { return None };
        let refusal = error.lasting_refusal().filter(|refusal| !GONE.contains(refusal.code()))?;
        Some((database, refusal.message()))
    }

    /// The versions that have ordered the data. Where the catalog and this image differ, each may have ordered a
    /// part of an index. The entry then names both, so that no image matches it.
    pub fn versions_of_data(&self) -> CollationVersions {
        let mut versions: CollationVersions = self
            .used
            .iter()
            .map(|it| (it.name.clone(), it.actual.clone()))
            .chain(self.unusual_orders())
            .collect();
        for used in self.differing() {
            let [recorded, actual] = [&used.recorded, &used.actual].map(|it| it.as_deref().unwrap_or("none"));
            versions.insert(used.name.clone(), Some(format!("a mix of {recorded} and {actual}")));
        }
        versions
    }

    /// This image's versions, where they differ from the catalog's.
    pub fn unrecorded_versions(&self) -> CollationVersions {
        self.differing().map(|it| (it.name.clone(), it.actual.clone())).chain(self.unusual_orders()).collect()
    }

    /// The OIDs of the indexes in `database` whose collation has another version than the catalog says.
    pub fn suspect_indexes(&self, database: &str) -> Vec<u32> {
        self.differing()
            .filter(|it| it.database == database)
            .flat_map(|it| it.indexes.keys().copied())
            .collect()
    }

    /// Compares this image with the catalog, which records no orders.
    pub fn change_from_catalog(&self) -> Option<CollationChange> {
        self.change_from(&self.unusual_orders().collect())
    }

    /// Compares this image with the one whose [`Self::unrecorded_versions`] are `previous`.
    pub fn change_from(&self, previous: &CollationVersions) -> Option<CollationChange> {
        let mut change = CollationChange::default();
        for used in &self.used {
            let before = previous.get(&used.name).unwrap_or(&used.recorded);
            if *before != used.actual {
                let [from, to] = [before, &used.actual].map(|it| it.as_deref().unwrap_or("none"));
                change.collations.insert(format!("{} from {from} to {to}", used.name));
                change.indexes.extend(used.indexes.values().cloned());
            } else if let Some(order) = used.order_change(previous) {
                change.collations.insert(order);
                change.indexes.extend(used.indexes.values().cloned());
            }
        }
        (!change.collations.is_empty()).then_some(change)
    }

    /// Lists the indexes that can miss rows on another kind of processor, if there are any.
    pub fn unportable_indexes(&self) -> Option<String> {
        (!self.trigram_indexes.is_empty()).then(|| shorten(&self.trigram_indexes, ""))
    }

    fn unusual_orders(&self) -> impl Iterator<Item = (String, Option<String>)> {
        let unusual = self.used.iter().filter(|it| it.order.as_deref().is_some_and(|it| it != BY_CODE_POINT));
        unusual.map(|it| (it.order_key(), it.order.clone()))
    }

    fn differing(&self) -> impl Iterator<Item = &UsedCollation> {
        self.used.iter().filter(|it| it.recorded != it.actual)
    }
}

/// Adds its indexes to a database's `default` collation, and returns the other collations in use.
async fn read_database(
    layout: &Layout,
    name: &RawText,
    default: &mut UsedCollation,
    trigram_indexes: &mut BTreeSet<String>,
) -> Result<Vec<UsedCollation>, SurveyError> {
    let session = Session::open_unconverted(layout, name.as_ref(), SQL_TIMEOUT).await?;
    if default.actual.is_none() {
        for row in session.rows("probe the sort order", UNUSUAL_ORDER, &[]).await? {
            default.order = Some(row.try_get::<_, Option<&str>>(0)?.unwrap_or(BY_CODE_POINT).to_owned());
        }
    }
    for row in session.rows("list the trigram indexes", TRIGRAM_INDEXES, &[]).await? {
        trigram_indexes.insert(row.try_get::<_, RawText>(0)?.to_string());
    }
    let mut indexes = BTreeMap::<u32, BTreeMap<u32, String>>::new();
    for row in session.rows("read the collations of indexes", INDEXES, &[]).await? {
        let index: RawText = row.try_get(2)?;
        indexes.entry(row.try_get(0)?).or_default().insert(row.try_get(1)?, index.to_string());
    }
    default.indexes = indexes.remove(&DEFAULT_COLLATION).unwrap_or_default();
    let of_indexes: Vec<u32> = indexes.keys().copied().collect();
    let mut named = Vec::new();
    for row in session.rows("read the collations in use", NAMED, &[&of_indexes]).await? {
        let oid = row.try_get("oid")?;
        let indexes = indexes.remove(&oid).unwrap_or_default();
        named.push(UsedCollation { oid, indexes, ..UsedCollation::from_row(&default.database, &row)? });
    }
    Ok(named)
}

/// Collations with another version, and the indexes that depend on them. `Display` shortens both lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CollationChange {
    pub collations: BTreeSet<String>,
    pub indexes: BTreeSet<String>,
}

impl std::fmt::Display for CollationChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const IN_LOG: &str = " in the member's log";
        write!(f, "the image changes the version of collations ({})", shorten(&self.collations, IN_LOG))?;
        if self.indexes.is_empty() {
            write!(f, ", so text may sort differently, although no index was found to depend on them")
        } else {
            write!(
                f,
                ", so these indexes can miss rows and admit duplicates: {}",
                shorten(&self.indexes, IN_LOG)
            )
        }
    }
}

fn shorten(names: &BTreeSet<String>, place_of_rest: &str) -> String {
    let mut length = 0;
    let fits = |name: &&str| {
        length += name.chars().count() + ", ".len();
        length <= MAX_LIST_CHARS
    };
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let shown = names.iter().copied().take_while(fits).count();
    text::name_some(&names, shown) + if shown < names.len() { place_of_rest } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_about_many_indexes_fits_into_the_status() {
        let many: BTreeSet<String> = (1000..2000).map(|number| format!("app.{number}")).collect();
        let text = CollationChange { collations: many.clone(), indexes: many }.to_string();
        assert!(text.len() < 750 && text.ends_with("app.1027 and 972 more in the member's log"), "{text}");
    }

    #[test]
    fn an_unusual_order_differs_only_from_another_image() {
        let [usual, unusual] = [BY_CODE_POINT, "1d400 < 41"].map(|order| {
            let used = UsedCollation {
                database: "app".into(),
                oid: DEFAULT_COLLATION,
                name: "libc C.UTF-8".into(),
                recorded: None,
                actual: None,
                order: Some(order.into()),
                indexes: BTreeMap::new(),
            };
            CollationSurvey { used: vec![used], ..CollationSurvey::default() }
        });
        assert_eq!(unusual.change_from_catalog(), None);
        for noted in [CollationSurvey::unrecorded_versions, CollationSurvey::versions_of_data] {
            assert_eq!(unusual.change_from(&noted(&unusual)), None);
            assert!(
                unusual.change_from(&noted(&usual)).is_some()
                    && usual.change_from(&noted(&unusual)).is_some()
            );
        }
    }

    #[test]
    fn a_new_catalog_does_not_hide_an_earlier_mismatch() {
        let survey = |recorded: &str, actual: &str| {
            let used = UsedCollation {
                database: "app".into(),
                oid: DEFAULT_COLLATION,
                name: "icu de".into(),
                recorded: Some(recorded.into()),
                actual: Some(actual.into()),
                order: None,
                indexes: BTreeMap::new(),
            };
            CollationSurvey { used: vec![used], ..CollationSurvey::default() }
        };
        assert_eq!(survey("2", "2").change_from(&survey("2", "2").versions_of_data()), None);
        for new in ["1", "2"] {
            assert!(survey(new, new).change_from(&survey("1", "2").versions_of_data()).is_some());
        }
    }
}
