//! Parts of the schema that schemars cannot derive: embedded Kubernetes types and objects with any content.
//!
//! This module removes the descriptions from embedded types, to keep the CRD small. It also adds size limits,
//! because the API server would otherwise refuse our CEL rules as too costly (K23).

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

use crate::scalar::schema_of_scalar;

// Size limits for the lists, maps and strings in embedded types.
const MAX_ITEMS: u64 = 64;
const MAX_PROPERTIES: u64 = 64;
const MAX_LENGTH: u64 = 1024;

/// The schema of a Kubernetes type, without descriptions and with size limits everywhere.
pub(crate) fn embedded<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = generator.subschema_for::<T>().to_value();
    trim(&mut schema);
    schema.try_into().unwrap_or_else(|_| preserved(generator))
}

/// The schema of an object with any content. The operator validates the content itself (K22).
pub(crate) fn preserved(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// A map of labels or annotations.
pub(crate) fn string_map(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": MAX_PROPERTIES,
        "additionalProperties": {"type": "string", "maxLength": MAX_LENGTH},
    })
}

pub(crate) fn target_time(_: &mut SchemaGenerator) -> Schema {
    time_with_zone("bootstrap.restore.target.time")
}

pub(crate) fn repository_time(_: &mut SchemaGenerator) -> Schema {
    time_with_zone("bootstrap.restore.repositoryAsOf")
}

/// A time with a zone, in the form of RFC 3339 or of psql. The format `date-time` would refuse the second.
/// The rule admits nothing that the operator cannot parse: `timestamp` fails for a day that does not exist.
fn time_with_zone(field: &str) -> Schema {
    const HOUR: &str = "([01][0-9]|2[0-3])";
    const SIXTY: &str = "[0-5][0-9]";
    let form = format!(
        "^[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}[Tt ]{HOUR}:{SIXTY}:{SIXTY}([.,][0-9]{{1,9}})?([Zz]|[-+]{HOUR}(:?{SIXTY})?)$"
    );
    let has_day = "timestamp(self.substring(0, 10) + 'T00:00:00Z') < timestamp('9999-01-01T00:00:00Z')";
    json_schema!({
        "type": "string",
        "maxLength": 64,
        "x-kubernetes-validations": [{
            "rule": format!("self.matches('{form}') && {has_day}"),
            "message": format!("{field}: write a date, a time with seconds and the offset from UTC, such as 2026-12-24 16:30:00+01 or 2026-12-24T15:30:00Z"),
        }],
    })
}

/// A quantity such as `500m` or `1.5Gi`.
const QUANTITY: &str = r"^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$";

/// A map from a resource name, such as `cpu`, to a quantity.
pub(crate) fn quantities(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": schema_of_scalar(24, QUANTITY),
    })
}

fn trim(schema: &mut Value) {
    let Value::Object(object) = schema else { return };
    object.remove("description");
    add_size_limits(object);
    for key in ["properties", "items", "additionalProperties"] {
        match (key, object.get_mut(key)) {
            ("properties", Some(Value::Object(properties))) => properties.values_mut().for_each(trim),
            (_, Some(inner)) => trim(inner),
            _ => {}
        }
    }
}

fn add_size_limits(object: &mut serde_json::Map<String, Value>) {
    let is = |object: &serde_json::Map<String, Value>, name: &str| match object.get("type") {
        Some(Value::String(one)) => one == name,
        Some(Value::Array(several)) => several.iter().any(|one| one == name),
        _ => false,
    };
    if is(object, "array") {
        object.entry("maxItems").or_insert_with(|| MAX_ITEMS.into());
    }
    if is(object, "object") && object.contains_key("additionalProperties") {
        object.entry("maxProperties").or_insert_with(|| MAX_PROPERTIES.into());
    }
    if is(object, "string") && !object.contains_key("enum") && !object.contains_key("format") {
        object.entry("maxLength").or_insert_with(|| MAX_LENGTH.into());
    }
}
