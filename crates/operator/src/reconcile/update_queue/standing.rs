//! Finds out whether one cluster wants a place, or has one.

use api::names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use crate::config::Defaults;
use crate::dereference::ObservedCluster;
use crate::dereference::choices::{Choices, Place};
use crate::dereference::facts::MemberFacts;
use crate::validate::choices::{image_in_pod_template, image_of};
use crate::validate::image_update::{ImageUpdate, allowed_update, parse_windows};
use crate::validate::{maintenance_windows, validate};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Outside,
    Waiting { image: String, rank: Rank },
    Placed { place: Place, is_stuck: bool },
}

/// The lowest goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// A bad image would take this cluster down, or it would say little about the image.
    pub(super) is_fragile: bool,
    pub(super) window_end: Timestamp,
}

impl Standing {
    pub(super) fn of(observed: &ObservedCluster, defaults: &Defaults) -> Self {
        let spec = &observed.cluster.spec;
        let stored = observed.objects.templates.as_ref().and_then(Choices::from_config_map);
        let Some(stored) = stored.filter(|_| observed.has_data()) else { return Self::Outside };
        let Some((current, default)) = stored.image.as_ref().zip(defaults.images.get(&stored.version)) else {
            return Self::Outside;
        };
        let follows = spec.instances > 0 && !spec.paused && spec.image.is_none();
        match stored.place.filter(|place| place.image == *default && current == default) {
            Some(place) if place.is_reached => Self::Placed { place, is_stuck: false },
            Some(place) if follows => Self::of_placed(observed, place),
            None if follows && current != default && would_update(observed, defaults, default) => {
                Self::of_outdated(observed, current, default.clone())
            }
            _ => Self::Outside,
        }
    }

    fn of_placed(observed: &ObservedCluster, place: Place) -> Self {
        let (mut are_all_ready, mut is_any_unready) =
            (observed.facts.missing_in_any_pool().is_empty(), !observed.facts.missing_members().is_empty());
        let wanted = image_in_pod_template(&observed.cluster).unwrap_or_else(|| place.image.clone());
        for pod in &observed.objects.pods {
            let image = observed
                .objects
                .declared_spec(pod)
                .and_then(|pod| image_of(&pod.containers, names::CONTAINER));
            let is_new = image.as_ref() == Some(&wanted);
            let is_ready = observed.facts.member(&pod.name_any()).is_some_and(MemberFacts::is_pod_ready);
            are_all_ready &= is_new && is_ready;
            is_any_unready |= is_new && (!is_ready || has_restarted(pod));
        }
        // Pods with an image of their own say nothing about the default.
        if are_all_ready && wanted != place.image {
            return Self::Outside;
        }
        let is_halted = observed.objects.template_memory().given_up.is_some()
            || observed
                .facts
                .pools
                .iter()
                .any(|it| observed.objects.pool_memory(&it.id, it.role).given_up.is_some());
        Self::Placed {
            place: Place { is_reached: are_all_ready, ..place },
            is_stuck: is_halted || is_any_unready,
        }
    }

    fn of_outdated(observed: &ObservedCluster, current: &str, image: String) -> Self {
        let proved =
            observed.objects.last_good_pod().and_then(|pod| image_of(&pod.containers, names::CONTAINER));
        // The correction of an unfinished roll-out never waits. It counts, because it may be as bad.
        if proved.is_some_and(|proved| proved != current)
            && image_in_pod_template(&observed.cluster).is_none()
        {
            return Self::granted(image, observed.now);
        }
        let windows = parse_windows(&observed.cluster).unwrap_or_default();
        let rank = Rank {
            is_fragile: observed.facts.wanted_electable().len() < 2
                || !observed.facts.missing_members().is_empty(),
            window_end: maintenance_windows::closing_time(&windows, observed.now).unwrap_or(Timestamp::MAX),
        };
        Self::Waiting { image, rank }
    }

    pub(super) fn granted(image: String, granted_at: Timestamp) -> Self {
        Self::Placed { place: Place { image, granted_at, is_reached: false }, is_stuck: false }
    }
}

/// A pod that keeps crashing may happen to be ready when it is looked at.
fn has_restarted(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    containers.any(|it| it.name == names::CONTAINER && it.restart_count > 0)
}

/// Whether the operator would now begin to roll out `image` by itself, if there were no queue.
fn would_update(observed: &ObservedCluster, defaults: &Defaults, image: &str) -> bool {
    allowed_update(observed) == ImageUpdate::DefaultImage
        && validate(observed, defaults).cluster.is_ok_and(|it| it.image == image)
}
