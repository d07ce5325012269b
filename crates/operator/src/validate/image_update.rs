//! Decides when a cluster without `spec.image` gets a newer default image.
//!
//! The operator's default image for a major version follows PostgreSQL's minor releases. Clusters without
//! `spec.image` get the new image when `spec.update` allows it. Once an update has begun, the new image is
//! stored in the cluster's [`Choices`], so the update continues after the maintenance window closes.
//! Upgrading the operator starts no update unless the default image changes (K12).

use api::{
    PostgresCluster, UpdateStrategy,
    health::Reason,
    names::labels,
    requests::{Request as _, RequestReason, Restart},
};
use jiff::{Timestamp, Zoned};

use super::{
    maintenance_windows::{self, MaintenanceWindow},
    refusal::SpecRefusal,
    release::{PostgresRelease, is_same_official_release},
};
use crate::{
    config::Defaults,
    dereference::{ObservedCluster, choices::Choices},
};

/// Which images of a cluster may change now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ImageUpdate {
    /// Both the PostgreSQL and the agent image, because the user requested a restart of all members.
    All,
    /// The PostgreSQL image, if the operator's default has changed. A new PostgreSQL image also brings the
    /// operator's current agent image.
    #[default]
    DefaultImage,
    Postponed(Postponement),
}

/// Why the operator does not begin an update by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postponement {
    /// The `reason` of the status condition that reports the postponement.
    pub reason: Reason,
    /// Completes "it waits ..." in the condition's message, for example "until spec.paused is removed".
    pub until: String,
    /// When the update may begin, if it is only waiting for a maintenance window.
    pub begins: Option<Timestamp>,
}

/// A new default image that is not rolled out yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostponedImage {
    pub image: String,
    /// The image that members run until the roll-out begins.
    pub current: String,
    pub postponement: Postponement,
}

/// How a cluster's image of PostgreSQL compares with the operator's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageReport {
    /// The operator's default image for the cluster's major version.
    pub default: Option<String>,
    /// The PostgreSQL release named by the tag of the `default` image.
    pub newest: Option<PostgresRelease>,
    /// Set while the roll-out of the default image is postponed.
    pub postponed: Option<PostponedImage>,
}

impl ImageReport {
    pub fn new(
        cluster: &PostgresCluster,
        choices: &Choices,
        update: &ImageUpdate,
        defaults: &Defaults,
    ) -> Self {
        let default = defaults.images.get(&choices.version).cloned();
        let newest = default.as_deref().and_then(|image| PostgresRelease::of_image(image, choices.version));
        let postponed = || {
            let (image, current) = (default.clone()?, choices.image.clone()?);
            let postponement = match update {
                _ if choices.upgrade.is_some() => Postponement {
                    reason: Reason::Upgrading,
                    until: "for the end of the major upgrade or its check".to_owned(),
                    begins: None,
                },
                ImageUpdate::Postponed(postponement) => postponement.clone(),
                ImageUpdate::All | ImageUpdate::DefaultImage => return None,
            };
            let is_waiting = cluster.spec.image.is_none()
                && image != current
                && !is_same_official_release(&current, &image);
            is_waiting.then_some(PostponedImage { image, current, postponement })
        };
        Self { newest, postponed: postponed(), default }
    }
}

pub fn parse_windows(cluster: &PostgresCluster) -> Result<Vec<MaintenanceWindow>, SpecRefusal> {
    let texts = cluster.spec.update.maintenance_windows.iter().enumerate();
    texts.map(|(index, text)| text.parse().map_err(|why| SpecRefusal::Window { index, why })).collect()
}

/// Decides which images may change now. If the maintenance windows cannot be parsed, the update is postponed,
/// and `validate_spec` reports the parse error.
pub fn allowed_update(observed: &ObservedCluster) -> ImageUpdate {
    let cluster = &observed.cluster;
    let postponed =
        |reason, until: String| ImageUpdate::Postponed(Postponement { reason, until, begins: None });
    if is_restart_requested(observed) {
        return ImageUpdate::All;
    }
    if observed.running_import().is_some() {
        return postponed(Reason::Importing, "for the end of the import".to_owned());
    }
    if cluster.spec.paused {
        return postponed(Reason::Paused, "until spec.paused is removed".to_owned());
    }
    if cluster.spec.update.strategy == UpdateStrategy::Manual {
        let until = format!(
            "until the annotation {} changes, because spec.update.strategy is manual",
            labels::RESTARTED_AT
        );
        return postponed(Reason::Manual, until);
    }
    let Ok(windows) = parse_windows(cluster) else {
        return postponed(Reason::Refused, "until the spec is accepted".to_owned());
    };
    let admitted = if observed.turn.is_queued {
        postponed(
            Reason::Queued,
            "for its turn, because the operator updates only a few clusters at a time".to_owned(),
        )
    } else {
        ImageUpdate::DefaultImage
    };
    if windows.is_empty() {
        return admitted;
    }
    if !maintenance_windows::is_open(&windows, observed.now) {
        return ImageUpdate::Postponed(until_next_window(&windows, observed.now));
    }
    // If a member is absent or unready, the roll-out would stall and might resume after the window closes.
    let missing = observed.facts.missing_members();
    if missing.is_empty() {
        return admitted;
    }
    postponed(
        Reason::MembersMissing,
        format!("for {} to become ready in a maintenance window", missing.join(", ")),
    )
}

pub fn until_next_window(windows: &[MaintenanceWindow], now: Timestamp) -> Postponement {
    let next = maintenance_windows::next_opening(windows, now);
    let when = next.as_ref().map(|opens| opens.strftime("%a %Y-%m-%d %H:%M %Z").to_string());
    Postponement {
        reason: Reason::OutsideWindow,
        until: format!("for the next maintenance window, which opens on {}", when.unwrap_or_default()),
        begins: next.as_ref().map(Zoned::timestamp),
    }
}

/// Whether the restart annotation has a value that is not in the StatefulSet's pod template yet.
fn is_restart_requested(observed: &ObservedCluster) -> bool {
    // A rollback takes the value out of the template again, but that request has had its images.
    if Restart::status(&observed.cluster).is_some_and(|status| status.reason == RequestReason::RolledBack) {
        return false;
    }
    let requested =
        observed.cluster.metadata.annotations.as_ref().and_then(|all| all.get(labels::RESTARTED_AT));
    let stateful_set = observed.objects.stateful_set.as_ref();
    let of_pods = stateful_set.and_then(|set| {
        let template = set.spec.template.metadata.as_ref()?;
        template.annotations.as_ref()?.get(labels::RESTARTED_AT)
    });
    requested.is_some() && stateful_set.is_some() && requested != of_pods
}
