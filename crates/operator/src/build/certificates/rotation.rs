//! Replaces the cluster's certificate authority in two phases, without a restart (K10).
//!
//! The first phase publishes the new authority (the *successor*) beside the old one. The second phase signs
//! certificates with the successor. The operator signs with it only once the members trust it, and removes
//! the old authority only once no member uses its certificates. A user can exempt members from both checks.
//!
//! All state is in Secrets. One Secret holds the current authority and its successor. The Secret of each
//! certificate also holds the *bundle*, which lists the trusted authorities. A member acknowledges a bundle
//! by reporting a digest of all published certificates in `status.members[].certificates`.
//!
//! The tests are in `tests/reconciliation/rotation.rs`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use pki::{
    Authority, Bundle, Fingerprint, RotationState, RotationStep, acknowledgement_digest, needs_renewal,
    next_rotation_step,
};

use super::{error::CertificateError, proxy};
use crate::{
    build::secrets::text, dereference::objects::CertificateSecrets, digest::short_digest,
    validate::cluster::ValidatedCluster,
};

/// How long clients get to read a new bundle. The operator has to wait a fixed time, because clients cannot
/// acknowledge a bundle. Kubernetes needs 60 to 90 s to update a mounted Secret.
pub const TIME_FOR_CLIENTS: SignedDuration = SignedDuration::from_secs(120);

/// An annotation on the authority's Secret. It holds the time (RFC 3339) when the operator first saw that all
/// members trust the new authority. [`TIME_FOR_CLIENTS`] counts from that time. The annotation is removed
/// when the old authority leaves the bundle.
pub(super) const PUBLISHED_AT: &str = "matriarch.dev/published-at";

/// An annotation on the authority's Secret. A user requests a rotation by setting `matriarch.dev/rotate-ca`.
/// The last handled value is stored here, so that each request causes only one rotation.
pub(super) const ROTATED_FOR: &str = "matriarch.dev/rotated-for";

/// An annotation with the digests of the values before [`ROTATED_FOR`]. A GitOps tool may put one of them back
/// after a request by hand.
const ROTATED_BEFORE: &str = "matriarch.dev/rotated-before";
const REMEMBERED_REQUESTS: usize = 64;

/// The entries of the authority's Secret that hold the current certificate and private key.
pub(super) const CURRENT: (&str, &str) = ("ca.crt", "ca.key");
/// The entries that hold the successor's certificate and private key.
pub(super) const NEXT: (&str, &str) = ("next.crt", "next.key");

/// For each member, the digest of the certificates that the member has loaded, if it has reported one.
pub type Acknowledgements = BTreeMap<String, Option<String>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RotationProgress {
    /// The message for the cluster's status condition, or `None` if no rotation is in progress.
    pub state: Option<String>,
    /// The message for an Event, if a phase has just been completed.
    pub completed: Option<String>,
}

/// The desired state of the authorities.
pub(super) struct Authorities {
    pub(super) current: Authority,
    /// The authority that will sign after the rotation.
    pub(super) next: Option<Authority>,
    /// The value for [`ROTATED_FOR`].
    pub(super) rotated_for: Option<String>,
    /// The value for [`PUBLISHED_AT`].
    pub(super) published_at: Option<Timestamp>,
    /// The authorities that members and clients trust.
    pub(super) bundle: Bundle,
    /// Whether every member trusts the current authority, and clients have had time to load it.
    pub(super) trusted: bool,
    /// Members that the rotation does not wait for, although they have not acknowledged the bundle. The user
    /// lists them in the annotation `rotate-ca-without`.
    left_behind: BTreeSet<String>,
    /// Whether the proxies' Secret lacks the published bundle, so that their time to read it cannot begin.
    is_proxy_behind: bool,
    pub(super) progress: RotationProgress,
}

fn in_progress(state: String) -> RotationProgress {
    RotationProgress { state: Some(state), completed: None }
}

fn listed(names: &BTreeSet<String>) -> String {
    names.iter().cloned().collect::<Vec<_>>().join(", ")
}

