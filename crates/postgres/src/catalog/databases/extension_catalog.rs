//! Reads which extensions the image has and which are installed, and orders an extension after those that it
//! requires.

use std::collections::{BTreeMap, BTreeSet};

use super::{DatabaseContents, DatabasesError};
use crate::server::session::{Session, SqlError, column};

/// The versions of each extension that the image can install.
#[derive(Debug, Default)]
pub(super) struct Catalog(BTreeMap<String, Vec<Package>>);

/// One version of an extension, as its control file describes it.
#[derive(Debug)]
pub(super) struct Package {
    pub(super) version: String,
    pub(super) trusted: bool,
    /// The only schema that the extension can be in.
    pub(super) schema: Option<String>,
    requires: Vec<String>,
    pub(super) is_default: bool,
    is_installed: bool,
}

/// An extension that a resource lists, or that a listed one requires.
#[derive(Debug)]
pub(super) struct Needed<'a> {
    pub(super) name: &'a str,
    /// The schema that the resource names.
    pub(super) schema: Option<&'a str>,
    /// The version that the resource names.
    version: Option<&'a str>,
    pub(super) package: &'a Package,
    /// Whether it is not listed, and the script of an untrusted extension will search its schema.
    pub(super) serves_untrusted: bool,
}

impl Needed<'_> {
    /// The version to which the installed extension must be updated.
    pub(super) fn other_version(&self, installed: &Installed) -> Option<&str> {
        self.version.filter(|version| *version != installed.version)
    }
}

impl Catalog {
    pub(super) async fn read(session: &Session) -> Result<Self, SqlError> {
        const WHAT: &str = "list the image's extensions";
        const QUERY: &str = "SELECT name::text, version, trusted, v.schema::text, coalesce(requires::text[], '{}'),
                                    coalesce(version = default_version, false), installed
                               FROM pg_available_extension_versions v JOIN pg_available_extensions USING (name)";
        let mut catalog = Self::default();
        for row in &session.rows(WHAT, QUERY, &[]).await? {
            catalog.0.entry(column(WHAT, row, 0)?).or_default().push(Package {
                version: column(WHAT, row, 1)?,
                trusted: column(WHAT, row, 2)?,
                schema: column(WHAT, row, 3)?,
                requires: column(WHAT, row, 4)?,
                is_default: column(WHAT, row, 5)?,
                is_installed: column(WHAT, row, 6)?,
            });
        }
        Ok(catalog)
    }

    /// Returns `extension` after all that it requires. A requirement that is in `listed` gets the schema and
    /// the version of its entry there.
    pub(super) fn chain<'a>(
        &'a self,
        extension: &'a str,
        listed: &'a DatabaseContents,
    ) -> Result<Vec<Needed<'a>>, DatabasesError> {
        let mut chain = Vec::new();
        self.visit(extension, false, listed, &mut BTreeSet::new(), &mut chain)?;
        Ok(chain)
    }

    fn visit<'a>(
        &'a self,
        name: &'a str,
        for_untrusted: bool,
        listed: &'a DatabaseContents,
        visited: &mut BTreeSet<&'a str>,
        chain: &mut Vec<Needed<'a>>,
    ) -> Result<(), DatabasesError> {
        if !visited.insert(name) {
            return Ok(());
        }
        let entry = listed.extensions.iter().find(|entry| entry.name == name);
        let schema = entry.and_then(|entry| entry.schema.as_deref());
        let version = entry.and_then(|entry| entry.version.as_deref());
        let package = self.package(name, version)?;
        let schema = schema.or(listed.extension_schema.as_deref().filter(|_| package.schema.is_none()));
        let serves_untrusted = for_untrusted && entry.is_none();
        for required in &package.requires {
            self.visit(required, serves_untrusted || !package.trusted, listed, visited, chain)?;
        }
        chain.push(Needed { name, schema, version, package, serves_untrusted });
        Ok(())
    }

    /// The version that is named, or else the installed one, or else the default.
    fn package(&self, name: &str, version: Option<&str>) -> Result<&Package, DatabasesError> {
        let packages = self.0.get(name).ok_or_else(|| DatabasesError::NoExtension(name.to_owned()))?;
        let found = match version {
            Some(version) => packages.iter().find(|package| package.version == version),
            None => packages.iter().max_by_key(|package| (package.is_installed, package.is_default)),
        };
        found.ok_or_else(|| {
            let mut versions: Vec<_> = packages.iter().map(|package| package.version.as_str()).collect();
            versions.sort_unstable();
            DatabasesError::NoExtensionVersion {
                name: name.to_owned(),
                wanted: version.unwrap_or_default().to_owned(),
                available: versions.join(", "),
            }
        })
    }
}

/// An extension in the session's database.
pub(super) struct Installed {
    pub(super) version: String,
    pub(super) schema: String,
    pub(super) owner: String,
}

impl Installed {
    pub(super) async fn read(session: &Session, name: &str) -> Result<Option<Self>, SqlError> {
        const WHAT: &str = "find an extension";
        const QUERY: &str = "SELECT extversion, nspname::text, pg_get_userbyid(extowner)::text
                               FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
                              WHERE extname = $1::text::name";
        let rows = session.rows(WHAT, QUERY, &[&name]).await?;
        let read = |row| {
            Ok(Self {
                version: column(WHAT, row, 0)?,
                schema: column(WHAT, row, 1)?,
                owner: column(WHAT, row, 2)?,
            })
        };
        rows.first().map(read).transpose()
    }
}
