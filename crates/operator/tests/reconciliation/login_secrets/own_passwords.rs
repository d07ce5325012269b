//! Tests `appPasswordSecret` and `superuserPasswordSecret` with Secrets that come early, come late, change and
//! vanish.

use k8s_openapi::api::core::v1::Secret;
use operator::{
    build::secrets::{bytes, password_of},
    dereference::{objects::ObservedObjects, volume_note::DataOrigin},
};
use serde_json::{Value, json};

use super::{app_key, find, reconcile};
use crate::common::{accepted, default_hash, nothing, parse, plain_settings, validated, with_spec};

const BOTH: &str = "  appPasswordSecret: {name: shop, key: own}\n  superuserPasswordSecret: {name: admin}\n";

/// Stores a Secret that another controller owns.
fn put(objects: &mut ObservedObjects, name: &str, key: &str, value: &str) {
    let owner = json!({"apiVersion": "external-secrets.io/v1", "kind": "ExternalSecret", "name": name,
        "uid": "theirs", "controller": true});
    let metadata = parse(json!({"name": name, "ownerReferences": [owner]}));
    let secret = Secret { metadata, data: Some(bytes([(key, value.to_owned())])), ..Secret::default() };
    objects.named_secrets.insert(name.to_owned(), secret);
}

fn passwords(objects: &ObservedObjects) -> [Option<String>; 2] {
    [&objects.app, &objects.superuser].map(|secret| secret.as_ref().and_then(password_of))
}

fn both(app: &str, superuser: &str) -> [Option<String>; 2] {
    [app, superuser].map(|password| Some(password.to_owned()))
}

/// Reconciles, and returns the message of `SpecValid` if a password is missing.
fn find_missing(spec: &str, objects: &mut ObservedObjects) -> Option<String> {
    let conditions = reconcile(spec, objects);
    assert_eq!(find(&conditions, "Stalled"), None, "another controller may be about to write the Secret");
    let valid = find(&conditions, "SpecValid").unwrap();
    (valid.status == "False" && valid.reason == "PasswordMissing").then(|| valid.message.clone())
}

#[test]
fn passwords_follow_their_secrets_and_outlive_them() {
    let mut objects = nothing();
    for (app, superuser) in [("first", "root"), ("a/b", "other")] {
        put(&mut objects, "shop", "own", app);
        put(&mut objects, "admin", "password", superuser);
        assert_eq!(find_missing(BOTH, &mut objects), None);
        assert_eq!(passwords(&objects), both(app, superuser));
    }
    assert!(app_key(&objects, "uri").unwrap().starts_with("postgresql://app:a%2Fb@"));

    objects.named_secrets.clear();
    let renamed = format!("{BOTH}  services: {{write: {{name: db}}}}");
    let message = find_missing(&renamed, &mut objects).unwrap();
    for words in ["spec.appPasswordSecret: there is no Secret shop", "no Secret admin", "keeps its password"]
    {
        assert!(message.contains(words), "{message}");
    }
    assert_eq!(passwords(&objects), both("a/b", "other"));
    assert_eq!(app_key(&objects, "host").unwrap(), "db.shop.svc", "the other keys are still updated");

    assert_eq!(find_missing("", &mut objects), None);
    assert_eq!(passwords(&objects), both("a/b", "other"), "without the fields, the passwords stay");
}

#[test]
fn a_new_cluster_waits_for_a_usable_password_and_generates_none() {
    let mut objects = nothing();
    let ready = find(&reconcile(BOTH, &mut objects), "Ready").unwrap().clone();
    assert!(
        ready.status == "False" && ready.message.contains("there is no Secret shop"),
        "{}",
        ready.message
    );
    assert_eq!((&objects.app, &objects.superuser), (&None, &None));

    put(&mut objects, "admin", "password", "root");
    for (key, value, words) in
        [("other", "x", "has no key own"), ("own", "", "is empty"), ("own", "a\0b", "not a text")]
    {
        put(&mut objects, "shop", key, value);
        assert!(find_missing(BOTH, &mut objects).unwrap().contains(words), "{words}");
        assert_eq!(passwords(&objects), [None, Some("root".to_owned())]);
    }
    put(&mut objects, "shop", "own", "late");
    assert_eq!(find_missing(BOTH, &mut objects), None);
    assert_eq!(passwords(&objects), both("late", "root"));
}

