//! Holds a process's metrics and renders them as text for `/metrics`.
//!
//! Metric names have the form `matriarch_<noun>_<unit>[_total]`. To keep the number of series small, each
//! label has a fixed set of values, such as reasons or kinds. Only the names of clusters are label values, too.
//!
//! `cargo xtask crd` copies names and descriptions from the source into the manual, so both must be literals.

use prometheus_client::{
    encoding::text::encode,
    metrics::{MetricType, TypedMetric, family::Family, gauge::Gauge},
    registry::{Metric, Registry},
};

/// The `Content-Type` of [`MetricsRegistry::text`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The metrics of one process. They are all registered when the process starts.
#[derive(Debug)]
pub struct MetricsRegistry {
    registry: Registry,
    component: &'static str,
}

impl MetricsRegistry {
    /// Creates a registry with only `matriarch_build_info{component, version}`.
    pub fn new(component: &'static str, version: &'static str) -> Self {
        let mut registry = Registry::with_prefix("matriarch");
        let build = Family::<Vec<(&'static str, &'static str)>, Gauge>::default();
        build.get_or_create(&vec![("component", component), ("version", version)]).set(1);
        registry.register("build_info", "the running component and its version, always 1", build);
        Self { registry, component }
    }

    /// Adds `matriarch_<component>_<name>`.
    pub fn gauge<M: Metric + TypedMetric + Clone + Default>(&mut self, name: &str, help: &str) -> M {
        const { assert!(matches!(M::TYPE, MetricType::Gauge)) };
        self.add(name, help, M::default())
    }

    /// Adds `matriarch_<component>_<name>_total`.
    pub fn counter<M: Metric + TypedMetric + Clone + Default>(&mut self, name: &str, help: &str) -> M {
        const { assert!(matches!(M::TYPE, MetricType::Counter)) };
        self.add(name, help, M::default())
    }

    pub fn histogram<M: Metric + TypedMetric + Clone>(&mut self, name: &str, help: &str, empty: M) -> M {
        const { assert!(matches!(M::TYPE, MetricType::Histogram)) };
        self.add(name, help, empty)
    }

    fn add<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.registry.register(format!("{}_{name}", self.component), help, metric.clone());
        metric
    }

    /// Renders all metrics in the OpenMetrics text format, to be served with [`CONTENT_TYPE`].
    ///
    /// # Errors
    /// Fails if a collector that the caller registered cannot be encoded.
    pub fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::with_capacity(4096);
        encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::MetricsRegistry;

    #[test]
    fn the_text_carries_prefix_and_build() {
        let mut metrics = MetricsRegistry::new("agent", "1.2.3");
        let writes: prometheus_client::metrics::counter::Counter =
            metrics.counter("record_writes", "writes of the record");
        writes.inc();
        let text = metrics.text().unwrap();
        assert!(text.contains(r#"matriarch_build_info{component="agent",version="1.2.3"} 1"#), "{text}");
        assert!(text.contains("matriarch_agent_record_writes_total 1"), "{text}");
    }
}
