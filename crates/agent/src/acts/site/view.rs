//! Tells the protocol what the settings and the tasks say about the site.

use api::site::SiteRemoval;
use ha::Record;
use ha::site::Departure;

use super::group::{Group, Listing};

pub(super) fn departure(removal: &SiteRemoval, group: &Group, record: Option<&Record>) -> Departure {
    let own_notice = record.and_then(Record::start_notice);
    let counts =
        |listing: &Listing| !listing.is_partial && listing.notices().any(|it| Some(&it.start) == own_notice);
    let listed_at = |name: &String| {
        let (_, listing) = group.listings().find(|(store, _)| *store == name)?;
        counts(listing).then_some(listing.began)
    };
    Departure { remaining_listed_at: removal.remaining_repositories.iter().map(listed_at).collect() }
}
