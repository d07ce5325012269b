//! Reads JSON of any depth. `serde_json` gives up a whole document at 128 levels, unless it may skip the deep part.

use std::{cell::OnceCell, fmt};

use serde::Deserialize as _;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Far more than any valid object has, and far enough below the limit of `serde_json` for a list around it.
pub(super) const MAX_DEPTH: usize = 64;

/// Returns the value with `null` in place of whatever is nested too deeply, and the path of such a field.
pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<(Value, Option<String>), D::Error> {
    let too_deep = OnceCell::new();
    let value = Level { depth: 0, path: [""; 2], too_deep: &too_deep }.deserialize(from)?;
    Ok((value, too_deep.into_inner()))
}

#[derive(Clone, Copy)]
struct Level<'a> {
    depth: usize,
    /// The outermost two keys, such as `spec` and `podTemplate`.
    path: [&'a str; 2],
    too_deep: &'a OnceCell<String>,
}

impl<'a> Level<'a> {
    fn below(mut self, key: &'a str) -> Self {
        if let Some(part) = self.path.get_mut(self.depth) {
            *part = key;
        }
        Self { depth: self.depth + 1, ..self }
    }
}

impl<'de> DeserializeSeed<'de> for Level<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        if self.depth < MAX_DEPTH {
            return from.deserialize_any(self);
        }
        // `managedFields` only mirrors the field that is to blame.
        if self.path != ["metadata", "managedFields"] {
            self.too_deep.get_or_init(|| self.path.join("."));
        }
        IgnoredAny::deserialize(from).map(|IgnoredAny| Value::Null)
    }
}

impl<'de> Visitor<'de> for Level<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = from.next_element_seed(self.below(""))? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(key) = from.next_key::<String>()? {
            let value = from.next_value_seed(self.below(&key))?;
            fields.insert(key, value);
        }
        Ok(fields.into())
    }
}
