//! PostgreSQL's statistics on `/metrics`.
//!
//! One task reads them, with one session and at most once a second, however many callers scrape. It shares
//! nothing with the main loop, so a slow server delays only the scrape.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use postgres::command::stall::pause_after;
use postgres::files::layout::Layout;
use postgres::server::statistics::{Series, Statistics};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const SIZES_INTERVAL: Duration = Duration::from_secs(60);
/// How long a scrape waits for a new reading. After that it gets the last one, unless that is older than `MAX_AGE`.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_AGE: Duration = Duration::from_secs(30);

type Reading = Option<(Instant, Arc<str>)>;

#[derive(Debug, Clone)]
pub struct StatisticsHandle {
    wanted: Arc<Notify>,
    readings: watch::Receiver<Reading>,
}

impl StatisticsHandle {
    pub fn spawn(layout: Layout) -> Self {
        let (wanted, (sender, readings)) = (Arc::new(Notify::new()), watch::channel(None));
        tokio::spawn(read_on_demand(layout, Arc::clone(&wanted), sender));
        Self { wanted, readings }
    }

    /// The metrics in the text format. Empty if nothing is known.
    pub(super) async fn text(mut self) -> Arc<str> {
        let newer_than = |reading: &Reading, age| reading.clone().filter(|(at, _)| at.elapsed() < age);
        if newer_than(&self.readings.borrow_and_update(), MIN_INTERVAL).is_none() {
            self.wanted.notify_one();
            let _ = tokio::time::timeout(SCRAPE_TIMEOUT, self.readings.changed()).await;
        }
        newer_than(&self.readings.borrow(), MAX_AGE).map_or_default(|(_, text)| text)
    }
}

async fn read_on_demand(layout: Layout, wanted: Arc<Notify>, readings: watch::Sender<Reading>) {
    let sizes_wanted = Arc::new(Notify::new());
    let (measured, sizes) = watch::channel(String::new());
    tokio::spawn(measure_sizes_on_demand(layout.clone(), Arc::clone(&sizes_wanted), measured));
    loop {
        wanted.notified().await;
        let mut text = String::new();
        let session = Statistics::open(&layout).await.ok();
        let is_complete = match &session {
            Some(session) => {
                session.read(|series| write_series(&mut text, &series)).await.inspect_err(log_failure).is_ok()
            }
            None => false,
        };
        // Writing to a string cannot fail.
        let _ = write!(text, "# TYPE pg_up gauge\npg_up {}\n", u8::from(session.is_some()));
        let _ = write!(
            text,
            "# TYPE pg_exporter_last_scrape_error gauge\npg_exporter_last_scrape_error {}\n",
            u8::from(!is_complete)
        );
        // The sizes are measured after the answer, and serve the next scrapes.
        if session.is_some() {
            text.push_str(&sizes.borrow());
            sizes_wanted.notify_one();
        }
        readings.send_replace(Some((Instant::now(), text.into())));
        drop(session);
        tokio::time::sleep(MIN_INTERVAL).await;
    }
}

/// This visits every file of every database, so it has a task and a session of its own.
async fn measure_sizes_on_demand(layout: Layout, wanted: Arc<Notify>, sizes: watch::Sender<String>) {
    loop {
        wanted.notified().await;
        let began = Instant::now();
        let mut text = String::new();
        if let Ok(session) = Statistics::open(&layout).await {
            for series in session.sizes().await.inspect_err(log_failure).unwrap_or_default() {
                write_series(&mut text, &series);
            }
        }
        sizes.send_replace(text);
        tokio::time::sleep(pause_after(began.elapsed(), SIZES_INTERVAL..=SIZES_INTERVAL * 60)).await;
    }
}

fn log_failure(error: &postgres::server::session::SqlError) {
    tracing::warn!(error = telemetry::report(error), "some of PostgreSQL's metrics are missing");
}

/// `prometheus_client` would append `_total` to every counter, and would not escape the names of databases.
pub(crate) fn write_series(text: &mut String, series: &Series) {
    let name = &series.name;
    let _ = match name.strip_suffix("_total") {
        _ if !series.is_counter => writeln!(text, "# TYPE {name} gauge"),
        Some(family) => writeln!(text, "# TYPE {family} counter"),
        None => writeln!(text, "# TYPE {name} unknown"),
    };
    for (labels, value) in &series.samples {
        let label = |(name, value): (&String, &String)| {
            format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
        };
        let labels: Vec<String> = series.label_names.iter().zip(labels).map(label).collect();
        let _ = if labels.is_empty() {
            writeln!(text, "{name} {value}")
        } else {
            writeln!(text, "{name}{{{}}} {value}", labels.join(","))
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_database_cannot_forge_a_sample() {
        let samples = vec![(vec!["a\"} 1\npg_up{b=\"\\".to_owned()], 2.0)];
        let mut text = String::new();
        write_series(
            &mut text,
            &Series { name: "pg_x".into(), is_counter: false, label_names: vec!["datname".into()], samples },
        );
        assert_eq!(text, "# TYPE pg_x gauge\npg_x{datname=\"a\\\"} 1\\npg_up{b=\\\"\\\\\"} 2\n");
    }
}
