//! Checks the parts of `spec.backup` that its schema cannot check.

use api::{Backup, Repository, Store, cron::Cron};

use super::refusal::SpecRefusal;

pub(super) fn find_refusals(backup: &Backup) -> Vec<SpecRefusal> {
    let mut refusals = Vec::new();
    for (index, repository) in backup.repositories.iter().enumerate() {
        let mut earlier = backup.repositories.iter().take(index);
        refusals.extend(earlier.find_map(|earlier| find_conflict(earlier, repository)));
    }
    for (index, schedule) in backup.schedules.iter().flatten().enumerate() {
        refusals.extend(schedule.cron.parse::<Cron>().err().map(|why| SpecRefusal::Cron { index, why }));
        refusals.extend(check_reference(
            backup,
            format!("schedules[{index}]"),
            schedule.repository.as_deref(),
        ));
    }
    if let Some(drill) = &backup.restore_drill {
        refusals.extend(drill.cron.parse::<Cron>().err().map(SpecRefusal::DrillCron));
        refusals.extend(check_reference(backup, "restoreDrill".to_owned(), drill.repository.as_deref()));
    }
    refusals
}

fn find_conflict(one: &Repository, other: &Repository) -> Option<SpecRefusal> {
    if one.name == other.name {
        return Some(SpecRefusal::RepositoryName(one.name.clone()));
    }
    let same_files = one.store().map(Store::location) == other.store().map(Store::location);
    (same_files && !one.read_only && !other.read_only)
        .then(|| SpecRefusal::RepositoryLocation(one.name.clone(), other.name.clone()))
}

/// Refuses a reference to an unknown or read-only repository. `field` is the reference's place in the spec.
fn check_reference(backup: &Backup, field: String, name: Option<&str>) -> Option<SpecRefusal> {
    let name = name?.to_owned();
    if let Some(repository) = backup.repositories.iter().find(|repository| repository.name == name) {
        return repository.read_only.then_some(SpecRefusal::ReadOnlyRepository { field, name });
    }
    let known: Vec<&str> = backup.repositories.iter().map(|repository| &*repository.name).collect();
    Some(SpecRefusal::UnknownRepository { field, name, known: known.join(" or ") })
}
