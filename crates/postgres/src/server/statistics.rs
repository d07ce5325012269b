//! Reads PostgreSQL's statistics, under the names that `postgres_exporter` gives them.
//!
//! Every query is a constant, reads only what all databases share, and runs as `pg_monitor`. So its cost does
//! not depend on the number of tables, except for [`Statistics::sizes`].
//!
//! The session uses the agent's own login. A separate role would be missing on a shadow that has not replayed
//! its creation, and could not log in when `max_connections` is used up.

mod queries;
pub mod user_query;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_postgres::types::Type;

use self::queries::Query;
use crate::files::layout::Layout;
use crate::server::session::{ConnectError, Session, SessionOptions, SqlError, column};

const WHAT: &str = "read statistics";
const TIMEOUT: Duration = Duration::from_secs(2);
/// Measuring the databases visits each of their files.
const SIZES_TIMEOUT: &str = "SET statement_timeout = '120s'";

/// One metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    pub name: String,
    pub is_counter: bool,
    pub label_names: Vec<String>,
    /// The values of the labels, and the value of the metric.
    pub samples: Vec<(Vec<String>, f64)>,
}

/// A session that has only the rights of `pg_monitor`.
#[derive(Debug)]
pub struct Statistics(Session);

impl Statistics {
    /// The login is the superuser's, so it also works when clients have used up `max_connections`.
    pub async fn open(layout: &Layout) -> Result<Self, ConnectError> {
        let options = SessionOptions {
            overrides: &[("role", "pg_monitor")],
            statement_timeout: TIMEOUT,
            ..SessionOptions::default()
        };
        Ok(Self(Session::open_with(layout, TIMEOUT, options).await?))
    }

    /// Calls `visit` with the metrics of one query after the other, so that not all are in memory at once.
    pub async fn read(&self, mut visit: impl FnMut(Series)) -> Result<(), SqlError> {
        for query in self.queries().await? {
            self.run_query(query).await?.into_iter().for_each(&mut visit);
        }
        Ok(())
    }

    /// The names of all metrics, also of those that have no value now.
    pub async fn names(&self) -> Result<BTreeSet<String>, SqlError> {
        let mut names = BTreeSet::new();
        for query in self.queries().await?.chain([&queries::SIZES]) {
            let statement = self.0.describe(WHAT, query.sql).await?;
            let values = statement.columns().iter().filter(|it| *it.type_() == Type::FLOAT8);
            names.extend(values.map(|value| query.metric_name(value.name())));
        }
        Ok(names)
    }

    async fn queries(&self) -> Result<impl Iterator<Item = &'static Query>, SqlError> {
        let version: i32 =
            self.0.value(WHAT, "SELECT current_setting('server_version_num')::int", &[]).await?;
        let checkpoints = if version >= 170_000 { &queries::CHECKPOINTER } else { &queries::BGWRITER };
        Ok(queries::COMMON.iter().chain([checkpoints, &queries::WAL_FILES]))
    }

    /// The size of each database. Empty on a standby, where a long query could hold up replay.
    pub async fn sizes(self) -> Result<Vec<Series>, SqlError> {
        let patient = Self(self.0.with_timeout(Duration::from_secs(121)));
        patient.0.batch(WHAT, SIZES_TIMEOUT).await?;
        patient.run_query(&queries::SIZES).await
    }

    async fn run_query(&self, query: &Query) -> Result<Vec<Series>, SqlError> {
        let rows = self.0.rows(WHAT, query.sql, &[]).await?;
        let columns = rows.first().map_or(&[][..], |row| row.columns()).iter().enumerate();
        let (values, labels): (Vec<_>, Vec<_>) = columns.partition(|(_, it)| *it.type_() == Type::FLOAT8);
        let mut all = Vec::new();
        for (index, value) in values {
            let mut samples = Vec::new();
            for row in &rows {
                // NULL is unknown, so it gives no sample.
                let Some(value) = column(WHAT, row, index)? else { continue };
                let texts = labels.iter().map(|(index, _)| column::<Option<String>>(WHAT, row, *index));
                samples.push((
                    texts.map(|it| it.map(Option::unwrap_or_default)).collect::<Result<_, _>>()?,
                    value,
                ));
            }
            all.push(Series {
                name: query.metric_name(value.name()),
                is_counter: query.counts && value.name() != queries::BACKENDS,
                label_names: labels.iter().map(|(_, it)| it.name().to_owned()).collect(),
                samples,
            });
        }
        Ok(all)
    }
}
