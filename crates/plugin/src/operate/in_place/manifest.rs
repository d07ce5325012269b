//! Builds the manifest that restores a cluster under its own name, and the spec that it gets back afterwards.

use api::names::{self, labels};
use api::{Restore, Size};
use serde_json::{Value, json};

use super::original::Original;

/// The fields of the spec that differ only during the restore.
const TEMPORARY: [&str; 8] = [
    "/version",
    "/image",
    "/storage",
    "/pools",
    "/backup/repositories",
    "/bootstrap/import",
    "/bootstrap/init/sql",
    ACCEPTED_IMAGE,
];
const ACCEPTED_IMAGE: &str = "/update/acceptCollationChangeOf";
const RESTORE: &str = "/bootstrap/restore";

/// Sets or removes the field at `path`, whose parent must exist.
fn set(spec: &mut Value, path: &str, value: Option<Value>) {
    let Some((parent, field)) = path.rsplit_once('/') else { return };
    let Some(Value::Object(parent)) = spec.pointer_mut(parent) else { return };
    match value {
        Some(value) => parent.insert(field.to_owned(), value),
        None => parent.remove(field),
    };
}

fn items<'a>(spec: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> {
    spec.pointer_mut(path).and_then(Value::as_array_mut).into_iter().flatten()
}

/// The data may need more than the spec says, because volumes grow and never shrink.
fn raise(storage: &mut Value, least: Size) {
    let is_smaller =
        |size: &Value| size.as_str().and_then(|it| it.parse::<Size>().ok()).is_some_and(|it| it < least);
    for path in ["/size", "/autoGrow/limit"] {
        if let Some(size) = storage.pointer_mut(path).filter(|size| is_smaller(size)) {
            *size = json!(least);
        }
    }
}

/// `mark` is the UID of the journal.
pub(super) fn for_restore(original: &Original, restore: &Restore, keeps_indexes: bool, mark: &str) -> Value {
    with_metadata(original, &spec_for_restore(original, restore, keeps_indexes), mark)
}

/// The manifest with which the cluster goes on as it was, because its volumes were not deleted.
pub(super) fn for_former_volumes(original: &Original, mark: &str) -> Value {
    let mut manifest = with_metadata(original, &running_spec(original), mark);
    // Without its hold, a delayed standby would replay the mistake that the restore was to undo.
    let annotations = original.object["metadata"]["annotations"].as_object().into_iter().flatten();
    for (key, hold) in annotations.filter(|(key, _)| key.starts_with(labels::REPLAY_PREFIX)) {
        manifest["metadata"]["annotations"][key] = hold.clone();
    }
    manifest
}

fn with_metadata(original: &Original, spec: &Value, mark: &str) -> Value {
    let old = &original.object["metadata"];
    let mut annotations = old["annotations"].as_object().cloned().unwrap_or_default();
    // These are requests to the old cluster.
    annotations.retain(|key, _| !labels::is_reserved(key));
    annotations.insert(labels::IN_PLACE_RESTORE.to_owned(), json!(mark));
    json!({
        "apiVersion": original.object["apiVersion"],
        "kind": original.object["kind"],
        "metadata": {
            "name": old["name"], "namespace": old["namespace"], "labels": old["labels"],
            "ownerReferences": old["ownerReferences"], "annotations": annotations,
        },
        "spec": spec,
    })
}

fn running_spec(original: &Original) -> Value {
    let mut spec = original.object["spec"].clone();
    spec["instances"] = json!(original.instances);
    // The operator's defaults may be newer by now.
    spec["version"] = json!(original.version);
    spec["image"] = json!(original.image);
    if original.has_network_superuser {
        spec["postgres"]["superuserLogin"] = json!("network");
    }
    spec
}

fn spec_for_restore(original: &Original, restore: &Restore, keeps_indexes: bool) -> Value {
    let mut spec = running_spec(original);
    raise(&mut spec["storage"], original.volume_size);
    for storage in items(&mut spec, "/pools").filter_map(|pool| pool.get_mut("storage")) {
        raise(storage, original.volume_size);
    }
    // A restore must name its key. Each repository gets it, because the user may change to another one.
    let key = names::backup_key_secret(original.object["metadata"]["name"].as_str().unwrap_or_default());
    for repository in items(&mut spec, "/backup/repositories").filter_map(Value::as_object_mut) {
        repository.entry("encryptionSecret").or_insert_with(|| json!(key));
    }
    // What these fields name may be gone, and the restore does not need it.
    set(&mut spec, "/bootstrap/import", None);
    set(&mut spec, "/bootstrap/init/sql", None);
    // What the user has accepted for a roll-out does not cover older data, which has the indexes of the former image.
    set(&mut spec, ACCEPTED_IMAGE, None);
    if keeps_indexes {
        spec["update"]["acceptCollationChangeOf"] = json!(original.image);
    }
    spec["bootstrap"]["restore"] = json!(restore);
    spec
}

