//! Adds the keys of `secretTemplate` and `appSecretTemplate` to a login's Secret.
//!
//! Values are expanded once and from the generated keys, so a password that contains `$(…)` stays as it is, and a
//! replaced key can refer to its generated value.

use std::collections::BTreeMap;

use api::databases::SecretTemplate;
use api::health::{Kind, Reason, WantedCondition};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;

use super::{VERIFIER, bytes, hosts, is_generated_key, is_optional_key, percent_encode, text};

/// For all keys of one template together.
const MAX_BYTES: usize = 64 << 10;

/// The operator, the agents or the plugin read these keys, besides those that end in `-host` and the optional ones.
const READ_BACK: [&str; 10] = [
    "host",
    "ca.crt",
    "user",
    "username",
    "password",
    "dbname",
    "PGUSER",
    "PGPASSWORD",
    "PGDATABASE",
    VERIFIER,
];

/// An annotation with the generated keys whose values come from the template. After a mistake, such a value
/// stays, while a generated one must go on following the password and the addresses.
const REPLACED_KEYS: &str = "matriarch.dev/replaced-keys";

#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    #[error("the operator generates the key {0:?} and relies on its value; choose another name")]
    ReadBack(String),
    #[error("{0:?} cannot be a key of a Secret; use at most 253 letters, digits and - _ .")]
    Name(String),
}

#[derive(Debug, thiserror::Error)]
enum ExpansionError {
    #[error(
        "there is no generated key {0:?}; write for example $(uri), $(password:uri) or $(password:json), and $($) for a dollar sign"
    )]
    Reference(String),
    #[error("all keys together may have 64 KiB; shorten them")]
    Size,
}

pub fn find_refusal(template: &SecretTemplate) -> Option<TemplateError> {
    template.keys.keys().find_map(|key| {
        let is_word = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_word || !(1..=253).contains(&key.len()) || key == "." || key.starts_with("..") {
            return Some(TemplateError::Name(key.clone()));
        }
        is_read_back(key).then(|| TemplateError::ReadBack(key.clone()))
    })
}

fn is_read_back(key: &str) -> bool {
    READ_BACK.contains(&key) || is_optional_key(key) || (key.ends_with("-host") && is_generated_key(key))
}

/// A key that cannot be built keeps its value from the existing Secret, `there`, because applications may be using
/// it. The operator's own labels and annotations stay.
pub fn add_to(secret: &mut Secret, template: &SecretTemplate, there: Option<&Secret>) {
    let entries: BTreeMap<&str, String> = expand_all(secret, template)
        .filter_map(|(key, value)| Some((key, value.ok().or_else(|| last_value(there?, key, secret))?)))
        .collect();
    let replaced: Vec<&str> = entries.keys().copied().filter(|key| is_generated_key(key)).collect();
    if !replaced.is_empty() {
        secret.annotations_mut().insert(REPLACED_KEYS.to_owned(), replaced.join(" "));
    }
    secret.data.get_or_insert_default().extend(bytes(entries));
    let metadata = &mut secret.metadata;
    for (own, more) in
        [(&mut metadata.labels, &template.labels), (&mut metadata.annotations, &template.annotations)]
    {
        for (key, value) in more {
            own.get_or_insert_default().entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// The value that an earlier template gave to `key`. It is dropped if it names a host that `generated` lacks,
/// because somebody else could get that Service's name, and with it the password.
fn last_value(there: &Secret, key: &str, generated: &Secret) -> Option<String> {
    let value = text(there, key).filter(|_| is_from_template(there, key))?;
    let is_gone = |host: &String| hosts(generated).all(|(_, present)| present != *host);
    (!hosts(there).any(|(_, host)| value.contains(&host) && is_gone(&host))).then_some(value)
}

fn is_from_template(secret: &Secret, key: &str) -> bool {
    let replaced = secret.annotations().get(REPLACED_KEYS);
    !is_generated_key(key) || replaced.is_some_and(|keys| keys.split(' ').any(|it| it == key))
}

/// Names the first key that cannot be built. `secret` has been through [`add_to`].
pub fn condition(field: &str, secret: &Secret, template: &SecretTemplate) -> Option<WantedCondition> {
    let (key, why) = expand_all(secret, template).find_map(|(key, value)| Some((key, value.err()?)))?;
    let fate = match (text(secret, key), is_from_template(secret, key)) {
        (None, _) => "is left out",
        (Some(_), true) => "stays as it was, even if the password changes",
        (Some(_), false) => "has its generated value",
    };
    let message = format!("{field}.keys: {key} {fate}, because {why}");
    Some(WantedCondition::new(Kind::SecretKeysMissing, true, Reason::Refused, message))
}

fn expand_all<'a>(
    secret: &Secret,
    template: &'a SecretTemplate,
) -> impl Iterator<Item = (&'a str, Result<String, ExpansionError>)> {
    let mut room = MAX_BYTES;
    template.keys.iter().map(move |(key, pattern)| {
        (key.as_str(), expand(secret, pattern, room).inspect(|value| room -= value.len()))
    })
}

fn expand(secret: &Secret, mut rest: &str, room: usize) -> Result<String, ExpansionError> {
    let mut value = String::new();
    while let Some((before, after)) = rest.split_once("$(").filter(|_| value.len() <= room) {
        let unknown = |reference: &str| ExpansionError::Reference(reference.chars().take(64).collect());
        let (reference, after) = after.split_once(')').ok_or_else(|| unknown("$("))?;
        value.extend([before, &resolve(secret, reference).ok_or_else(|| unknown(reference))?]);
        rest = after;
    }
    Some(value + rest).filter(|value| value.len() <= room).ok_or(ExpansionError::Size)
}

/// The dollar sign is a reference, because `$$(key)` already means a dollar sign before a value.
fn resolve(secret: &Secret, reference: &str) -> Option<String> {
    let generated = |key: &str| text(secret, key).filter(|_| is_generated_key(key));
    match reference.split_once(':') {
        None if reference == "$" => Some(reference.to_owned()),
        None => generated(reference),
        Some((key, "uri")) => Some(percent_encode(&generated(key)?)),
        Some((key, "json")) => {
            let quoted = serde_json::Value::String(generated(key)?).to_string();
            Some(quoted.strip_prefix('"')?.strip_suffix('"')?.to_owned())
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_keys_are_inserted_and_only_once() {
        let data = [("password", "a $(user)"), ("user", "shop"), (VERIFIER, "hash"), ("mine", "x")];
        let data = bytes(data.map(|(key, value)| (key, value.to_owned())));
        let secret = Secret { data: Some(data), ..Secret::default() };
        let value = |pattern| expand(&secret, pattern, 32).ok();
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
    fn names_that_are_read_back_or_invalid_are_refused() {
        let is_refused = |key: &str| {
            find_refusal(&SecretTemplate {
                keys: [(key.into(), String::new())].into(),
                ..SecretTemplate::default()
            })
            .is_some()
        };
        assert!(
            ["password", "PGUSER", "read-host", "pool-a-host", "verifier", "a b", "..a"]
                .into_iter()
                .all(is_refused)
        );
        assert!(!["connection", "PGHOST", "read-uri", "db-host", ".pgpass"].into_iter().any(is_refused));
    }
}
