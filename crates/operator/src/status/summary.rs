//! The conditions `Stalled` and `Reconciling`. Helm and Flux read only these and `Ready`.
//!
//! Both take an object without a status for done, so every kind has the default `observedGeneration: -1`.
//! `Ready` stays true during a roll-out, because alerts and scripts take it to mean that writes succeed.

use api::{
    RefusalCode,
    conditions::{reasons, types},
    major_upgrade::ObstacleCode,
};
use kubernetes::{conditions::WantedCondition, record::RecordRead};

use super::inputs::StatusInputs;

/// Repeats the first of `conditions` that needs a user, or else the first that is worth waiting for.
pub(super) fn summarise(
    inputs: &StatusInputs<'_>,
    conditions: &[WantedCondition],
) -> Option<WantedCondition> {
    [types::STALLED, types::RECONCILING].into_iter().find_map(|type_| {
        let cause = conditions.iter().find(|condition| classify(inputs, condition) == Some(type_))?;
        Some(WantedCondition::new(type_, true, &cause.reason, &cause.message))
    })
}

/// Flux may roll back or uninstall a stalled release, so whatever can pass by itself is only `Reconciling`.
fn classify(inputs: &StatusInputs<'_>, condition: &WantedCondition) -> Option<&'static str> {
    let is_tampered = matches!(inputs.observed.objects.record, RecordRead::Tampered { .. });
    let is_check = inputs.observed.cluster.spec.update.major.as_ref().is_some_and(|it| it.check_only);
    let status = condition.status.or((condition.type_ == types::READY).then_some(false))?;
    match (condition.type_.as_str(), status, condition.reason.as_str()) {
        (_, _, reasons::STOPPED | reasons::PAUSED | reasons::DRAINING | reasons::REPLAY_REFUSED) => None,
        (types::SPEC_VALID, false, reasons::PARAMETERS_REFUSED)
            if !are_current_parameters_refused(inputs) =>
        {
            Some(types::RECONCILING)
        }
        // Another controller may be about to write the Secret.
        (types::SPEC_VALID, false, reasons::PASSWORD_MISSING) => Some(types::RECONCILING),
        (types::READY, false, reasons::RECORD_LOST) if is_tampered => Some(types::STALLED),
        (types::READY, false, reasons::CANNOT_INITIALISE) if super::import::is_given_up(inputs.observed) => {
            Some(types::STALLED)
        }
        (types::SITE_CONFLICT, true, _) if inputs.observed.facts.leadership.is_uninitialised() => {
            Some(types::STALLED)
        }
        // A check that lists obstacles has done what the spec asks.
        (types::UPGRADE_BLOCKED, true, _) if is_check => None,
        (types::UPGRADE_BLOCKED, true, reason) if reason == ObstacleCode::AttemptFailed.as_str() => {
            Some(types::STALLED)
        }
        (types::SPEC_VALID, false, _)
        | (types::ROLL_OUT_HALTED, true, _)
        | (types::READY, false, reasons::RESTORE_SKIPPED | reasons::IMPORT_INCOMPLETE) => {
            Some(types::STALLED)
        }
        (types::READY | types::PROXY_READY, false, _)
        | (types::PROGRESSING | types::UPGRADE_BLOCKED, true, _)
        | (types::CERTIFICATES_VALID, false, reasons::CERTIFICATE_REFUSED)
        | (types::DEGRADED, true, reasons::MEMBERS_MISSING | reasons::SIDE_CAR_NOT_READY) => {
            Some(types::RECONCILING)
        }
        _ => None,
    }
}

/// A member's refusal outlives the spec that it was about, and must not fail the release that corrects it.
/// A missing Secret does not count, because another controller may be about to create it.
fn are_current_parameters_refused(inputs: &StatusInputs<'_>) -> bool {
    inputs.reported_members().iter().any(|member| {
        member.observed_generation >= inputs.observed.cluster.metadata.generation
            && member
                .refusal()
                .is_some_and(|(code, _)| code != RefusalCode::HbaSecret && !inputs.is_left_to_upgrade(code))
    })
}