/// Advances the rotation by one step. The callback `issuers` takes a set of authorities, and returns those
/// that may have signed a certificate in `existing`.
pub(super) fn rotate(
    cluster: &ValidatedCluster,
    existing: &CertificateSecrets,
    members: &Acknowledgements,
    issuers: &dyn Fn(&BTreeSet<Fingerprint>) -> BTreeSet<Fingerprint>,
    now: Timestamp,
) -> Result<Authorities, CertificateError> {
    let made = |source| CertificateError::Authority(source);
    let stored = existing.authority.as_ref();
    let (current, rotated_for) =
        match stored.map(|secret| read_authority(cluster, secret, CURRENT)).transpose()?.flatten() {
            Some(current) => (current, stored.and_then(|secret| annotation(secret, ROTATED_FOR))),
            None => (Authority::create(&cluster.name, now).map_err(made)?, cluster.rotate_ca.clone()),
        };
    let next = stored.map(|secret| read_authority(cluster, secret, NEXT)).transpose()?.flatten();
    // In a Secret that a user has restored, `CURRENT` and `NEXT` may be equal. Then there is no successor.
    let next = next.filter(|next| next.fingerprint() != current.fingerprint());
    let published = published_bundle(existing);
    let trusts = published.as_ref().map_or_default(Bundle::authorities);
    // A member is *silent* if it has not acknowledged the bundle. The rotation skips the silent members that
    // are listed in the annotation `rotate-ca-without`. They read the current Secrets when they return.
    let silent = silent_members(existing, members);
    let left_behind = &silent & &cluster.rotate_ca_without;
    let silent = &silent - &left_behind;
    let mut in_use = issuers(&trusts);
    let proxies_until = proxy::loading_until(existing, now);
    if !silent.is_empty() || proxies_until.is_some() {
        in_use.extend(&trusts);
    }
    let is_requested = cluster.rotate_ca != rotated_for
        && cluster.rotate_ca.as_ref().is_some_and(|request| !has_begun(stored, request));
    let step = next_rotation_step(&RotationState {
        current: current.fingerprint(),
        renewal_due: is_requested || needs_renewal(current.certificate_pem(), now),
        next: next.as_ref().map(Authority::fingerprint),
        bundle: trusts.clone(),
        members: members
            .keys()
            .filter(|name| !left_behind.contains(*name))
            .map(|name| (name.clone(), (!silent.contains(name)).then(|| trusts.clone())))
            .collect(),
        in_use,
    });
    let trusted = silent.is_empty() && trusts.contains(&current.fingerprint());
    let mut all = match &published {
        Some(published) => published.with(current.certificate_pem()),
        None => Bundle::from_pem(current.certificate_pem()),
    }
    .map_err(CertificateError::Bundle)?;
    if let Some(next) = &next {
        all = all.with(next.certificate_pem()).map_err(CertificateError::Bundle)?;
    }
    let before = published.unwrap_or_else(|| all.clone());
    let mut authorities = Authorities {
        current,
        next,
        rotated_for,
        published_at: stored.and_then(|secret| publication_time(secret, now)),
        bundle: before,
        trusted,
        left_behind,
        is_proxy_behind: proxy::lacks_bundle(existing),
        progress: RotationProgress::default(),
    };
    match step {
        RotationStep::Idle => authorities.published_at = None,
        RotationStep::CreateSuccessor => {
            authorities.next = Some(Authority::create(&cluster.name, now).map_err(made)?);
            authorities.published_at = None;
            authorities.rotated_for = cluster.rotate_ca.clone().or(authorities.rotated_for);
            authorities.progress = RotationProgress {
                state: Some("a new certificate authority was made".to_owned()),
                completed: Some(
                    "a new certificate authority was made and is published beside the old one".to_owned(),
                ),
            };
        }
        RotationStep::PublishBundle(wanted) => {
            authorities.published_at = None;
            let retired = wanted.len() < trusts.len();
            authorities.bundle = all.only(&wanted).map_err(CertificateError::Bundle)?;
            if retired {
                authorities.progress.completed =
                    Some("the old certificate authority is no longer trusted".to_owned());
            } else if !trusts.is_empty() {
                authorities.progress =
                    in_progress("a new certificate authority is being published".to_owned());
            }
        }
        RotationStep::AwaitMembers(missing) => {
            authorities.progress = in_progress(format!(
                "a new certificate authority is published; waiting until {} trusts it",
                listed(&missing)
            ));
        }
        RotationStep::SignWithSuccessor(_) => sign_with_next(cluster, &mut authorities, now),
        // A Secret still holds a certificate of an old authority, after a rotation or after the authority's
        // Secret was lost. The caller replaces that certificate once `trusted` is true. No member is silent,
        // so `trusted` now waits only until clients have had time to read the bundle.
        RotationStep::AwaitCertificates(_) if silent.is_empty() => {
            let waiting = wait_for_clients(cluster, &mut authorities, now);
            authorities.trusted = waiting.is_none();
            authorities.progress = in_progress(waiting.unwrap_or_else(|| replacing(proxies_until)));
        }
        RotationStep::AwaitCertificates(_) => {
            authorities.progress = in_progress(format!(
                "certificates of the new authority are published; waiting until {} uses them",
                listed(&silent)
            ));
        }
    }
    Ok(authorities)
}

/// Ignores a time in the future: it comes from a wrong clock and would stall the rotation.
fn publication_time(authority: &Secret, now: Timestamp) -> Option<Timestamp> {
    annotation(authority, PUBLISHED_AT)?.parse::<Timestamp>().ok().filter(|at| *at <= now)
}

/// Whether the authority's Secret says that a rotation has begun for this value of `rotate-ca`.
pub(crate) fn has_begun(authority: Option<&Secret>, request: &str) -> bool {
    let read = |name| annotation(authority?, name);
    let digest = short_digest(request);
    read(ROTATED_FOR).as_deref() == Some(request)
        || read(ROTATED_BEFORE).is_some_and(|all| all.split_whitespace().any(|it| it == digest))
}

