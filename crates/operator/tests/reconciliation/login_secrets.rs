//! Tests what applications get from the Secrets of logins, and what the status says about their passwords.

mod own_passwords;
mod templates;

use api::names::labels;
use jiff::Timestamp;
use k8s_openapi::{ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::Condition};
use kube::ResourceExt as _;
use operator::{
    build::{
        self, certificates,
        network_policy::OperatorPods,
        secrets::{self, ClusterAddress, Login, text},
    },
    dereference::objects::{CertificateSecrets, ObservedObjects},
    status::{StatusInputs, compute_status},
    validate::validate,
};

use crate::common::{accepted, defaults, member_pod, nothing, observed_at, with_spec};

/// Reconciles a cluster with this spec, and stores its two logins and its CA in `objects`. Returns the conditions.
fn reconcile(spec: &str, objects: &mut ObservedObjects) -> Vec<Condition> {
    let observe = |objects: &ObservedObjects| observed_at(Timestamp::now(), &with_spec(spec), objects);
    let observed = observe(objects);
    let desired = build::build(&observed, &validate(&observed, &defaults()), &OperatorPods::default());
    let desired = desired.unwrap().objects.unwrap();
    (objects.app, objects.superuser) = (desired.app, desired.superuser);
    objects.certificates.authority = Some(desired.certificates.authority);
    compute_status(&StatusInputs::of_observed(&observe(objects))).conditions
}

fn find<'a>(conditions: &'a [Condition], type_: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.type_ == type_)
}

fn app_key(objects: &ObservedObjects, key: &str) -> Option<String> {
    text(objects.app.as_ref()?, key)
}

#[test]
fn names_are_percent_encoded_in_every_uri() {
    let cluster = accepted("  proxy: {}");
    let app = secrets::app(&cluster, None, "password", "CA", None);
    let address = ClusterAddress::from_app_secret(&app, &cluster.spec).unwrap();
    let entries = Login { user: "A.b@example.com", password: "p", database: "1@Db" }.entries(&address);
    let secret = Secret { data: Some(entries), ..Secret::default() };
    let key = |key: &str| text(&secret, key).unwrap();
    assert_eq!((key("user"), key("PGDATABASE")), ("A.b@example.com".to_owned(), "1@Db".to_owned()));
    for prefix in ["", "read-", "proxy-"] {
        let place = format!("{}:5432/1%40Db?", key(&format!("{prefix}host")));
        let uri = format!("postgresql://A.b%40example.com:p@{place}");
        let jdbc = format!("jdbc:postgresql://{place}user=A.b%40example.com&");
        for (name, start) in [("uri", &uri), ("libpq-uri", &uri), ("jdbc-uri", &jdbc)] {
            let value = key(&format!("{prefix}{name}"));
            assert!(value.starts_with(start), "{value}");
        }
    }
}

/// The keys that require channel binding.
fn bound_keys(secret: &Secret) -> Vec<&str> {
    let is_bound = |key: &&str| {
        let parameter =
            if key.contains("jdbc") { "&channelBinding=require" } else { "&channel_binding=require" };
        text(secret, key).unwrap().contains(parameter)
    };
    secret.data.iter().flatten().map(|(key, _)| key.as_str()).filter(is_bound).collect()
}

#[test]
fn new_secrets_require_channel_binding_while_there_are_no_hba_lines() {
    let plain = accepted("  proxy: {}");
    let with_lines = accepted("  proxy: {}\n  postgres: {hba: [hostssl all all all cert]}");
    let app = |cluster, there: Option<&Secret>| secrets::app(cluster, there, "password", "CA", None);
    let of_role = |app: &Secret, there: Option<&Secret>| {
        let (address, mut secret) = (ClusterAddress::from_app_secret(app, &plain.spec), Secret::default());
        Login { user: "a", password: "b", database: "c" }.add_to(&mut secret, &address.unwrap(), there);
        secret
    };
    let new = app(&plain, None);
    let all = [
        "jdbc-uri",
        "jdbc-url",
        "libpq-uri",
        "proxy-jdbc-uri",
        "proxy-libpq-uri",
        "proxy-read-jdbc-uri",
        "proxy-read-libpq-uri",
        "read-jdbc-uri",
        "read-libpq-uri",
    ];
    let only_password =
        Secret { data: Some(secrets::bytes([("password", "p".into())])), ..Secret::default() };
    for secret in [&new, &app(&plain, Some(&new)), &app(&plain, Some(&only_password)), &of_role(&new, None)] {
        assert_eq!(bound_keys(secret), all);
    }

    for edited in [app(&with_lines, Some(&new)), app(&with_lines, None)] {
        let role = of_role(&edited, Some(&of_role(&new, None)));
        assert!(bound_keys(&edited).is_empty() && bound_keys(&role).is_empty());
        let back = app(&plain, Some(&edited));
        assert_eq!((&back.data, bound_keys(&of_role(&back, Some(&role)))), (&new.data, all.into()));
    }

    let mut existing = Secret { data: app(&with_lines, None).data, ..Secret::default() };
    let kept = app(&plain, Some(&existing));
    assert_eq!(app(&plain, Some(&kept)).data, existing.data);
    assert!(bound_keys(&of_role(&new, Some(&existing))).is_empty());
    assert_eq!(bound_keys(&of_role(&kept, None)), all, "a new role of an existing cluster");
    existing.annotations_mut().insert(labels::CHANNEL_BINDING.into(), "true".into());
    assert_eq!(app(&plain, Some(&existing)).data, new.data);
}

