//! Copies the user's own server certificate (`spec.tls`) into the Secret that members read.
//!
//! Standbys verify the server certificate just as clients do, so a bad certificate would stop replication.
//! The operator therefore checks a new certificate first. If the check fails, the last good certificate stays
//! in use. Shortly before it expires, the operator falls back to a certificate from the cluster's own CA.
//!
//! The operator does not create a cert-manager Certificate itself. Users need their own names and key
//! settings in it, and the operator would need more rights.

use api::{
    Tls, names,
    tls_keys::{ROOTS, SERVER_NAME},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;

use super::Certificates;
use crate::{
    build::secrets::{bytes, hosts, text},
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
    let Some(ForeignCertificate { certificate, key, roots, host }) =
        read(tls, observed, now).ok().or_else(|| in_use(observed, now))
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

/// Copies `offered` into `secret` if it has all the names of the user's certificate there, and the same roots
/// vouch for it. Any other change needs an accepted spec, because clients and proxies must learn of it.
pub(super) fn copy_renewal(secret: &mut Secret, offered: &Secret, now: Timestamp) {
    let old = text(secret, "tls.crt").unwrap_or_default();
    let Some(new) = text(secret, ROOTS).and_then(|roots| verify(offered, roots, now).ok()) else { return };
    let names = pki::CertifiedNames::of(&old).zip(pki::CertifiedNames::of(&new.certificate));
    let keeps_names = names.is_some_and(|(old, new)| old.hosts.iter().all(|host| new.hosts.contains(host)));
    let is_no_worse =
        pki::find_libpq_fault(&new.certificate).is_none() || pki::find_libpq_fault(&old).is_some();
    let end = |pem: &str| pki::validity(pem).ok().map(|validity| validity.not_after);
    if keeps_names && is_no_worse && end(&new.certificate) > end(&old) {
        secret
            .data
            .get_or_insert_default()
            .extend(bytes([("tls.crt", new.certificate), ("tls.key", new.key)]));
    }
}

/// Whether the copy of the user's certificate in `secret` may stay in use.
pub(super) fn is_usable(secret: &Secret, now: Timestamp) -> bool {
    text(secret, ROOTS).is_some_and(|roots| verify(secret, roots, now).is_ok())
}

/// Says why the certificate of `spec.tls` cannot be used, and what to do. The members read `server`.
pub fn find_refusal(
    cluster: &str,
    tls: &Tls,
    server: Option<&Secret>,
    observed: &ObservedObjects,
    now: Timestamp,
) -> Option<String> {
    let is_in_use = server.is_some_and(|secret| text(secret, ROOTS).is_some());
    let waits = || {
        (!is_in_use).then(|| "the certificate is used once all members have the present agent, while the spec is accepted and not paused".to_owned())
    };
    let why = match read(tls, observed, now) {
        Ok(taken) => find_libpq_fault(tls, &taken).or_else(waits)?,
        Err(why) => why,
    };
    Some(format!(
        "spec.tls: {why}; until then members use the certificate in {}",
        names::server_secret(cluster)
    ))
}

/// Names the hosts in the application's Secret and in `dns_names` that the user's certificate is not valid for.
pub fn find_uncovered_hosts(
    server: Option<&Secret>,
    app: Option<&Secret>,
    dns_names: &[String],
) -> Option<String> {
    let server = server.filter(|secret| text(secret, ROOTS).is_some())?;
    let (certificate, app) = (text(server, "tls.crt")?, app?);
    let uncovered = hosts(app).filter(|(_, host)| !pki::covers_host(&certificate, host));
    let mut uncovered: Vec<String> = uncovered.map(|(key, host)| format!("{host} (key {key})")).collect();
    let of_spec = dns_names.iter().filter(|name| !pki::covers_host(&certificate, &name.replace('*', "any")));
    uncovered.extend(of_spec.map(|name| format!("{name} (services.dnsNames)")));
    (!uncovered.is_empty()).then(|| {
        format!(
            "that of spec.tls does not name {}, so clients that use such a host and verify the server cannot \
             connect: add the DNS names that they use",
            uncovered.join(", ")
        )
    })
}

/// The user's certificate that the members have now, if it is still valid.
fn in_use(observed: &ObservedObjects, now: Timestamp) -> Option<ForeignCertificate> {
    let secret = observed.certificates.server.as_ref()?;
    verify(secret, text(secret, ROOTS)?, now).ok()
}

fn find_libpq_fault(tls: &Tls, foreign: &ForeignCertificate) -> Option<String> {
    let fault = pki::find_libpq_fault(&foreign.certificate)?;
    Some(format!("{fault}; correct the Secret {}", tls.secret.name))
}

fn read(tls: &Tls, observed: &ObservedObjects, now: Timestamp) -> Result<ForeignCertificate, String> {
    let find = |name: &String| {
        observed.named_secrets.get(name).ok_or_else(|| format!("there is no Secret {name}; create it"))
    };
    let (name, with_roots) = (&tls.secret.name, &tls.ca_secret.as_ref().unwrap_or(&tls.secret).name);
    let roots = text(find(with_roots)?, "ca.crt").filter(|roots| !roots.is_empty()).ok_or_else(|| {
        format!("the Secret {with_roots} has no ca.crt; name one with the root certificate in tls.caSecret")
    })?;
    // Clients get the roots, so leave out everything else that the file has.
    let roots = pki::Bundle::from_pem(&roots).map_err(|error| {
        format!("ca.crt is not PEM: {}; correct the Secret {with_roots}", telemetry::report(&error))
    })?;
    let offered = verify(find(name)?, roots.to_pem(), now)
        .map_err(|why| format!("{why}; correct the Secret {name}"))?;
    // An earlier operator may have accepted a certificate with this fault. The clients that work with it depend
    // on its renewals.
    let is_no_worse = || in_use(observed, now).is_some_and(|it| find_libpq_fault(tls, &it).is_some());
    match find_libpq_fault(tls, &offered) {
        Some(why) if !is_no_worse() => Err(why),
        _ => Ok(offered),
    }
}

fn verify(secret: &Secret, roots: String, now: Timestamp) -> Result<ForeignCertificate, String> {
    // rustls skips a PEM block that begins with a byte order mark.
    let pem = |key| text(secret, key).map(|pem| pem.replace('\u{feff}', ""));
    let (certificate, key) =
        pem("tls.crt").zip(pem("tls.key")).ok_or("tls.crt or tls.key is missing, or is not PEM in UTF-8")?;
    let at = |time| {
        pki::verify_foreign_certificate(&certificate, &key, &roots, time)
            .map_err(|error| telemetry::report(&error))
    };
    at(now)?;
    let host = at(now.saturating_add(MIN_REMAINING_VALIDITY).unwrap_or(now))?;
    Ok(ForeignCertificate { certificate, key, roots, host })
}
