//! Reads the queries of `spec.monitoring.queries`, which have the format of `postgres_exporter`, with the
//! additions of `CloudNativePG`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::QuerySource;
use k8s_openapi::api::core::v1::ConfigMap;
use postgres::server::statistics::user_query::{Metric, Reading, UserQuery};
use serde::Deserialize;

use super::versions::VersionRange;

const MAX_FILE_KIB: usize = 64;
const MAX_DATABASES: usize = 16;

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Definition {
    /// The query's key in its file.
    pub(super) name: String,
    pub(super) query: UserQuery,
    /// Names and patterns.
    pub(super) databases: Vec<String>,
    pub(super) versions: Option<VersionRange>,
    pub(super) is_for_primary: bool,
    /// How long a result is used.
    pub(super) lifetime: Duration,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    name: Option<String>,
    query: String,
    predicate_query: Option<String>,
    runonserver: Option<String>,
    metrics: Vec<BTreeMap<String, WrittenColumn>>,
    /// In `postgres_exporter` this means "only in the first database", which is the default here.
    #[serde(default, rename = "master")]
    _master: bool,
    #[serde(default)]
    primary: bool,
    #[serde(default)]
    cache_seconds: u32,
    #[serde(default)]
    target_databases: Vec<String>,
}

#[derive(Deserialize)]
struct WrittenColumn {
    usage: Usage,
    name: Option<String>,
    #[serde(alias = "metrics_mapping")]
    metric_mapping: Option<BTreeMap<String, f64>>,
}

#[derive(PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Usage {
    Label,
    Gauge,
    Counter,
    Discard,
    MappedMetric,
    Duration,
    Histogram,
}

/// A mistake in one query or file leaves the others usable. `database` is the default for a query.
pub(super) fn read(source: &QuerySource, map: &ConfigMap, database: &str) -> Vec<anyhow::Result<Definition>> {
    let name = &source.name;
    let is_wanted = |key: &String| source.key.as_ref().is_none_or(|wanted| wanted == key);
    let mut all = Vec::new();
    for key in map.binary_data.iter().flat_map(BTreeMap::keys).filter(|key| is_wanted(key)) {
        all.push(Err(anyhow::anyhow!("the ConfigMap {name}, key {key}: it is no text in UTF-8")));
    }
    let mut files = map.data.iter().flatten().filter(|(key, _)| is_wanted(key)).peekable();
    if let Some(key) = source.key.as_ref().filter(|_| all.is_empty() && files.peek().is_none()) {
        all.push(Err(anyhow::anyhow!(
            "the ConfigMap {name} has no key {key}, which spec.monitoring.queries names"
        )));
    }
    for (key, text) in files {
        if all.len() > super::MAX_QUERIES {
            break;
        }
        match parse_file(text) {
            Ok(queries) => all.extend(queries.into_iter().map(|(query, written)| {
                define(&query, written, database)
                    .with_context(|| format!("the query {query} in the ConfigMap {name}"))
            })),
            Err(error) => all.push(Err(error.context(format!("the ConfigMap {name}, key {key}")))),
        }
    }
    all
}

fn parse_file(text: &str) -> anyhow::Result<BTreeMap<String, serde_json::Value>> {
    ensure!(text.len() <= MAX_FILE_KIB << 10, "it has over {MAX_FILE_KIB} KiB; split it");
    // Aliases multiply a text, and the agent must not run out of memory.
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_nodes: 20_000, max_total_scalar_bytes: (2 * MAX_FILE_KIB) << 10 },
        strict_booleans: true,
        with_snippet: false,
    };
    let file: Option<_> = serde_saphyr::from_str_with_options(text.trim_start_matches('\u{feff}'), options)?;
    Ok(file.unwrap_or_default())
}

fn define(name: &str, written: serde_json::Value, database: &str) -> anyhow::Result<Definition> {
    let written: Written = serde_json::from_value(written)?;
    let prefix = filled(written.name).unwrap_or_else(|| name.to_owned());
    check_name(&prefix)?;
    let (mut seen, mut labels, mut metrics) = (BTreeSet::new(), Vec::new(), Vec::new());
    for (column, how) in written.metrics.into_iter().flatten().filter(|(_, it)| it.usage != Usage::Discard) {
        check_name(&column)?;
        ensure!(seen.insert(column.clone()), "metrics has the column {column} twice; remove one");
        if how.usage == Usage::Label {
            labels.push(column);
        } else {
            metrics.extend(define_metrics(&prefix, &column, how)?);
        }
    }
    ensure!(!metrics.is_empty(), "metrics needs a column with usage: GAUGE or COUNTER");
    ensure!(
        labels.iter().all(|it| it != "le") || metrics.iter().all(|it| it.reading != Reading::Buckets),
        "a histogram needs the label le for its bounds; rename that column"
    );
    let mut databases = written.target_databases;
    ensure!(databases.len() <= MAX_DATABASES, "write at most {MAX_DATABASES} target_databases");
    if databases.is_empty() {
        databases.push(database.to_owned());
    }
    Ok(Definition {
        name: name.to_owned(),
        query: UserQuery { sql: written.query, predicate: filled(written.predicate_query), labels, metrics },
        databases,
        versions: filled(written.runonserver).as_deref().map(VersionRange::parse).transpose()?,
        is_for_primary: written.primary,
        lifetime: Duration::from_secs(written.cache_seconds.into()),
    })
}

