//! Removes from a report all text that could hold a secret, a row or a statement.
//!
//! Any message may quote an error of PostgreSQL, and any field of a newer version may hold anything. So text
//! stays only under the keys listed here, or if it is a time, a WAL position or a quantity.

use serde_json::{Value, json};

use crate::show::logs::line::Line;

const REMOVED: &str = "<removed>";

/// Keys whose text is a name or a code.
const HARMLESS: &[&str] = &[
    "act",
    "actions",
    "claimName",
    "do",
    "member",
    "peer",
    "purpose",
    "agentImage",
    "apiVersion",
    "backend",
    "boot",
    "cause",
    "clusterUid",
    "cron",
    "deletionPolicy",
    "electable",
    "from",
    "gate",
    "image",
    "imageID",
    "incarnation",
    "is",
    "kind",
    "leader",
    "leaseUid",
    "leaving",
    "level",
    "logger",
    "master",
    "members",
    "mode",
    "name",
    "names",
    "namespace",
    "node",
    "nodeName",
    "parametersRefusedCode",
    "phase",
    "podUid",
    "pool",
    "problemCode",
    "reason",
    "reasonCode",
    "refusal",
    "role",
    "route",
    "severity",
    "sqlstate",
    "state",
    "status",
    "step",
    "storageClass",
    "strategy",
    "subject",
    "target",
    "to",
    "type",
    "uid",
    "version",
    "what",
    "whenShort",
    "zone",
];
/// Keys below which users write what they like, even numbers that are passwords.
const FREE_FORM: [&str; 9] = [
    "annotations",
    "appSecretTemplate",
    "args",
    "command",
    "env",
    "hba",
    "labels",
    "managedFields",
    "podTemplate",
];

pub(super) fn redact(value: &mut Value) {
    redact_under("", value);
}

fn redact_under(key: &str, value: &mut Value) {
    match value {
        _ if FREE_FORM.contains(&key) => *value = json!(REMOVED),
        Value::Object(parameters) if key == "parameters" => {
            // An extension's parameter, which has a dot, may be a key of any form.
            for (name, value) in parameters {
                if name.contains('.')
                    || !value.as_str().is_some_and(|it| is_quantity(it) || ["on", "off"].contains(&it))
                {
                    *value = json!(REMOVED);
                }
            }
        }
        Value::Object(fields) => fields.iter_mut().for_each(|(key, value)| redact_under(key, value)),
        Value::Array(items) => items.iter_mut().for_each(|item| redact_under(key, item)),
        Value::String(text) => {
            let is_measure = is_quantity(text)
                || text.parse::<jiff::Timestamp>().is_ok()
                || text.parse::<ha::Lsn>().is_ok();
            if !is_measure && !HARMLESS.contains(&key) {
                REMOVED.clone_into(text);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn is_quantity(text: &str) -> bool {
    const UNITS: [&str; 16] =
        ["", "ms", "s", "m", "min", "h", "d", "B", "kB", "MB", "GB", "TB", "Ki", "Mi", "Gi", "Ti"];
    UNITS.iter().any(|unit| text.strip_suffix(unit).is_some_and(|number| number.parse::<f64>().is_ok()))
}

/// The message of the agent's own code stays, because it is a constant and its values are in other fields.
pub(super) fn redact_line(mut line: Line) -> Line {
    let target =
        line.fields.get("target").and_then(Value::as_str).filter(|_| !line.fields.contains_key("logger"));
    let is_constant = target.is_some_and(|target| target == "agent" || target.starts_with("agent::"));
    if line.fields.get("logger").is_some_and(|logger| logger == "postgres") {
        // Clients choose the other texts, so even one that looks like a number may be a secret.
        line.fields.retain(|key, value| {
            !value.is_string() || ["timestamp", "message"].iter().chain(HARMLESS).any(|kept| kept == key)
        });
    }
    for (key, value) in &mut line.fields {
        if (key == "because" || key == "actions") && is_constant {
            // The agent logs the reasons and actions of a decision as JSON within a string.
            *value = value.as_str().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
            redact_under(key, value);
        } else if key != "message" {
            redact_under(key, value);
        } else if !is_constant {
            *value = json!(REMOVED);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_text_goes_and_codes_stay() {
        let mut object = json!({
            "metadata": {"name": "pg", "annotations": {"name": "SECRET"}},
            "spec": {
                "podTemplate": {"env": [{"name": "SECRET"}]}, "ofANewerOperator": "SECRET", "checks": ["select SECRET"],
                "appSecretTemplate": {"keys": {"name": "SECRET", "PIN": "4711"}},
                "postgres": {"hba": ["SECRET"], "parameters": {"work_mem": "4MB", "app.pin": "4711", "role": "SECRET"}},
            },
            "status": {"conditions": [{"reason": "Refused", "message": "SECRET"}], "lsn": "0/5000060"},
        });
        redact(&mut object);
        let text = object.to_string();
        assert!(!text.contains("SECRET") && !text.contains("4711"), "{text}");
        assert!(["pg", "4MB", "Refused", "0/5000060"].iter().all(|it| text.contains(it)), "{text}");
    }

    #[test]
    fn logs_keep_only_the_constant_messages_of_the_agent() {
        for (logged, kept) in [
            (r#"{"logger":"postgres","sqlstate":"23505","message":"SECRET","detail":"4711"}"#, "23505"),
            (r#"{"target":"agent::acts","message":"cannot start","error":"SECRET"}"#, "cannot start"),
            (r#"{"target":"tokio_postgres::connection","level":"INFO","message":"SECRET"}"#, "INFO"),
            (r#"{"target":"agent::x","because":"[{\"reason\":\"leading\",\"why\":\"SECRET\"}]"}"#, "leading"),
            ("SECRET", "pg-0"),
        ] {
            let text =
                redact_line(Line::parse("pg-0", &format!("2026-12-24T15:30:00Z {logged}")).unwrap()).json();
            assert!(text.contains(kept) && !text.contains("SECRET") && !text.contains("4711"), "{text}");
        }
    }
}