/// The annotation [`ROTATED_BEFORE`] for the Secret that replaces `there` and is `rotated_for` a request.
pub(super) fn earlier_requests(there: &Secret, rotated_for: Option<&str>) -> Option<(String, String)> {
    let replaced = annotation(there, ROTATED_FOR).filter(|last| Some(last.as_str()) != rotated_for);
    let replaced = replaced.map(|request| short_digest(&request));
    let before = annotation(there, ROTATED_BEFORE).unwrap_or_default();
    let all: Vec<&str> =
        replaced.as_deref().into_iter().chain(before.split_whitespace()).take(REMEMBERED_REQUESTS).collect();
    (!all.is_empty()).then(|| (ROTATED_BEFORE.to_owned(), all.join(" ")))
}

fn replacing(proxies_until: Option<Timestamp>) -> String {
    proxies_until.map_or_else(
        || "certificates of the new authority are being made".to_owned(),
        |until| format!("the new certificate authority signs; proxies have until {until:.0} to read their certificates"),
    )
}

/// Makes the successor the current authority, once clients have had time to read the bundle.
fn sign_with_next(cluster: &ValidatedCluster, authorities: &mut Authorities, now: Timestamp) {
    authorities.progress.state = wait_for_clients(cluster, authorities, now);
    if authorities.progress.state.is_some() {
        return;
    }
    let Some(next) = authorities.next.take() else { return };
    authorities.current = next;
    authorities.progress = RotationProgress {
        state: Some("certificates of the new authority are being made".to_owned()),
        completed: Some(format!(
            "{} trusts the new certificate authority; it signs from now on",
            trusting_members(authorities)
        )),
    };
}

fn trusting_members(authorities: &Authorities) -> String {
    if authorities.left_behind.is_empty() {
        "every member".to_owned()
    } else {
        format!("every member but {}", listed(&authorities.left_behind))
    }
}

/// Returns a status message while clients still have time to read the bundle, and `None` afterwards. Their
/// time counts from `published_at`, which the first call sets.
fn wait_for_clients(
    cluster: &ValidatedCluster,
    authorities: &mut Authorities,
    now: Timestamp,
) -> Option<String> {
    if authorities.is_proxy_behind {
        authorities.published_at = None;
        let proxy = api::names::proxy(&cluster.name);
        return Some(format!(
            "a Secret of {proxy} lacks the new certificate authority; see the condition ProxyReady"
        ));
    }
    let published_at = *authorities.published_at.get_or_insert(now);
    let from = published_at.saturating_add(TIME_FOR_CLIENTS).unwrap_or(Timestamp::MAX);
    (now < from).then(|| {
        format!(
            "{} trusts the new certificate authority; clients have until {from:.0} to read it from the Secret {}",
            trusting_members(authorities),
            api::names::app_secret(&cluster.name)
        )
    })
}

/// Returns the members that have not reported the digest of the published certificates. Returns all members
/// if nothing is published yet.
fn silent_members(existing: &CertificateSecrets, members: &Acknowledgements) -> BTreeSet<String> {
    let expected = expected_acknowledgement(existing);
    let is_current = |digest: &Option<String>| digest.is_some() && *digest == expected;
    members.iter().filter(|(_, digest)| !is_current(digest)).map(|(name, _)| name.clone()).collect()
}

/// The digest that a member reports once it uses all published certificates. `None` if a Secret is missing.
pub fn expected_acknowledgement(existing: &CertificateSecrets) -> Option<String> {
    let mut pairs = BTreeMap::new();
    for (kind, secret) in existing.leaves() {
        let secret = secret?;
        pairs.insert(kind, (text(secret, "tls.crt")?, text(secret, "ca.crt")?));
    }
    let pairs =
        pairs.iter().map(|(kind, (certificate, bundle))| (*kind, (&**certificate, &**bundle))).collect();
    acknowledgement_digest(&pairs)
}

/// Returns the authorities that the bundles of *all* certificates have in common. So a new authority counts
/// as published only when every bundle has it. A missing or unreadable bundle is ignored.
fn published_bundle(existing: &CertificateSecrets) -> Option<Bundle> {
    let bundles = existing.leaves().into_iter().filter_map(|(_, secret)| {
        let bundle = text(secret?, "ca.crt")?;
        Bundle::from_pem(&bundle).ok()
    });
    let bundles: Vec<Bundle> = bundles.collect();
    let (first, others) = bundles.split_first()?;
    let common = others.iter().fold(first.authorities(), |common, bundle| &common & &bundle.authorities());
    first.only(&common).ok()
}

fn annotation(secret: &Secret, name: &str) -> Option<String> {
    secret.metadata.annotations.as_ref()?.get(name).cloned()
}

fn read_authority(
    cluster: &ValidatedCluster,
    secret: &Secret,
    (certificate, key): (&str, &str),
) -> Result<Option<Authority>, CertificateError> {
    let Some((certificate, key)) = text(secret, certificate).zip(text(secret, key)) else { return Ok(None) };
    let damaged = |source| CertificateError::Damaged { secret: api::names::ca_secret(&cluster.name), source };
    Authority::from_pem(&certificate, &key).map(Some).map_err(damaged)
}
