//! Finds the directories of earlier tenures. Only users delete them, so the status names those that are left.

use std::collections::BTreeSet;
use std::time::Duration;

use api::Repository;
use ha::BackupDirectory;
use ha::site::{StartNotice, Tenure};

use super::TICK;
use crate::backups::open;
use crate::backups::reading::directories;
use crate::member::Member;
use crate::sites::SiteContext;
use crate::sites::shared::{DirectoryListing, DirectoryListings};

/// Listing costs money, and directories seldom go.
const INTERVAL: Duration = Duration::from_secs(300);
/// The status has room for this many.
const MAX_NAMED: usize = 32;

pub(super) async fn keep_listing(context: &SiteContext, store: &Repository) {
    loop {
        tokio::time::sleep(TICK).await;
        let record = context.protocol.last_known_record();
        let tenure = record.and_then(|it| Some(it.start_notice()?.tenure.number)).unwrap_or(1);
        if tenure == 1 || !context.site.duties.borrow().is_reporter {
            continue;
        }
        match Box::pin(list(context, store)).await {
            Ok(names) => context.site.update(|facts| {
                facts.directories.insert(store.name.clone(), DirectoryListing { tenure, names });
            }),
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "the directories could not be listed");
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn list(member: &Member, store: &Repository) -> anyhow::Result<Vec<String>> {
    let root = open(&member.backups, store, None, &format!("directories-{}", store.name)).await?;
    directories::list(&root).await
}

/// The newest comes first. An ancestor's directory counts as present until every store has shown otherwise.
pub(super) fn find_earlier<'a>(
    start: &StartNotice,
    own_uid: &str,
    stores: impl IntoIterator<Item = &'a str>,
    listings: &DirectoryListings,
) -> Vec<String> {
    let ancestors = || start.ancestors.iter().map(|it| &it.tenure);
    let mut sites = BTreeSet::from([own_uid, start.origin.as_str(), start.tenure.cluster_uid.as_str()]);
    sites.extend(ancestors().map(|it| it.cluster_uid.as_str()));
    let mut found = Vec::new();
    for listing in stores.into_iter().map(|store| listings.get(store)) {
        let unlisted = ancestors().filter(|it| listing.is_none_or(|listing| it.number >= listing.tenure));
        found.extend(unlisted.map(Tenure::directory));
        found.extend(listing.iter().flat_map(|it| &it.names).map(|name| BackupDirectory::parse(name)));
    }
    found.retain(|it| it.tenure < start.tenure.number && sites.contains(it.cluster_uid.as_str()));
    let oldest_first: BTreeSet<_> = found.iter().map(|it| (it.tenure, it.to_string())).collect();
    oldest_first.into_iter().rev().take(MAX_NAMED).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use ha::site::Ancestor;
    use ha::{Lsn, Position, Timeline};

    use super::*;

    #[test]
    fn a_directory_is_named_until_no_store_has_it() {
        let tenure =
            |number, uid: &str| Tenure { number, cluster_uid: uid.into(), major: 17, is_upgraded: false };
        let fork = Position { timeline: Timeline(1), lsn: Lsn(1) };
        let start = StartNotice {
            tenure: tenure(3, "east"),
            site: "east".to_owned(),
            system_identifier: 1,
            origin: "east".to_owned(),
            ancestors: [tenure(1, "east"), tenure(2, "west")].map(|tenure| Ancestor { tenure, fork }).into(),
        };
        let names = ["another", "east-t03", "west-t02"].map(str::to_owned).into();
        let listings = DirectoryListings::from([("a".to_owned(), DirectoryListing { tenure: 3, names })]);
        assert_eq!(find_earlier(&start, "east", ["a"], &listings), ["west-t02"]);
        assert_eq!(find_earlier(&start, "east", ["a", "silent"], &listings), ["west-t02", "east"]);
    }
}
