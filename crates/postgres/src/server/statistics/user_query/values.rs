//! Turns the columns of a user's query into samples.

use std::collections::BTreeMap;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use tokio_postgres::SimpleQueryRow;

use super::{UserQueryError, text};
use crate::server::statistics::Series;

/// Each bucket repeats the labels of its row, so the limit on the answer does not bound a histogram.
const MAX_HISTOGRAM_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq)]
pub struct Metric {
    pub name: String,
    pub column: String,
    pub reading: Reading,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Reading {
    Gauge,
    Counter,
    /// The number for each text.
    Mapped(BTreeMap<String, f64>),
    /// A text such as `1h30m`, or `-1` for none.
    Milliseconds,
    /// An array of upper bounds. The columns with the suffixes `_bucket` and `_count` have the counts.
    Buckets,
}

impl Metric {
    /// Each row comes with the values of its labels.
    pub(super) fn read_series<'a>(
        &self,
        label_names: &[String],
        rows: impl Iterator<Item = (&'a SimpleQueryRow, &'a Vec<String>)>,
    ) -> Result<Series, UserQueryError> {
        let column = || self.column.clone();
        let (mut samples, mut bytes) = (Vec::new(), 0);
        for (row, labels) in rows {
            // NULL is unknown, so it gives no sample.
            let Some(cell) = text(row, &self.column)? else { continue };
            let value = match &self.reading {
                Reading::Gauge | Reading::Counter => {
                    parse_number(cell).ok_or_else(|| UserQueryError::NotANumber(column()))?
                }
                Reading::Mapped(numbers) => {
                    *numbers.get(cell).ok_or_else(|| UserQueryError::NotMapped(column()))?
                }
                Reading::Milliseconds if cell == "-1" => continue,
                Reading::Milliseconds if cell == "0" => 0.0,
                Reading::Milliseconds => {
                    let duration = cell.parse::<SignedDuration>();
                    duration.map_err(|_| UserQueryError::NotADuration(column()))?.as_millis_f64()
                }
                Reading::Buckets => {
                    for (bound, count) in self.read_buckets(row, cell)? {
                        let labels = [labels.as_slice(), &[bound]].concat();
                        bytes += labels.iter().map(|it| size_of::<String>() + it.len()).sum::<usize>();
                        if bytes > MAX_HISTOGRAM_BYTES {
                            return Err(UserQueryError::TooLarge);
                        }
                        samples.push((labels, count));
                    }
                    continue;
                }
            };
            samples.push((labels.clone(), value));
        }
        let mut label_names = label_names.to_vec();
        label_names.extend((self.reading == Reading::Buckets).then(|| "le".to_owned()));
        let is_counter = matches!(self.reading, Reading::Counter | Reading::Buckets);
        Ok(Series { name: self.name.clone(), is_counter, label_names, samples })
    }

    fn read_buckets(
        &self,
        row: &SimpleQueryRow,
        bounds: &str,
    ) -> Result<impl Iterator<Item = (String, f64)>, UserQueryError> {
        let counts = text(row, &format!("{}_bucket", self.column))?.and_then(parse_array);
        let total = text(row, &format!("{}_count", self.column))?.and_then(parse_number);
        match (parse_array(bounds), counts, total) {
            (Some(bounds), Some(counts), Some(total))
                if bounds.len() == counts.len() && bounds.is_sorted_by(|a, b| a < b) =>
            {
                let finite = bounds.into_iter().zip(counts).filter(|(bound, _)| bound.is_finite());
                Ok(finite
                    .map(|(bound, count)| (bound.to_string(), count))
                    .chain([("+Inf".to_owned(), total)]))
            }
            _ => Err(UserQueryError::NotAHistogram(self.column.clone())),
        }
    }
}

fn parse_number(cell: &str) -> Option<f64> {
    match cell {
        "t" => Some(1.0),
        "f" => Some(0.0),
        _ => cell.parse().ok().or_else(|| Some(parse_time(cell)?.as_duration().as_secs_f64())),
    }
}

/// A time without a zone counts as UTC, as it does for `extract(epoch FROM …)`.
fn parse_time(cell: &str) -> Option<Timestamp> {
    cell.parse().ok().or_else(|| Offset::UTC.to_timestamp(cell.parse::<DateTime>().ok()?).ok())
}

fn parse_array(cell: &str) -> Option<Vec<f64>> {
    cell.strip_prefix('{')?.strip_suffix('}')?.split_terminator(',').map(|it| it.parse().ok()).collect()
}
