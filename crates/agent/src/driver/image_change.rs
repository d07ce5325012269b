//! Tells the SIGTERM with which a major upgrade changes the container's image from the one that ends a pod.
//!
//! Clients wait for the new container, so the old one ends as soon as PostgreSQL has stopped.
//!
//! A container cannot see the name of its image, and the settings change at another time than the image. So
//! the agent recognizes the new image by its programs, and the old image must not contain the new version.

use std::time::Duration;

use api::MemberSettings;
use ha::{Instant, RecordView, View};

use crate::protocol_state::record::RecordClient;

/// Without an answer from the API server, SIGTERM has its usual meaning after this time.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct ImageChange {
    signalled_at: Option<Instant>,
}

impl ImageChange {
    /// Hides SIGTERM from the protocol until a converted member has read the record again. The signal can overtake
    /// the news of the commit.
    pub(super) fn defer_termination(&mut self, view: &mut View, record: &RecordClient, now: Instant) {
        if !view.terminating || view.upgrade.converted.is_none() || is_due(view) {
            return;
        }
        let signalled_at = *self.signalled_at.get_or_insert_with(|| {
            record.request_read();
            now
        });
        let is_read =
            matches!(view.record, RecordView::Known { confirmed_at, .. } if confirmed_at >= signalled_at);
        view.terminating = is_read || now.since(signalled_at) >= READ_TIMEOUT;
    }
}

/// Whether the volume has the record of an upgrade beyond this container's version.
pub(super) fn is_due(view: &View) -> bool {
    let upgraded = view.promise.last_record.as_ref().and_then(|record| record.upgraded.as_ref());
    upgraded.zip(view.upgrade.major).is_some_and(|(upgraded, own)| own < upgraded.major)
}

/// What ends the pause if the operator is down. Only the members can write that into the status then.
pub(super) fn remedy(view: &View, wanted: &MemberSettings) -> Option<String> {
    let upgrade = wanted.upgrade.as_ref().filter(|_| is_due(view) && view.upgrade.converted.is_some())?;
    let command =
        api::major_upgrade::image_command(&wanted.cluster.namespace, &wanted.cluster.name, &upgrade.image);
    Some(format!(
        "its data is upgraded to PostgreSQL {}, and it waits for the new image; if the operator is down, run: {command}",
        upgrade.to
    ))
}
