//! Fills the source with tables that a seed draws. Each has a primary key and another index.

use anyhow::Result;

use crate::import::endpoint::Endpoint;

/// Without indexes.
const ROWS_PER_MEGABYTE: u32 = 5504;
const SESSIONS: u32 = 4;

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum Input {
    Equal,
    /// One table has 90 % of the rows.
    Dominant,
    /// The tables have between 150 and 450 kB.
    Many,
}

impl Input {
    pub(super) fn tables(self, megabytes: u32) -> u32 {
        match self {
            Self::Equal | Self::Dominant => 8,
            Self::Many => megabytes * 10 / 3,
        }
    }

    pub(super) async fn fill(self, source: &Endpoint, megabytes: u32, seed: u16) -> Result<()> {
        let (tables, rows) = (self.tables(megabytes), megabytes * ROWS_PER_MEGABYTE);
        // The rows of table `n`, as a multiple of the average.
        let weight = match self {
            Self::Equal => "1",
            Self::Dominant => "CASE n WHEN 1 THEN 0.9 * 8 ELSE 0.1 * 8 / 7 END",
            Self::Many => "0.5 + (hashint4(salt # n) & 1023) / 1023.0",
        };
        let fill = async |first| {
            let script = format!(
                r"SET ROLE shop;
                SELECT format($$
                    CREATE TABLE t%1$s AS SELECT i::int8 id, hashint4(%3$s # i) customer,
                        timestamptz '2026-01-01Z' - i * interval '1s' created,
                        (i %% 100000 / 100.0)::numeric(10, 2) amount, repeat(md5(i || ' %3$s'), 4) note
                      FROM generate_series(1, %2$s) i;
                    ALTER TABLE t%1$s ADD PRIMARY KEY (id);
                    CREATE INDEX ON t%1$s (customer)$$, n, ({rows} / {tables} * ({weight}))::int, hashint4(salt + n) & 2147483647)
                  FROM generate_series({first}, {tables}, {SESSIONS}) n, (SELECT hashint4({seed}) / 2) s (salt) \gexec"
            );
            source.sql("shop", &script).await
        };
        futures::future::try_join_all((1..=SESSIONS).map(fill)).await?;
        source.sql("shop", "VACUUM (FREEZE, ANALYZE); CHECKPOINT").await.map(drop)
    }
}