#[test]
fn the_read_host_leads_to_a_server_whose_certificate_names_it() {
    let mut app = None;
    for (spec, ready, service) in [
        ("  instances: 3", 0, "pg-pgread"),
        ("  instances: 1", 1, "pg-pgwrite"),
        ("  instances: 0", 0, "pg-pgwrite"),
        ("  instances: 2", 1, "pg-pgwrite"),
        ("  instances: 2", 2, "pg-pgread"),
        ("  instances: 2", 1, "pg-pgread"),
        ("  instances: 1\n  services: {read: {name: ro, includeMaster: true}}", 1, "ro"),
    ] {
        let (now, pods) = (Timestamp::now(), (0..ready).map(|ordinal| member_pod(ordinal, true)).collect());
        let observed = observed_at(now, &with_spec(spec), &ObservedObjects { pods, ..nothing() });
        let cluster = validate(&observed, &defaults()).cluster.unwrap();
        let made = secrets::app(&cluster, app.as_ref(), "password", "CA", None);
        let host = text(&made, "read-host").unwrap();
        assert_eq!(host, format!("{service}.shop.svc"), "{spec} with {ready} ready");
        let server =
            certificates::build(&cluster, &CertificateSecrets::default(), &[].into(), now).unwrap().server;
        assert!(pki::covers_host(&text(&server, "tls.crt").unwrap(), &host));
        app = Some(made);
    }
}

#[test]
fn stray_characters_and_hashes_in_the_clusters_passwords_are_named() {
    let hash = postgres::catalog::scram::Verifier::new("hunter2");
    let cases: [(&[u8], Option<&str>); 15] = [
        (hash.as_str().as_bytes(), Some("is a hash")),
        (b"md50123456789abcdef0123456789abcdef", Some("is a hash")),
        (b"md5 is no good", None),
        (b"SCRAM-SHA-256$is a name", None),
        (b"hunter2", None),
        (b"a@b:c/d?e#f%41+g h&i", None),
        ("P\u{e4}ssword\u{20ac}\u{5bc6}".as_bytes(), None),
        (b"hunter2\n", Some("ends with a line break")),
        (b"hunter2\r\n", Some("ends with a line break")),
        (b"\xef\xbb\xbfhunter2", Some("byte order mark")),
        (b"hunter2 ", Some("with a space")),
        (b"hunter\t2", Some("control character")),
        ("no\u{a0}break".as_bytes(), Some("no-break space")),
        ("Pa\u{308}ssword".as_bytes(), Some("separate accent")),
        (b"\xff\xfeh\0", Some("not UTF-8")),
    ];
    for (password, words) in cases {
        let data = Some([("password".to_owned(), ByteString(password.to_vec()))].into());
        let secret = Some(Secret { data, ..Secret::default() });
        for (app, superuser) in [(secret.clone(), None), (None, secret)] {
            let objects = ObservedObjects { app, superuser, ..nothing() };
            let observed = observed_at(Timestamp::UNIX_EPOCH, &with_spec(""), &objects);
            let conditions = compute_status(&StatusInputs::of_observed(&observed)).conditions;
            let found = conditions.iter().find(|condition| condition.type_ == "PasswordSuspicious");
            assert_eq!(found.is_some(), words.is_some(), "{password:?}");
            let Some((found, words)) = found.zip(words) else { continue };
            assert!(found.message.contains(words) && !found.message.contains("hunter"), "{}", found.message);
        }
    }
}
