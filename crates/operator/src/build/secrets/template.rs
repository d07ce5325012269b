//! Adds the keys of `secretTemplate` and `appSecretTemplate` to a login's Secret.
//!
//! Values are expanded once, so a password that contains `$(…)` stays as it is.

use std::collections::BTreeMap;

use api::conditions::{reasons, types};
use api::databases::SecretTemplate;
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kubernetes::conditions::WantedCondition;

use super::{VERIFIER, is_generated_key, percent_encode, text};

/// For all keys of one template together.
const MAX_BYTES: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    #[error("the operator generates the key {0:?}; choose another name")]
    Generated(String),
    #[error("{0:?} cannot be a key of a Secret; use at most 253 letters, digits and - _ .")]
    Name(String),
    #[error(
        "{key} is left out, because there is no generated key {reference:?}; write for example $(uri) or $(password:uri)"
    )]
    Reference { key: String, reference: String },
    #[error("{0} is left out, because all keys together may have 64 KiB; shorten them")]
    Size(String),
}

pub fn find_refusal(template: &SecretTemplate) -> Option<TemplateError> {
    template.keys.keys().find_map(|key| {
        let is_word = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_word || !(1..=253).contains(&key.len()) || key == "." || key.starts_with("..") {
            return Some(TemplateError::Name(key.clone()));
        }
        (is_generated_key(key) || key == VERIFIER).then(|| TemplateError::Generated(key.clone()))
    })
}

/// The operator's own labels and annotations stay.
pub fn add_to(secret: &mut Secret, template: &SecretTemplate) {
    let (entries, _) = expand_all(secret, template);
    secret.data.get_or_insert_default().extend(entries);
    let metadata = &mut secret.metadata;
    for (own, more) in
        [(&mut metadata.labels, &template.labels), (&mut metadata.annotations, &template.annotations)]
    {
        for (key, value) in more {
            own.get_or_insert_default().entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

pub fn condition(field: &str, secret: &Secret, template: &SecretTemplate) -> Option<WantedCondition> {
    let message = format!("{field}.keys: {}", expand_all(secret, template).1?);
    Some(WantedCondition::new(types::SECRET_KEYS_MISSING, true, reasons::REFUSED, message))
}

/// Also returns why the first key that is left out is.
fn expand_all(
    secret: &Secret,
    template: &SecretTemplate,
) -> (BTreeMap<String, ByteString>, Option<TemplateError>) {
    let (mut entries, mut first_error, mut room) = (BTreeMap::new(), None, MAX_BYTES);
    for (key, pattern) in &template.keys {
        match expand(secret, key, pattern, room) {
            Ok(value) => {
                room -= value.len();
                entries.insert(key.clone(), ByteString(value.into_bytes()));
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    (entries, first_error)
}

fn expand(secret: &Secret, key: &str, mut rest: &str, room: usize) -> Result<String, TemplateError> {
    let mut value = String::new();
    while let Some((before, after)) = rest.split_once("$(").filter(|_| value.len() <= room) {
        let missing = |name: &str| TemplateError::Reference {
            key: key.to_owned(),
            reference: name.chars().take(64).collect(),
        };
        let (reference, after) = after.split_once(')').ok_or_else(|| missing("$("))?;
        let name = reference.strip_suffix(":uri").unwrap_or(reference);
        let inserted = text(secret, name).filter(|_| is_generated_key(name)).ok_or_else(|| missing(name))?;
        value.extend([before, &if name == reference { inserted } else { percent_encode(&inserted) }]);
        rest = after;
    }
    Some(value + rest).filter(|value| value.len() <= room).ok_or_else(|| TemplateError::Size(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_keys_are_inserted_and_only_once() {
        let data = [("password", "a $(user)"), ("user", "shop"), (VERIFIER, "hash"), ("mine", "x")];
        let data = super::super::bytes(data.map(|(key, value)| (key, value.to_owned())));
        let secret = Secret { data: Some(data), ..Secret::default() };
        let value = |pattern| expand(&secret, "k", pattern, 32).ok();
        assert_eq!(value("$(user):$(password) $5").unwrap(), "shop:a $(user) $5");
        assert_eq!(value("$(password:uri)").unwrap(), "a%20%24%28user%29");
        for wrong in [
            "$(verifier)",
            "$(mine)",
            "$(proxy-uri)",
            "$(user",
            "$(user:url)",
            "$(password:uri)$(password:uri)",
        ] {
            assert_eq!(value(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn names_that_could_be_generated_are_refused() {
        let is_refused = |key: &str| {
            find_refusal(&SecretTemplate {
                keys: [(key.into(), String::new())].into(),
                ..SecretTemplate::default()
            })
            .is_some()
        };
        assert!(
            ["password", "PGHOST", "read-uri", "pool-a-host", "verifier", "a b", "..a"]
                .into_iter()
                .all(is_refused)
        );
        assert!(!["connection", "db-host", ".pgpass"].into_iter().any(is_refused));
    }
}
