//! Checks that conditions, Events, metric help and CRD descriptions use a PostgreSQL administrator's words.

#![cfg(test)]

mod jargon;
mod literals;

use std::path::Path;

use serde_json::Value;

/// Asserts that no text has jargon. Each text comes with its origin. `known` is a part of one of the texts,
/// which shows that they were really collected.
fn assert_plain(texts: impl IntoIterator<Item = (String, String)>, known: &[&str]) {
    let texts: Vec<_> = texts.into_iter().collect();
    let offenders: Vec<_> = texts
        .iter()
        .filter_map(|(origin, text)| Some(format!("{origin}: {:?} in: {text}", jargon::find(text)?)))
        .collect();
    assert!(offenders.is_empty(), "users do not know these words:\n{}", offenders.join("\n"));
    for part in known {
        assert!(texts.iter().any(|(_, text)| text.contains(part)), "no text has {part:?}");
    }
}

/// Collects the descriptions in a CRD, and the messages of its validation rules.
fn collect_descriptions(path: &str, value: &Value, found: &mut Vec<(String, String)>) {
    for item in value.as_array().into_iter().flatten() {
        collect_descriptions(path, item, found);
    }
    for (key, inner) in value.as_object().into_iter().flatten() {
        match (key.as_str(), inner) {
            ("description" | "message" | "messageExpression", Value::String(text)) => {
                found.push((path.to_owned(), text.clone()));
            }
            ("properties", _) => collect_descriptions(path, inner, found),
            _ => collect_descriptions(&format!("{path}.{key}"), inner, found),
        }
    }
}

#[test]
fn crd_descriptions() {
    let mut texts = Vec::new();
    for crd in api::crds() {
        collect_descriptions(&crd.spec.names.kind, &serde_json::to_value(&crd).unwrap(), &mut texts);
    }
    assert_plain(texts, &["Name of the pod", "write a duration"]);
}

#[test]
fn metric_help() {
    let (_, of_operator) = operator::metrics::ReconcileMetrics::new();
    let rendered =
        agent::reporting::http::AgentMetrics::default().text().unwrap() + &of_operator.text().unwrap();
    let help = rendered.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let help = help.map(|(metric, text)| (metric.to_owned(), text.to_owned()));
    assert_plain(help, &["PostgreSQL's timeline", "this replica leads"]);
}

#[test]
fn sentences_of_wait_reasons() {
    let sentences = ha::Awaited::ALL.iter().map(|what| (format!("{what:?}"), what.sentence().to_owned()));
    assert_plain(sentences, &["PostgreSQL replays WAL"]);
}

/// An error of any crate can end up in a member's problem or in a condition, so this checks all of them. It
/// also covers the help of metrics that are rendered only once they have a value.
#[test]
fn messages_in_the_source() {
    let known = [
        "all members are ready",         // a condition
        "was promoted to primary",       // an Event of the agent
        "cannot reload",                 // an error of a library
        "the standby still has",         // an error of an act
        "stopping PostgreSQL",           // the name of an act
        "how long the last backup took", // the help of a metric
    ];
    assert_plain(literals::messages_below(Path::new("../../crates")), &known);
}

/// Users follow advice word for word, also on a server that is in production.
#[test]
fn harmful_advice_names_its_harm() {
    let messages: Vec<_> = literals::messages_below(Path::new("../../crates"));
    for (advice, warning) in [
        ("drop its slot", "loses"),
        ("`DROP EXTENSION", "destroys"),
        ("keeps that right", "if no application uses"),
    ] {
        let advising: Vec<_> = messages.iter().filter(|(_, text)| text.contains(advice)).collect();
        assert!(!advising.is_empty(), "no text has {advice:?}");
        for (origin, text) in advising {
            assert!(text.contains(warning), "{origin} lacks {warning:?}: {text}");
        }
    }
}
