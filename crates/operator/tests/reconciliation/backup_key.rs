//! Tests that an object store needs a key that the user has named, unless an earlier release has generated one.

use k8s_openapi::api::core::v1::Secret;
use operator::{build::backup::key_secret, dereference::objects::ObservedObjects, validate::validate};
use serde_json::json;

use crate::{
    common::{accepted, defaults, nothing, parse, with_spec},
    status::{assert_condition, healthy, observe, status_of},
};

const BUCKET: &str = "{name: main, s3: {bucket: b, endpoint: s3.test, credentialsSecret: keys}}";
const VOLUME: &str = "{name: local, volume: {size: 1Gi}}";
const KEY: &str = "pg-backup-key";

fn backup(repositories: &[&str]) -> String {
    format!("  backup: {{repositories: [{}]}}", repositories.join(", "))
}

fn named(repository: &str) -> String {
    repository.replace("name:", "encryptionSecret: pg-backup-key, name:")
}

fn refusal(spec: &str, objects: &ObservedObjects) -> Option<String> {
    validate(&observe(&with_spec(spec), objects), &defaults()).cluster.err().map(|it| it.to_string())
}

fn with_key(key: Secret, objects: ObservedObjects) -> ObservedObjects {
    ObservedObjects { named_secrets: [(KEY.to_owned(), key)].into(), ..objects }
}

#[test]
fn an_object_store_without_a_key_is_refused_with_the_command_that_makes_one() {
    for store in [
        BUCKET,
        "{name: main, gcs: {bucket: b, credentialsSecret: keys}}",
        "{name: main, azure: {account: a, container: c, credentialsSecret: keys}}",
    ] {
        for objects in [nothing, healthy].iter().map(|make| make()) {
            let why = refusal(&backup(&[VOLUME, store]), &objects).expect(store);
            for words in
                ["main", "openssl rand", "create secret generic pg-backup-key -n shop", "keep a copy"]
            {
                assert!(why.contains(words), "{words}: {why}");
            }
        }
        assert_eq!(refusal(&backup(&[VOLUME, &named(store)]), &nothing()), None);
    }
}

#[test]
fn a_cluster_that_may_have_backups_is_asked_for_the_saved_key() {
    let claim =
        json!({"metadata": {"name": "pgdata-pg-0", "annotations": {"matriarch.dev/backup-key": KEY}}});
    let restores =
        format!("{}\n  bootstrap: {{restore: {{repository: local}}}}", backup(&[&named(VOLUME), BUCKET]));
    let with_volume = ObservedObjects { claims: vec![parse(claim)], ..healthy() };
    for (spec, objects) in [(backup(&[BUCKET]), &with_volume), (restores, &nothing())] {
        let why = refusal(&spec, objects).expect(&spec);
        assert!(why.contains("your saved key") && !why.contains("openssl"), "{why}");
    }
}

/// The cluster without data is one that is created again, as after a restore in place.
#[test]
fn the_key_of_an_earlier_release_goes_on_with_a_warning() {
    for objects in [healthy, nothing].iter().map(|make| make()) {
        let objects = with_key(Secret::default(), objects);
        assert_eq!(refusal(&backup(&[BUCKET]), &objects), None);
        for (repository, warns) in [(BUCKET.to_owned(), true), (named(BUCKET), false)] {
            let status = status_of(&with_spec(&backup(&[&repository])), &objects);
            let reason = if warns { "AcceptedWithWarnings" } else { "Accepted" };
            let message = assert_condition(&status, "SpecValid", "True", reason);
            assert_eq!(message.contains("write encryptionSecret: pg-backup-key"), warns, "{message}");
        }
    }
}

#[test]
fn the_key_that_was_generated_for_a_volume_opens_no_object_store_unnamed() {
    let objects = with_key(key_secret(&accepted(&backup(&[VOLUME]))).unwrap(), healthy());
    let why = refusal(&backup(&[VOLUME, BUCKET]), &objects).unwrap();
    assert!(why.contains("kubectl get secret pg-backup-key"), "{why}");
    assert_eq!(refusal(&backup(&[VOLUME, &named(BUCKET)]), &objects), None);
}

#[test]
fn a_key_is_generated_only_for_a_volume() {
    let key = key_secret(&accepted(&backup(&[VOLUME]))).unwrap();
    assert_eq!(key.metadata.owner_references, None, "it stays when the cluster is deleted");
    assert!(key.data.unwrap()["passphrase"].0.len() >= 32);
    assert!(key_secret(&accepted(&backup(&[VOLUME, &named(BUCKET).replace(KEY, "mine")]))).is_some());
    for spec in
        [String::new(), backup(&[BUCKET]), backup(&[&named(VOLUME)]), backup(&[VOLUME, &named(BUCKET)])]
    {
        assert!(key_secret(&accepted(&spec)).is_none(), "{spec}");
    }
}
