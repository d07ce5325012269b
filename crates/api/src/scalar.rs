//! A value that users may write without quotes: `max_connections: 200`, `cpu: 0.5`, `jit: off`.
//!
//! Numbers become decimal strings. Booleans become `on` and `off`, which every boolean-like PostgreSQL
//! parameter accepts. The user's spelling cannot be kept, because YAML parses `on`, `yes` and `true` alike.

use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de};

/// Text that may also be written as a number or a boolean. Always serialized as a string.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct Scalar(String);

/// The maximum length of a value in characters. PostgreSQL has no limit, but the API server needs one to
/// estimate the cost of CEL rules (K23).
pub(crate) const MAX_LENGTH: u32 = 1024;

impl Scalar {
    /// The value as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Scalar {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl de::Visitor<'_> for Visitor {
            type Value = Scalar;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, a number, on or off")
            }

            fn visit_bool<E: de::Error>(self, value: bool) -> Result<Scalar, E> {
                Ok(Scalar(if value { "on" } else { "off" }.to_owned()))
            }

            fn visit_str<E: de::Error>(self, value: &str) -> Result<Scalar, E> {
                Ok(Scalar(value.to_owned()))
            }

            fn visit_i64<E: de::Error>(self, value: i64) -> Result<Scalar, E> {
                Ok(Scalar(value.to_string()))
            }

            fn visit_u64<E: de::Error>(self, value: u64) -> Result<Scalar, E> {
                Ok(Scalar(value.to_string()))
            }

            fn visit_f64<E: de::Error>(self, value: f64) -> Result<Scalar, E> {
                Ok(Scalar(value.to_string()))
            }
        }

        deserializer.deserialize_any(Visitor)
    }
}

impl JsonSchema for Scalar {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Scalar".into()
    }

    /// The pattern refuses control characters, because a line break could add a line to a configuration file.
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schema_of_scalar(MAX_LENGTH, r"^[^\x00-\x1f]*$")
    }
}

/// Returns a schema that accepts a string, a number or a boolean.
///
/// A CRD cannot declare this union type. `x-kubernetes-int-or-string` would refuse `0.5` and `off`, with an
/// unhelpful message. So the schema declares no type. Contradictory size limits (at least 1 entry, at most 0)
/// exclude objects and lists.
pub(crate) fn schema_of_scalar(max_length: u32, pattern: &str) -> Schema {
    json_schema!({
        "x-kubernetes-preserve-unknown-fields": true,
        "maxLength": max_length,
        "pattern": pattern,
        "minProperties": 1,
        "maxProperties": 0,
        "minItems": 1,
        "maxItems": 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_strings_and_numbers() {
        let values: Vec<Scalar> = serde_json::from_str(r#"["1GB", 200, 1.5, -1]"#).unwrap();
        assert_eq!(values.iter().map(Scalar::as_str).collect::<Vec<_>>(), ["1GB", "200", "1.5", "-1"]);
        assert_eq!(serde_json::to_string(&values[1]).unwrap(), r#""200""#);
    }

    #[test]
    fn booleans_become_on_and_off() {
        let values: Vec<Scalar> = serde_json::from_str("[true, false]").unwrap();
        assert_eq!(values.iter().map(Scalar::as_str).collect::<Vec<_>>(), ["on", "off"]);
    }

    #[test]
    fn refuses_objects() {
        assert!(serde_json::from_str::<Scalar>("{}").is_err());
    }
}
