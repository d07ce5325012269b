//! Tests what edits of `appSecretTemplate` do to the Secret `<cluster>-app`.

use operator::{build::secrets::bytes, dereference::objects::ObservedObjects};
use serde_json::{Value, json};

use super::{app_key, find, reconcile};
use crate::common::{nothing, validated, with_spec};

fn template(keys: &Value) -> String {
    format!("  appSecretTemplate: {}\n", json!({"keys": keys}))
}

/// Returns the message of `SecretKeysMissing`.
fn apply(keys: &Value, objects: &mut ObservedObjects) -> Option<String> {
    find(&reconcile(&template(keys), objects), "SecretKeysMissing").map(|it| it.message.clone())
}

fn set_password(objects: &mut ObservedObjects, password: &str) {
    let data = objects.app.get_or_insert_default().data.get_or_insert_default();
    data.extend(bytes([("password", password.to_owned())]));
}

#[test]
fn a_misspelt_reference_leaves_the_working_key_until_the_key_is_removed() {
    for key in ["DB", "DATABASE_URL"] {
        let mut objects = nothing();
        assert_eq!(apply(&json!({}), &mut objects), None);
        let before = objects.app.clone();
        assert_eq!(apply(&json!({key: "Host=$(host)"}), &mut objects), None);
        for _ in 0..2 {
            let message = apply(&json!({key: "Host=$(hostname)"}), &mut objects).unwrap();
            assert!(message.contains("stays as it was") && message.contains("hostname"), "{message}");
            assert_eq!(app_key(&objects, key).unwrap(), "Host=pg-pgwrite.shop.svc");
        }
        assert_eq!(apply(&json!({}), &mut objects), None);
        assert!(objects.app == before, "{key} has left a trace");
    }
}

#[test]
fn a_key_that_never_worked_is_left_out_or_stays_generated() {
    let mut objects = nothing();
    let keys = json!({"A": "$(hots)", "DATABASE_URL": "$(hots)"});
    for password in ["first", "second"] {
        set_password(&mut objects, password);
        assert!(apply(&keys, &mut objects).unwrap().contains("A is left out"));
        assert_eq!(app_key(&objects, "A"), None);
        assert!(app_key(&objects, "DATABASE_URL").unwrap().contains(password));
    }
}

#[test]
fn no_key_keeps_the_address_of_a_service_that_is_gone() {
    let mut objects = nothing();
    let keys = json!({"DB": "$(proxy-uri)"});
    reconcile(&(template(&keys) + "  proxy: {}"), &mut objects);
    assert!(app_key(&objects, "DB").unwrap().contains("pg-pgproxy"));
    assert!(apply(&keys, &mut objects).unwrap().contains("DB is left out"));
    assert_eq!(app_key(&objects, "DB"), None);
}

#[test]
fn references_mean_the_generated_value_of_a_replaced_key() {
    let mut objects = nothing();
    let keys =
        json!({"type": "unmanaged", "PGSSLMODE": "verify-full", "uri": "$(uri)&a=b", "was": "$(type)"});
    for _ in 0..2 {
        assert_eq!(apply(&keys, &mut objects), None);
        let values = ["type", "PGSSLMODE", "was"].map(|key| app_key(&objects, key).unwrap());
        assert_eq!(values, ["unmanaged", "verify-full", "postgresql"]);
        assert_eq!(app_key(&objects, "uri"), app_key(&objects, "DATABASE_URL").map(|it| it + "&a=b"));
    }
}

#[test]
fn keys_that_are_read_back_cannot_be_replaced() {
    for key in ["password", "user", "dbname", "host", "read-host", "ca.crt", "PGPASSWORD", "proxy-uri"] {
        let refusal = validated(&with_spec(&template(&json!({key: "x"})))).unwrap_err().to_string();
        assert!(refusal.contains("appSecretTemplate.keys") && refusal.contains(key), "{refusal}");
    }
}

#[test]
fn any_password_fits_into_json_and_earlier_patterns_keep_their_meaning() {
    let mut objects = nothing();
    let password = "a\"b\\c\n$(user)";
    set_password(&mut objects, password);
    let keys =
        json!({"conf": r#"{"p": "$(password:json)"}"#, "price": "$$(port) $$", "script": "$($)(date)"});
    assert_eq!(apply(&keys, &mut objects), None);
    let conf: Value = serde_json::from_str(&app_key(&objects, "conf").unwrap()).unwrap();
    assert_eq!(conf, json!({"p": password}));
    assert_eq!(["price", "script"].map(|key| app_key(&objects, key).unwrap()), ["$5432 $$", "$(date)"]);
}