fn define_metrics(prefix: &str, column: &str, how: WrittenColumn) -> anyhow::Result<Vec<Metric>> {
    let name = filled(how.name).unwrap_or_else(|| column.to_owned());
    check_name(&name)?;
    let metric = |name: &str, column: &str, reading| Metric {
        name: format!("{prefix}_{name}"),
        column: column.to_owned(),
        reading,
    };
    // Agents up to revision 2 ignore `name`, and the metrics that they export must stay.
    let with_both_names = |reading: Reading| {
        BTreeSet::from([column, name.as_str()])
            .into_iter()
            .map(|it| metric(it, column, reading.clone()))
            .collect()
    };
    Ok(match how.usage {
        Usage::Label | Usage::Discard => Vec::new(),
        Usage::Gauge => with_both_names(Reading::Gauge),
        Usage::Counter => with_both_names(Reading::Counter),
        Usage::MappedMetric => {
            let numbers =
                how.metric_mapping.with_context(|| format!("the column {column} needs a metric_mapping"))?;
            vec![metric(&name, column, Reading::Mapped(numbers))]
        }
        Usage::Duration => vec![metric(&format!("{name}_milliseconds"), column, Reading::Milliseconds)],
        Usage::Histogram => vec![
            metric(&format!("{name}_bucket"), column, Reading::Buckets),
            metric(&format!("{name}_sum"), &format!("{column}_sum"), Reading::Counter),
            metric(&format!("{name}_count"), &format!("{column}_count"), Reading::Counter),
        ],
    })
}

/// Templates write an empty text for a field that is not set.
fn filled(field: Option<String>) -> Option<String> {
    field.filter(|it| !it.trim().is_empty())
}

fn check_name(name: &str) -> anyhow::Result<()> {
    ensure!(
        name.len() <= 63
            && name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_'),
        "{name:?} is no name for Prometheus; write up to 63 letters, digits and underscores, beginning with a letter"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "orders:\n  query: SELECT 1 AS n\n  master: true\n  metrics:\n    - n: {usage: GAUGE, description: x}\n";

    fn outcomes(key: Option<&str>, text: &str) -> Vec<String> {
        let map =
            ConfigMap { data: Some([("a".to_owned(), text.to_owned())].into()), ..ConfigMap::default() };
        let source = QuerySource { name: "q".to_owned(), key: key.map(str::to_owned) };
        let show = |it: Definition| format!("{} in {}", it.name, it.databases.concat());
        read(&source, &map, "app")
            .into_iter()
            .map(|it| it.map_or_else(|why| format!("{why:#}"), show))
            .collect()
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        assert_eq!(outcomes(None, &format!("\u{feff}{}", GOOD.replace('\n', "\r\n"))), ["orders in app"]);
        assert_eq!(outcomes(Some("a"), "# none yet\n"), [""; 0]);
    }

    #[test]
    fn metrics_are_named_after_their_query_column_and_usage() {
        let written = serde_json::json!({"name": "q", "query": "", "runonserver": "", "metrics": [
            {"a": {"usage": "GAUGE", "name": "b"}},
            {"d": {"usage": "DURATION"}},
            {"h": {"usage": "HISTOGRAM"}},
            {"m": {"usage": "MAPPEDMETRIC", "metric_mapping": {"on": 1}}},
        ]});
        let metrics = define("q-17", written, "app").unwrap().query.metrics;
        let names: Vec<_> = metrics.into_iter().map(|it| it.name).collect();
        assert_eq!(names.join(" "), "q_a q_b q_d_milliseconds q_h_bucket q_h_sum q_h_count q_m");
    }

    #[test]
    fn a_mistake_is_named_and_leaves_other_queries_usable() {
        for (from, to, words) in [
            ("GAUGE", "SUMMARY", "expected one of `LABEL`"),
            ("GAUGE", "MAPPEDMETRIC", "needs a metric_mapping"),
            ("master: true", "runonserver: new", "no range of versions"),
            ("master: true", "name: a b", "no name for Prometheus"),
            ("description: x", "name: a b", "no name for Prometheus"),
            ("GAUGE", "LABEL", "needs a column with usage"),
            ("master", "mastr", "unknown field `mastr`"),
            ("- n:", "- 'n} 1':", "no name for Prometheus"),
        ] {
            let all = outcomes(None, &format!("{GOOD}{}", GOOD.replace("orders", "wrong").replace(from, to)));
            assert_eq!(all[0], "orders in app");
            assert!(
                all[1].starts_with("the query wrong in the ConfigMap q: ") && all[1].contains(words),
                "{all:?}"
            );
        }
        assert!(outcomes(Some("b"), GOOD)[0].contains("has no key b"));
        assert!(outcomes(None, &GOOD.repeat(2))[0].contains("duplicate"));
        let aliases = format!("a: &a {}\nb: [{}]", "x".repeat(30_000), "*a,".repeat(90));
        assert!(outcomes(None, &aliases)[0].contains("key a: budget"), "{:?}", outcomes(None, &aliases));
        assert!(outcomes(None, &"#".repeat(70_000))[0].contains("over 64 KiB"));
    }
}
