//! Imports databases from a running server into a new cluster, and compares both sides.

pub(crate) mod bench;
mod brake;
mod breadth;
mod comparison;
mod endpoint;
mod fixture;
mod kills;
mod late_writes;
mod own_functions;
mod providers;
mod retries;
mod secrets;
mod silence;
mod source;
mod unlogged_load;

use anyhow::{Result, ensure};
use libtest_mimic::Trial;

use comparison::Expected;
use fixture::{ImportingCluster, on_import};

pub(crate) fn trials() -> Vec<Trial> {
    let trials = [
        breadth::trials(),
        kills::trials(),
        late_writes::trials(),
        own_functions::trials(),
        providers::trials(),
        retries::trials(),
        secrets::trials(),
        silence::trials(),
        unlogged_load::trials(),
        // The control case of all tests that compare.
        vec![on_import("differences-are-noticed", differences_are_noticed).with_kind("long")],
    ];
    trials.into_iter().flatten().collect()
}

/// Each change of the copy, with a part of the report that it must cause.
const DIFFERENCES: [(&str, &str); 11] = [
    ("UPDATE customers SET name = name || ' ' WHERE id = 7", "rows of public.customers"),
    ("DELETE FROM audit.events WHERE id = 1", "rows of audit.events_rest"),
    ("SELECT nextval('orders_id_seq')", "sequence public.orders_id_seq"),
    ("SELECT lo_put(4711, 5000, 'x')", "large object 4711"),
    ("DROP INDEX orders_open", "CREATE INDEX orders_open"),
    ("REVOKE SELECT ON orders FROM readers", "GRANT SELECT ON TABLE public.orders"),
    ("ALTER TYPE state OWNER TO postgres", "state OWNER TO postgres"),
    ("ALTER DATABASE shop RESET work_mem", "work_mem"),
    ("REVOKE readers FROM reporter", "reporter is in readers"),
    ("ALTER ROLE shop SUPERUSER", "role shop"),
    (
        "CREATE OR REPLACE FUNCTION folded(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT upper($1)'",
        "lacks matching index tuple",
    ),
];

async fn differences_are_noticed(importing: &ImportingCluster) -> Result<()> {
    let expected = Expected::database("shop");
    importing.prepare_shop().await?;
    importing.import().await?;
    importing.compare(&expected).await?;
    let mut before = String::new();
    for (change, part) in DIFFERENCES {
        importing.target()?.sql("shop", change).await?;
        let report = importing.compare(&expected).await.err().map_or_default(|it| it.to_string());
        ensure!(report.contains(part) && !before.contains(part), "`{change}` is not noticed: {report}");
        before = report;
    }
    Ok(())
}
