//! Finds files in the group that should not be there, for the condition `SiteConflict`.

use api::Repository;
use ha::Record;

use crate::clock;
use crate::sites::group::folder::{FileFlaw, Folder};
use crate::sites::group::site_report::TOLERATED_LAG;
use crate::sites::group::{Group, Listing};

pub(super) fn find_conflict(stores: &[Repository], group: &Group, record: &Record) -> Option<String> {
    find_shared_name(group, record).or_else(|| {
        stores.iter().find_map(|store| {
            let listing = group.stores.get(&store.name)?.listing.as_ref()?;
            find_flawed_file(store, &group.name, listing)
                .or_else(|| find_other_database(&store.name, group, listing, record))
        })
    })
}

/// Finds two clusters that both keep reporting as one site. A switchover could hand the database to either.
/// The conflict outlasts the stop of one, because that may be the real site.
pub(in crate::sites) fn find_shared_name(group: &Group, record: &Record) -> Option<String> {
    let now = clock::now();
    group.listings().find_map(|(_, listing)| {
        let live =
            || listing.reports(record).filter(|(it, _)| it.arrivals.has_changed_within(TOLERATED_LAG, now));
        live().find_map(|(folder, one)| {
            let (_, other) = live().find(|(other_folder, other)| {
                one.standing.site == other.standing.site
                    && one.standing.cluster_uid != other.standing.cluster_uid
                    && folder.arrivals.overlaps(other_folder.arrivals)
            })?;
            Some(format!(
                "two clusters report as the site {}, with {} and {} in status.site.clusterUid; delete the \
                 one that is not meant, or create it with another site.name; a switchover is refused \
                 until five minutes after its last report",
                one.standing.site, one.standing.cluster_uid, other.standing.cluster_uid
            ))
        })
    })
}

fn find_flawed_file(store: &Repository, group: &str, listing: &Listing) -> Option<String> {
    listing.folders.values().flat_map(Folder::flaws).find_map(|(file, flaw)| {
        let place = format!("_sites/{group}/{} in the repository {}", file.folder, store.name);
        match flaw {
            FileFlaw::WrongSignature => Some(format!(
                "{place} was written with another key than that in the Secret {}; copy the key of the site \
                 that has the data; if the keys are equal, {}.json there is damaged",
                store.encryption_secret.as_ref()?,
                file.name
            )),
            FileFlaw::Damaged => Some(format!(
                "{}.json below {place} is damaged; unless its site writes it again within a minute, copy \
                 it from another repository, or delete it",
                file.name
            )),
            FileFlaw::Unread(_) => None,
        }
    })
}

fn find_other_database(store: &str, group: &Group, listing: &Listing, record: &Record) -> Option<String> {
    let origin = group.origin(record);
    listing.folders.iter().find_map(|(name, folder)| {
        let notices = folder.notices().filter(|it| Some(&it.start.origin) != origin)?;
        Some(format!(
            "_sites/{}/{name} in the repository {store} belongs to a separate database of the site {}; \
             give each database its own site.group; a standby site must begin without data",
            group.name, notices.start.site
        ))
    })
}