/// Takes back what [`for_restore`] has changed, except where the user has edited the new cluster since.
pub(super) fn tidy(spec: &mut Value, original: &Original, restore: &Restore, keeps_indexes: bool) {
    let before = &original.object["spec"];
    take_back(spec, before, &spec_for_restore(original, restore, keeps_indexes));
    // Any other restore would take the cluster back to an old moment after a loss of its volumes.
    set(spec, RESTORE, before.pointer(RESTORE).filter(|it| it["optional"] == true).cloned());
}

/// Takes back the version and the image that [`for_former_volumes`] has written.
pub(super) fn unpin(spec: &mut Value, original: &Original) {
    take_back(spec, &original.object["spec"], &running_spec(original));
}

fn take_back(spec: &mut Value, before: &Value, during: &Value) {
    for path in TEMPORARY {
        if spec.pointer(path) == during.pointer(path) {
            set(spec, path, before.pointer(path).cloned());
        }
    }
}

/// Gives the spec back to those who had written it. Otherwise their next server-side apply would meet conflicts, and
/// could remove no field.
pub(super) fn field_managers(original: &Original, current: &Value) -> Vec<Value> {
    let entries =
        |object: &Value| object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let is_of_status = |entry: &Value| entry["subresource"] == "status";
    let of_spec = entries(&original.object).into_iter().filter(|it| !is_of_status(it));
    of_spec.chain(entries(current).into_iter().filter(is_of_status)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn original() -> Original {
        let spec = json!({
            "instances": 0, "ofANewerOperator": 1, "storage": {"size": "1Gi", "autoGrow": {"limit": "2Gi"}},
            "pools": [{"name": "a", "storage": {"size": "2Gi"}}, {"name": "b"}],
            "backup": {"repositories": [{"name": "main"}]},
            "bootstrap": {"import": {}, "init": {"sql": [{"text": "SELECT"}]}, "restore": {"optional": true}},
        });
        let annotations =
            json!({"matriarch.dev/switchover": "{}", "matriarch.dev/replay-a": "hold", "team": "shop"});
        serde_json::from_value(json!({
            "object": {"metadata": {"name": "pg", "uid": "old", "annotations": annotations}, "spec": spec},
            "instances": 3, "version": 16, "image": "pg:16.4", "volumeSize": "4Gi", "hasNetworkSuperuser": true,
            "claims": {}, "leaseUid": "", "epoch": 1,
        }))
        .unwrap()
    }

    #[test]
    fn the_new_cluster_fits_the_data_and_gets_no_old_request() {
        let restore = Restore { repository: Some("main".to_owned()), ..Restore::default() };
        let manifest = for_restore(&original(), &restore, false, "mark");
        assert_eq!(
            manifest["metadata"]["annotations"],
            json!({"team": "shop", labels::IN_PLACE_RESTORE: "mark"})
        );
        assert_eq!(
            manifest["spec"],
            json!({
                "instances": 3, "ofANewerOperator": 1, "version": 16, "image": "pg:16.4",
                "postgres": {"superuserLogin": "network"}, "storage": {"size": "4Gi", "autoGrow": {"limit": "4Gi"}},
                "pools": [{"name": "a", "storage": {"size": "4Gi"}}, {"name": "b"}],
                "backup": {"repositories": [{"name": "main", "encryptionSecret": "pg-backup-key"}]},
                "bootstrap": {"init": {}, "restore": {"repository": "main"}},
            })
        );
    }

    #[test]
    fn on_its_former_volumes_the_cluster_keeps_its_image_and_its_holds() {
        let mut manifest = for_former_volumes(&original(), "mark");
        assert_eq!(
            manifest["metadata"]["annotations"],
            json!({"team": "shop", "matriarch.dev/replay-a": "hold", labels::IN_PLACE_RESTORE: "mark"})
        );
        assert_eq!(manifest["spec"]["image"], "pg:16.4");
        unpin(&mut manifest["spec"], &original());
        assert_eq!(manifest["spec"].get("image"), None);
    }

    #[test]
    fn the_spec_becomes_what_it_was_but_keeps_the_users_corrections() {
        let mut spec = spec_for_restore(&original(), &Restore::default(), false);
        spec["storage"]["size"] = json!("8Gi");
        tidy(&mut spec, &original(), &Restore::default(), false);
        let mut expected = original().object["spec"].take();
        expected["instances"] = json!(3);
        expected["postgres"] = json!({"superuserLogin": "network"});
        expected["storage"] = json!({"size": "8Gi", "autoGrow": {"limit": "4Gi"}});
        assert_eq!(spec, expected);
    }
}
