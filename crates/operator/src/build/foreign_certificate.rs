//! Copies the user's own server certificate (`spec.tls`) into the Secret that members read.
//!
//! Standbys verify the server certificate just as clients do, so a bad certificate would stop replication.
//! The operator therefore checks a new certificate first. If the check fails, the last good certificate stays
//! in use. Shortly before it expires, the operator falls back to a certificate from the cluster's own CA.

use api::{
    Capability, Tls, names,
    tls_keys::{ROOTS, SERVER_NAME},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;

use super::certificates::Certificates;
use crate::{
    build::secrets::{bytes, text},
    dereference::objects::ObservedObjects,
    validate::cluster::ValidatedCluster,
};

/// A certificate is refused if it expires within this time. The margin leaves time to replace it.
const MIN_REMAINING_VALIDITY: SignedDuration = SignedDuration::from_mins(10);

struct ForeignCertificate {
    certificate: String,
    key: String,
    roots: String,
    host: String,
}

/// Replaces the server certificates of members and proxies with the user's certificate, and lets clients trust its CA.
pub fn substitute(
    certificates: &mut Certificates,
    cluster: &ValidatedCluster,
    observed: &ObservedObjects,
    now: Timestamp,
) {
    let Some(tls) = &cluster.spec.tls else { return };
    let current = observed.certificates.server.as_ref();
    let current = current.and_then(|secret| verify(secret, text(secret, ROOTS)?, now).ok());
    // Do not switch to the user's certificate while an older agent could still run. Such an agent expects the
    // certificate to name the leader's host, and would refuse the user's.
    if current.is_none() && !cluster.members_support(Capability::OwnCertificate) {
        return;
    }
    let Some(ForeignCertificate { certificate, key, roots, host }) =
        read(tls, observed, now).ok().or(current)
    else {
        return;
    };
    certificates.bundle.push_str(&roots);
    let data = bytes([("tls.crt", certificate), ("tls.key", key), (ROOTS, roots), (SERVER_NAME, host)]);
    let of_proxy = certificates.proxy.as_mut().map(|proxy| {
        proxy.trust_postgres(&certificates.bundle);
        &mut proxy.server
    });
    for secret in of_proxy.into_iter().chain([&mut certificates.server]) {
        secret.data.get_or_insert_default().extend(data.clone());
        secret.metadata.annotations = None;
    }
}

/// Says why the certificate of `spec.tls` cannot be used, and what to do.
pub fn find_refusal(cluster: &str, tls: &Tls, observed: &ObservedObjects, now: Timestamp) -> Option<String> {
    let is_in_use = observed.certificates.server.as_ref().is_some_and(|secret| text(secret, ROOTS).is_some());
    let waits =
        || (!is_in_use).then(|| "the certificate is used once all members have the present agent".to_owned());
    let why = read(tls, observed, now).err().or_else(waits)?;
    Some(format!(
        "spec.tls: {why}; until then members use the certificate in {}",
        names::server_secret(cluster)
    ))
}

fn read(tls: &Tls, observed: &ObservedObjects, now: Timestamp) -> Result<ForeignCertificate, String> {
    let find = |name: &String| {
        observed.named_secrets.get(name).ok_or_else(|| format!("there is no Secret {name}; create it"))
    };
    let (name, with_roots) = (&tls.secret.name, &tls.ca_secret.as_ref().unwrap_or(&tls.secret).name);
    let roots = text(find(with_roots)?, "ca.crt").filter(|roots| !roots.is_empty()).ok_or_else(|| {
        format!("the Secret {with_roots} has no ca.crt; name one with the root certificate in tls.caSecret")
    })?;
    verify(find(name)?, roots, now).map_err(|why| format!("{why}; correct the Secret {name}"))
}

fn verify(secret: &Secret, roots: String, now: Timestamp) -> Result<ForeignCertificate, String> {
    let (certificate, key) =
        text(secret, "tls.crt").zip(text(secret, "tls.key")).ok_or("tls.crt or tls.key is missing")?;
    let at = |time| {
        pki::verify_foreign_certificate(&certificate, &key, &roots, time)
            .map_err(|error| telemetry::report(&error))
    };
    at(now)?;
    let host = at(now.saturating_add(MIN_REMAINING_VALIDITY).unwrap_or(now))?;
    Ok(ForeignCertificate { certificate, key, roots, host })
}