#[test]
fn a_running_cluster_keeps_its_generated_password_until_the_secret_comes() {
    let mut objects = nothing();
    reconcile("", &mut objects);
    let generated = passwords(&objects);
    assert!(find_missing(BOTH, &mut objects).is_some());
    assert_eq!(passwords(&objects), generated);
    put(&mut objects, "shop", "own", "mine");
    reconcile(BOTH, &mut objects);
    assert_eq!(passwords(&objects), [Some("mine".to_owned()), generated[1].clone()]);
}

#[test]
fn no_secret_that_the_operator_writes_is_a_source() {
    for field in ["appPasswordSecret", "superuserPasswordSecret"] {
        for name in ["pg-app", "pg-superuser", "pg-ca", "pg-backup-key", "pg-pgproxy-sidecar"] {
            let refusal =
                validated(&with_spec(&format!("  {field}: {{name: {name}}}"))).unwrap_err().to_string();
            assert!(refusal.starts_with(field) && refusal.contains(name), "{refusal}");
        }
    }
    let cases: [(&str, Value, bool); 4] = [
        ("old-app", json!({"matriarch.dev/cluster": "old"}), false),
        ("shop-login", json!({"matriarch.dev/postgresrole": "shop"}), false),
        ("mirrored", json!({"matriarch.dev/cluster": "pg"}), true),
        ("old-app", json!({}), true),
    ];
    for (name, labels, is_used) in cases {
        let mut objects = nothing();
        put(&mut objects, name, "password", "theirs");
        objects.named_secrets.get_mut(name).unwrap().metadata.labels = parse(labels);
        let missing = find_missing(&format!("  appPasswordSecret: {{name: {name}}}"), &mut objects);
        assert_eq!(
            missing.map(|it| it.contains("the operator writes")),
            (!is_used).then_some(true),
            "{name}"
        );
        assert_eq!(objects.app.is_some(), is_used, "{name}");
    }
}

#[test]
fn a_doubtful_password_is_reported_where_its_user_has_stored_it() {
    let mut objects = nothing();
    let hash = "md50123456789abcdef0123456789abcdef";
    put(&mut objects, "shop", "own", hash);
    put(&mut objects, "admin", "password", "root");
    let found = find(&reconcile(BOTH, &mut objects), "PasswordSuspicious").unwrap().clone();
    assert_eq!(found.reason, "LooksLikeHash");
    assert!(found.message.contains("own of the Secret shop") && !found.message.contains("pg-app"));
    assert_eq!(passwords(&objects), both(hash, "root"));
}

#[test]
fn the_fields_change_neither_pods_nor_settings() {
    let (plain, with_fields) = (accepted(""), accepted(BOTH));
    assert_ne!(plain.spec, with_fields.spec);
    assert_eq!(default_hash(&plain), default_hash(&with_fields));
    assert_eq!(plain_settings(&plain), plain_settings(&with_fields));
}

#[test]
fn inline_sql_reaches_the_members_but_neither_pods_nor_volumes() {
    let (plain, inline) = (accepted(""), accepted("  bootstrap: {init: {sql: [{text: SELECT 1}]}}"));
    assert_eq!(json!(plain_settings(&inline).init.sql), json!([{"text": "SELECT 1"}]));
    assert_eq!(default_hash(&plain), default_hash(&inline));
    assert_eq!(DataOrigin::of(&plain.spec), DataOrigin::of(&inline.spec));
}
