//! The status of a PostgresRole or PostgresDatabase.

use api::{
    databases::{self, Applied, ObjectStatus},
    health::{Kind, Reason, WantedCondition, merge},
};
use jiff::Timestamp;

use super::resource::{Resource, ResourceRefusal};

#[derive(Clone, Debug)]
pub(super) enum ResourceOutcome<'a> {
    /// The operator refuses the resource, and does not ask the leader to create it.
    Refused(ResourceRefusal),
    /// The resource is in the list of roles and databases that the leader is asked to create.
    Requested {
        digest: String,
        /// The leader's last report on this resource. It may be about an older version of the resource.
        report: Option<&'a Applied>,
        awaited: Awaited,
        /// Further conditions for a resource that is ready.
        hints: Vec<WantedCondition>,
    },
}

/// What a resource waits for until a leader has reported on it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Awaited {
    Leader,
    /// The cluster is a standby site.
    Takeover,
}

/// For a role, `secret` names the Secret with its login credentials.
pub(super) fn status(
    resource: &Resource,
    cluster: &str,
    secret: Option<String>,
    outcome: &ResourceOutcome<'_>,
    now: Timestamp,
) -> ObjectStatus {
    let before = &resource.status;
    let name = &resource.name;
    let observed_generation = resource.metadata.generation;
    let (reported, mut wanted) = match outcome {
        ResourceOutcome::Refused(refusal) => {
            let mut wanted = vec![ready(false, refusal.reason, refusal.message.clone())];
            if refusal.is_final {
                wanted.push(WantedCondition::new(Kind::Stalled, true, refusal.reason, &refusal.message));
            }
            (None, wanted)
        }
        ResourceOutcome::Requested { digest, report, awaited, hints } => {
            match report.filter(|report| report.digest == *digest) {
                // The status holds an earlier leader's report on this request. Keep it until the current
                // leader reports.
                None if before.reported.as_ref() == Some(digest) => {
                    return ObjectStatus { observed_generation, secret, ..before.clone() };
                }
                None => (None, vec![waiting(resource, cluster, *awaited)]),
                Some(applied @ Applied { error: Some(error), .. }) => {
                    let refused = ready(false, Reason::RefusedByPostgreSQL, error.clone());
                    (Some(digest.clone()), [refused].into_iter().chain(rights_differ(applied)).collect())
                }
                Some(applied) => {
                    let mut wanted = vec![ready(
                        true,
                        Reason::Applied,
                        created_message(resource, secret.as_deref(), applied),
                    )];
                    wanted.extend_from_slice(hints);
                    wanted.extend(rights_differ(applied));
                    if applied.other_password {
                        wanted.push(other_password(name, secret.as_deref().unwrap_or_default()));
                    }
                    if let Some(why) = &applied.unexpected_role {
                        let (type_, reason) = (Kind::RoleOfOtherNamespace, Reason::KeptFromBefore);
                        wanted.push(WantedCondition::new(type_, true, reason, why));
                    }
                    (Some(digest.clone()), wanted)
                }
            }
        }
    };
    if resource.is_deleted() && resource.drops {
        for condition in wanted.iter_mut().filter(|condition| condition.type_ == Kind::Ready) {
            condition.message = deletion_waits(resource, &condition.message);
        }
    }
    let conditions = merge(&before.conditions, wanted, observed_generation, now);
    ObjectStatus { observed_generation, secret, reported, conditions }
}

fn ready(status: bool, reason: Reason, message: String) -> WantedCondition {
    WantedCondition::new(Kind::Ready, status, reason, message)
}

fn rights_differ(applied: &Applied) -> Option<WantedCondition> {
    let differences = applied.differences.as_ref()?;
    Some(WantedCondition::new(Kind::RightsDiffer, true, Reason::KeptFromBefore, differences))
}

fn created_message(resource: &Resource, secret: Option<&str>, applied: &Applied) -> String {
    let (kind, name) = (resource.kind.name(), &resource.name);
    match (resource.kind, secret, &applied.in_extensions) {
        (databases::Kind::Role, Some(secret), _) => {
            format!("the {kind} {name:?} exists; applications connect with the Secret {secret}")
        }
        (_, _, Some(names)) => format!("the {kind} {name:?} exists; its schema extensions has {names}"),
        _ => format!("the {kind} {name:?} exists"),
    }
}

fn deletion_waits(resource: &Resource, why: &str) -> String {
    let (kind, name) = (resource.kind.name(), &resource.name);
    format!(
        "the deletion waits until the {kind} {name:?} is dropped: {why}; to keep the {kind} and end the deletion now, set \
         spec.deletionPolicy to Retain"
    )
}

fn waiting(resource: &Resource, cluster: &str, awaited: Awaited) -> WantedCondition {
    let kind = resource.kind.name();
    let done = if resource.is_deleted() { "dropped" } else { "made" };
    let not_yet = format!("the leader of {cluster} has not {done} this {kind} yet");
    let message = match awaited {
        Awaited::Leader => format!("{not_yet}; it does so as soon as it accepts writes"),
        Awaited::Takeover => format!(
            "{cluster} is the standby site, and applies this resource when it takes over; until then, make \
             or change the {kind} at the active site"
        ),
    };
    ready(false, Reason::Waiting, message)
}

fn other_password(role: &str, secret: &str) -> WantedCondition {
    let message = format!(
        "SQL has given the role {role:?} another password, NOLOGIN or a VALID UNTIL in the past, and that stays; so the Secret \
         {secret} may not log in. For a password, write the role's password, or a new one, under the key password of a Secret, \
         and name that in spec.passwordSecret; to unlock the role, run ALTER ROLE {role:?} LOGIN VALID UNTIL 'infinity'"
    );
    WantedCondition::new(Kind::PasswordsDiffer, true, Reason::ChangedBySql, message)
}
