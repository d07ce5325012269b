//! Renders the metrics that the programs register as a page of the reference.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};

use super::markdown::{GENERATED, cell};
use crate::checkout;

/// Each component, the file in `crates` that registers its metrics, and who serves them.
const COMPONENTS: [(&str, &str, &str); 4] = [
    (
        "agent",
        "agent/src/reporting/http/metrics.rs",
        "Each member, which also exports [PostgreSQL's metrics](../monitoring.md#postgresqls-metrics).",
    ),
    ("operator", "operator/src/metrics.rs", "Each replica of the [operator](../monitoring.md#the-operator)."),
    ("proxy", "proxy/src/metrics.rs", "Each [session proxy](../proxy.md#metrics)."),
    ("elector", "elector/src/sidecar/metrics.rs", "Each [elector](../elector.md)."),
];

pub(super) fn page() -> Result<String> {
    let mut page = format!(
        "{GENERATED}\n# Metrics\n\nEach program serves `/metrics`, with `matriarch_build_info` (always 1, by component and version) and the metrics below.\nThe names after \"by\" are labels.\n"
    );
    for (component, file, served_by) in COMPONENTS {
        let source = fs_err::read_to_string(checkout::root().join("crates").join(file))?;
        let table = table(component, &source).with_context(|| format!("reading the metrics of {file}"))?;
        write!(page, "\n## The {component}\n\n{served_by}\n\n{table}")?;
    }
    Ok(page)
}

fn table(component: &str, source: &str) -> Result<String> {
    let mut rows = Vec::new();
    for (kind, suffix) in [("gauge", ""), ("counter", "_total"), ("histogram", "")] {
        for call in source.split(&format!(".{kind}(")).skip(1) {
            let (name, help) = two_literals(call).context("a name and a description must be literals")?;
            rows.push(format!("| `matriarch_{component}_{name}{suffix}` | {kind} | {} |\n", cell(help)));
        }
    }
    ensure!(!rows.is_empty(), "it registers none");
    rows.sort();
    Ok(format!("| metric | type | meaning |\n|---|---|---|\n{}", rows.concat()))
}

fn two_literals(arguments: &str) -> Option<(&str, &str)> {
    let (first, rest) = arguments.trim_start().strip_prefix('"')?.split_once("\",")?;
    let (second, _) = rest.trim_start().strip_prefix('"')?.split_once('"')?;
    Some((first, second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_have_the_names_that_prometheus_sees() {
        let source =
            "a: all.gauge(\"up\", \"1 if up\"),\nb: all.counter(\n  \"logins\",\n  \"by result\",\n),";
        let rows =
            "| `matriarch_x_logins_total` | counter | by result |\n| `matriarch_x_up` | gauge | 1 if up |\n";
        assert!(table("x", source).unwrap().ends_with(rows));
    }

    #[test]
    fn a_metric_that_cannot_be_read_is_not_left_out() {
        assert!(table("x", "all.gauge(\"up\", help), all.gauge(\"down\", \"1 if down\")").is_err());
    }
}
