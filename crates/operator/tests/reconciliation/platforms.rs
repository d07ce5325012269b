//! Tests differences between Kubernetes installations: user IDs assigned by OpenShift, the DNS domain, newer
//! pod fields, and certificates from the user's own authority.

use api::PostgresCluster;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use operator::{
    build::{
        certificates::{self, foreign_certificate},
        rbac,
        secrets::{bytes, text},
    },
    config::{Defaults, Platform, find_cluster_domain},
    dereference::objects::ObservedObjects,
    validate::{choices::EarlierChoices, validate_spec},
};
use pki::{Authority, Leaf};

use crate::common::{accepted, default_template, defaults, nothing, validated, with_spec};

#[test]
fn openshift_assigns_the_user_of_new_clusters_only() {
    let openshift = Defaults { platform: Platform { openshift: true, ..Platform::default() }, ..defaults() };
    let user = |spec: &str, choices| {
        let earlier = EarlierChoices { choices, ..EarlierChoices::default() };
        let cluster = validate_spec(&with_spec(spec), None, &openshift, &earlier).unwrap();
        let role = rbac::role(&cluster, &["pg-0".to_owned()].into());
        assert!(format!("{role:?}").contains("endpointslices/restricted"));
        let security = default_template(&cluster).spec.unwrap().security_context.unwrap();
        (security.run_as_user, security.fs_group)
    };
    assert_eq!(user("", None), (None, None));
    assert_eq!(user("  securityContext: {runAsUser: 1000}", None), (Some(1000), None));
    assert_eq!(user("", Some(accepted("").choices)), (Some(26), Some(26)), "it has data");
}

#[test]
fn the_cluster_domain_is_that_of_the_pods_search_list() {
    let of_pod = "nameserver 10.0.0.10\nsearch svc.svc.example.test svc.example.test example.test\n";
    assert_eq!(find_cluster_domain(of_pod).as_deref(), Some("example.test"), "the namespace is called svc");
    assert_eq!(find_cluster_domain("search home.test office.test\n"), None);
}

#[test]
fn pod_fields_of_newer_kubernetes_versions_are_accepted() {
    let rules = "restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}]";
    accepted(&format!("  podTemplate: {{spec: {{containers: [{{name: side, {rules}}}]}}}}"));
}

/// Reconciles the server certificate. Returns:
/// - the host name in the user's certificate, or `None` if the members use the operator's certificate,
/// - why the certificate in `spec.tls` is refused, or an empty string if it is accepted.
fn reconcile(
    cluster: &PostgresCluster,
    objects: &mut ObservedObjects,
    now: Timestamp,
) -> (Option<String>, String) {
    let valid = validated(cluster).unwrap();
    let mut made = certificates::build(&valid, &objects.certificates, &[].into(), now).unwrap();
    foreign_certificate::substitute(&mut made, &valid, objects, now);
    let host = text(objects.certificates.server.insert(made.server), "server-name");
    let (tls, server) = (cluster.spec.tls.as_ref().unwrap(), objects.certificates.server.as_ref());
    let refusal = foreign_certificate::find_refusal("pg", tls, server, objects, now);
    (host, refusal.unwrap_or_default())
}

#[test]
fn a_bad_certificate_of_the_user_never_reaches_the_members() {
    let (cluster, mut objects, now) =
        (with_spec("  tls: {secret: {name: mine}}"), nothing(), Timestamp::now());
    let (authority, other) = (Authority::create("a", now).unwrap(), Authority::create("b", now).unwrap());
    let issued = authority.issue(&Leaf::server(vec!["db.example.test".to_owned()]), now).unwrap();
    let mut offer = |key: &str, root: &str, now| {
        let data = [("tls.crt", issued.certificate_pem()), ("tls.key", key), ("ca.crt", root)];
        let data = Some(bytes(data.map(|(name, pem)| (name, pem.to_owned()))));
        objects.named_secrets.insert("mine".to_owned(), Secret { data, ..Secret::default() });
        reconcile(&cluster, &mut objects, now)
    };
    let (key, root, in_force) =
        (issued.key_pem(), authority.certificate_pem(), Some("db.example.test".to_owned()));
    assert_eq!(offer(key, "", now).0, None);
    assert_eq!(offer(key, root, now), (in_force.clone(), String::new()));
    for (key, root, words) in [
        (other.key_pem(), root, "do not belong together"),
        (key, other.certificate_pem(), "cannot be verified"),
        (key, issued.certificate_pem(), "self-signed"),
        (key, "", "tls.caSecret"),
    ] {
        let (host, refusal) = offer(key, root, now);
        assert!(host == in_force && refusal.contains(words), "{refusal}");
    }
    let (host, refusal) = offer(key, root, now + pki::LEAF_LIFETIME - SignedDuration::from_mins(5));
    assert!(host.is_none() && refusal.contains("expired"), "{refusal}");
}
