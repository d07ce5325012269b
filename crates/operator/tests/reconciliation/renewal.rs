//! Tests the renewal of certificates without an accepted spec, and the metric of their expiry.

use api::tls_keys::{ROOTS, SERVER_NAME};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::runtime::{reflector, watcher::Event};
use operator::{
    build::{
        certificates::{self, renewal::renew, stored::StoredCertificates},
        secrets::{bytes, text},
    },
    dereference::{objects::CertificateSecrets, proxy::ProxySecrets},
    metrics::ReconcileMetrics,
};
use pki::{Authority, CertifiedNames, Leaf};

use crate::common::{accepted, with_spec};

const SPEC: &str = "  proxy: {}\n  services: {dnsNames: [db.example.com]}";

pub(crate) fn day(days: i64) -> Timestamp {
    "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_hours(24 * days)
}

fn from_spec(existing: &CertificateSecrets, days: i64) -> StoredCertificates {
    let made = certificates::build(&accepted(SPEC), existing, &[].into(), day(days)).unwrap();
    let proxy = made.proxy.unwrap();
    let secrets = CertificateSecrets {
        authority: Some(made.authority),
        server: Some(made.server),
        peer: Some(made.peer),
        client: Some(made.client),
        proxy: ProxySecrets {
            client: Some(proxy.client),
            server: Some(proxy.server),
            sidecar: Some(proxy.sidecar),
        },
    };
    StoredCertificates { secrets, repository: None }
}

pub(crate) fn issued() -> StoredCertificates {
    from_spec(&CertificateSecrets::default(), 0)
}

pub(crate) fn renewed(
    stored: &StoredCertificates,
    offered: Option<&Secret>,
    days: i64,
) -> StoredCertificates {
    let (renewed, error) = renew(&with_spec(""), stored, offered, day(days));
    assert!(error.is_none(), "{error:?}");
    renewed
}

/// The server's certificate comes first.
fn pems(stored: &StoredCertificates) -> Vec<String> {
    stored.clone().leaves_mut().iter().filter_map(|(_, secret)| text(secret.as_ref()?, "tls.crt")).collect()
}

#[test]
fn a_renewal_keeps_the_names_and_satisfies_the_spec_afterwards() {
    let before = issued();
    assert_eq!(pems(&renewed(&before, None, 59)), pems(&before));
    for days in [61, 200] {
        let after = renewed(&before, None, days);
        for (old, new) in pems(&before).iter().zip(pems(&after)) {
            assert_eq!(CertifiedNames::of(old).unwrap(), CertifiedNames::of(&new).unwrap());
            assert_eq!(pki::validity(&new).unwrap().not_after, day(days + 90));
        }
        assert_eq!(pems(&from_spec(&after.secrets, days)), pems(&after));
    }
}

#[test]
fn only_its_own_authority_renews_a_certificate() {
    for authority in [None, issued().secrets.authority] {
        let mut stored = issued();
        stored.secrets.authority = authority;
        assert_eq!(pems(&renewed(&stored, None, 80)), pems(&stored));
        let overdue = |days| stored.expiries().iter().filter(|it| it.is_overdue(day(days))).count();
        assert_eq!([overdue(68), overdue(70)], [0, 6]);
    }
}

#[test]
fn renewals_end_with_the_authority() {
    let last = renewed(&issued(), None, 3600);
    assert_eq!(pems(&renewed(&last, None, 3651)), pems(&last));
}

#[test]
fn a_users_certificate_is_renewed_only_with_its_names_and_root() {
    let [root, other] = ["root", "other"].map(|name| Authority::create(name, day(0)).unwrap());
    let offer = |by: &Authority, host: &str, days| {
        let made = by.issue(&Leaf::server(vec![host.to_owned()]), day(days)).unwrap();
        let data = [
            ("tls.crt", made.certificate_pem()),
            ("tls.key", made.key_pem()),
            (ROOTS, by.certificate_pem()),
            (SERVER_NAME, host),
        ];
        Secret { data: Some(bytes(data.map(|(key, value)| (key, value.to_owned())))), ..Secret::default() }
    };
    let mut stored = issued();
    stored.secrets.server = Some(offer(&root, "db.test", 0));
    for (by, host, is_taken) in
        [(&root, "db.test", true), (&root, "new.test", false), (&other, "db.test", false)]
    {
        let offered = offer(by, host, 60);
        let expected = if is_taken { Some(&offered) } else { stored.secrets.server.as_ref() };
        assert_eq!(renewed(&stored, Some(&offered), 61).secrets.server.as_ref(), expected, "{host}");
    }

    let fallback = renewed(&stored, None, 90);
    assert!(pki::covers_host(&pems(&fallback)[0], "pg-0.pg-pods.shop.svc"));
    assert_eq!(
        fallback.secrets.server.unwrap().data.unwrap().into_keys().collect::<Vec<_>>(),
        ["tls.crt", "tls.key"]
    );
}

#[test]
fn the_expiry_is_exported_until_the_cluster_is_gone() {
    let cluster = with_spec("");
    let cached = kubernetes::Guarded(Ok(cluster.clone()));
    let (metrics, registry) = ReconcileMetrics::new();
    let (store, mut writer) = reflector::store();
    metrics.export_clusters(&store);
    writer.apply_watcher_event(&Event::Apply(cached.clone()));
    metrics.export_certificates(&cluster, &issued());
    let series =
        r#"_certificate_expiry_timestamp_seconds{certificate="peer",namespace="shop",postgres_cluster="pg"}"#;
    let exported = registry.text().unwrap();
    assert!(exported.contains(&format!("{series} {}", day(90).as_second())), "{exported}");
    writer.apply_watcher_event(&Event::Delete(cached));
    assert!(!registry.text().unwrap().contains("shop"));
}
