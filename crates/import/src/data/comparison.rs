//! Says how a copy differs from its source.

use std::collections::BTreeMap;

use super::inventory::Inventory;
use crate::ImportFailure;
use crate::globals::Changes;
use crate::survey::{Obstacle, Obstacles};

/// A dump leaves an extension's tables to `CREATE EXTENSION`, also those that were added to it later.
pub(super) fn check_extension_tables(
    database: &str,
    source: &Inventory,
    trial: &Inventory,
) -> Result<(), Obstacles> {
    let (present, mut lost) = (trial.by_label(), BTreeMap::<_, Vec<_>>::new());
    // The restore reports why an extension cannot be created.
    let was_created = |name: &str| present.keys().any(|label| label.lossy() == format!("extension {name}"));
    for table in source.objects.iter().filter(|it| !present.contains_key(&it.label)) {
        if let Some((extension, name)) = table.extension.clone().zip(table.undumped.clone())
            && was_created(&extension)
        {
            lost.entry(extension).or_default().push(name);
        }
    }
    let obstacle =
        |(extension, tables)| Obstacle::AddedTables { database: database.to_owned(), extension, tables };
    let obstacles: Vec<_> = lost.into_iter().map(obstacle).collect();
    if obstacles.is_empty() { Ok(()) } else { Err(Obstacles(obstacles)) }
}

/// Fails if a user's table lacks rows. An extension's rows may depend on its version.
pub(super) fn compare(
    database: &str,
    source: &Inventory,
    copy: &Inventory,
    changes: &mut Changes,
) -> Result<(), ImportFailure> {
    let (present, wanted, found) = (copy.by_label(), source.rows(), copy.rows());
    let (mut missing, mut other) = (Vec::new(), Vec::new());
    for (label, object) in source.by_label() {
        let name = label.lossy();
        let Some(copied) = present.get(label) else {
            missing.push(name);
            continue;
        };
        if let Some((was, is)) =
            object.version.as_ref().zip(copied.version.as_ref()).filter(|(was, is)| was != is)
        {
            other.push(format!("{name}: version {was} became {is}"));
        }
        match (wanted.get(label), found.get(label).copied().flatten().unwrap_or_default()) {
            (Some(&Some(wanted)), found) if found < wanted && object.extension.is_none() => {
                return Err(ImportFailure::MissingRows { table: text::printable(&name), found, wanted });
            }
            (Some(&Some(wanted)), found) if found != wanted => {
                other.push(format!("{name}: {wanted} rows became {found}"));
            }
            (Some(None), _) => other.push(format!("{name}: unreadable on the source")),
            _ => {}
        }
    }
    changes.note_each(database, &missing, "the copy lacks these, so create those that you need");
    changes.note_each(database, &other, "these may differ from the source");
    note_standard_rows(database, source, changes);
    Ok(())
}

/// A change to a row that comes with an extension is in no dump, and equal counts do not show it.
fn note_standard_rows(database: &str, source: &Inventory, changes: &mut Changes) {
    let rows = source.rows();
    let mut by_extension = BTreeMap::<_, Vec<_>>::new();
    for (label, table) in source.by_label() {
        let is_empty =
            rows.get(table.counts_for.as_ref().unwrap_or(label)).is_none_or(|count| *count == Some(0));
        if table.has_standard_rows && !is_empty {
            by_extension.entry(&table.extension).or_default().push(label.lossy());
        }
    }
    // A note shows only its first names, so one extension with many tables must not hide another.
    for tables in by_extension.values() {
        changes.note_each(
            database,
            tables,
            "the rows that come with an extension were neither copied nor compared, so repeat any change that you \
             made to them in",
        );
    }
}
