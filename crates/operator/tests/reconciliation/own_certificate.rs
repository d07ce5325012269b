//! Tests which kinds of a user's certificate reach the members. The program `openssl` makes them, because our
//! own library cannot make those that it does not support.

use std::process::Command;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use operator::{
    build::{
        certificates::{self, foreign_certificate},
        secrets::{self, bytes, text},
    },
    dereference::objects::ObservedObjects,
    status::{StatusInputs, compute_status},
};

use crate::common::{accepted, nothing, observed_at, with_spec};

const SPEC: &str = "  tls: {secret: {name: mine}}\n  services: {dnsNames: [db.example.com]}";
const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-521";
const ED25519: &str = "-newkey ed25519";

/// `tls.crt`, `tls.key` and `ca.crt`. `server` and `root` are options of `openssl req`.
fn issue(server: &str, root: &str) -> [String; 3] {
    let directory = tempfile::tempdir().unwrap();
    let request = |options: String| {
        let common = "req -config /dev/null -x509 -nodes -days 90";
        let arguments = common.split(' ').chain(options.split(' '));
        let output = Command::new("openssl").args(arguments).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    request(format!("-subj /CN=root -addext basicConstraints=CA:true -keyout ca.key -out ca.crt {root}"));
    let signed = "-CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:pg-pgwrite.shop.svc";
    request(format!("-subj /CN=server {signed} -keyout tls.key -out tls.crt {server}"));
    ["tls.crt", "tls.key", "ca.crt"].map(|file| std::fs::read_to_string(directory.path().join(file)).unwrap())
}

fn secret(roots_key: &str, files: &[String; 3]) -> Secret {
    let data = ["tls.crt", "tls.key", roots_key].into_iter().zip(files.clone());
    Secret { data: Some(bytes(data)), ..Secret::default() }
}

/// Reconciles two days from now. Returns whether the members get the certificate, and `CertificatesValid`.
fn offer(objects: &mut ObservedObjects, files: &[String; 3]) -> (bool, String) {
    let (cluster, now) = (accepted(SPEC), Timestamp::now() + SignedDuration::from_hours(48));
    objects.named_secrets.insert("mine".to_owned(), secret("ca.crt", files));
    let mut made = certificates::build(&cluster, &objects.certificates, &[].into(), now).unwrap();
    foreign_certificate::substitute(&mut made, &cluster, objects, now);
    objects.app = Some(secrets::app(&cluster, None, "password", &made.bundle, None));
    let is_used = files[0].ends_with(&text(&made.server, "tls.crt").unwrap());
    let existing = &mut objects.certificates;
    (existing.server, existing.peer, existing.client) =
        (Some(made.server), Some(made.peer), Some(made.client));
    let observed = observed_at(now, &with_spec(SPEC), objects);
    let conditions = compute_status(&StatusInputs::of_observed(&observed)).conditions;
    let valid = conditions.iter().find(|condition| condition.type_ == "CertificatesValid").unwrap();
    (is_used, format!("{} {}: {}", valid.status, valid.reason, valid.message))
}

#[test]
fn a_self_signed_certificate_needs_no_right_to_sign_others() {
    let directory = tempfile::tempdir().unwrap();
    let leaf =
        "-addext basicConstraints=CA:false -addext keyUsage=digitalSignature -addext subjectAltName=DNS:pg";
    let request =
        format!("req -config /dev/null -x509 -nodes -subj /CN=pg -keyout key -out crt {P256} {leaf}");
    let output = Command::new("openssl").args(request.split(' ')).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let files =
        ["crt", "key", "crt"].map(|file| std::fs::read_to_string(directory.path().join(file)).unwrap());
    let (is_used, valid) = offer(&mut nothing(), &files);
    assert!(is_used && valid.starts_with("True"), "{valid}");
}

#[test]
fn usable_keys_are_taken_and_hosts_that_the_certificate_lacks_are_named() {
    for (server, root) in [(P256, P384), (P384, P256), (ED25519, P256), ("-newkey rsa:2048", P256)] {
        let (is_used, valid) = offer(&mut nothing(), &issue(server, root));
        assert!(is_used && valid.starts_with("True HostsNotCovered"), "{server}: {valid}");
        assert!(valid.contains("db.example.com (services.dnsNames)"), "{valid}");
        assert!(
            valid.contains("pg-pgread.shop.svc (key read-host)") && !valid.contains("pgwrite"),
            "{valid}"
        );
    }
}

#[test]
fn what_clients_or_the_proxy_cannot_use_is_refused_with_its_remedy() {
    let p256 = |more: &str| format!("{P256} {more}");
    let mut objects = nothing();
    let good = issue(P256, P256);
    offer(&mut objects, &good);
    let cases: [(&str, &str, &str); 10] = [
        (P256, ED25519, "signed with Ed25519"),
        (P521, P256, "use ECDSA with P-256"),
        ("-newkey ed448", P256, "use ECDSA with P-256"),
        ("-newkey rsa:1024", P256, "use ECDSA with P-256"),
        (P256, P521, "kind of signature"),
        (&p256("-sha1"), P256, "kind of signature"),
        (P256, &p256("-days 1"), "authority that is expired"),
        (P256, &p256("-addext keyUsage=digitalSignature"), "keyCertSign"),
        (&p256("-addext keyUsage=nonRepudiation"), P256, "lacks digitalSignature"),
        (&p256("-addext basicConstraints=CA:true"), P256, "that of an authority"),
    ];
    for (server, root, words) in cases {
        let (_, valid) = offer(&mut objects, &issue(server, root));
        assert!(valid.starts_with("False") && valid.contains(words), "{server}, {root}: {valid}");
        assert_eq!(text(objects.certificates.server.as_ref().unwrap(), "tls.crt").as_ref(), Some(&good[0]));
    }
}

#[test]
fn a_signature_with_ed25519_that_is_in_use_is_reported_and_renewed() {
    let mut objects = nothing();
    objects.certificates.server = Some(secret(api::tls_keys::ROOTS, &issue(P256, ED25519)));
    let (is_used, valid) = offer(&mut objects, &issue(P256, ED25519));
    assert!(is_used && valid.starts_with("False") && valid.contains("Ed25519"), "{valid}");
}

#[test]
fn clients_get_nothing_but_the_certificates_of_a_file() {
    let (mut objects, [certificate, key, root]) = (nothing(), issue(P256, P256));
    let files = [certificate, key.clone(), format!("{root}{key}")].map(|pem| format!("\u{feff}{pem}"));
    let (is_used, valid) = offer(&mut objects, &files);
    assert!(is_used, "{valid}");
    let published = text(objects.app.as_ref().unwrap(), "ca.crt").unwrap();
    assert!(published.ends_with(&format!("-\n{root}")), "{published}");
}
