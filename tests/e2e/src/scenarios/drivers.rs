//! Tests that each PostgreSQL client library can connect from an application's pod, using only the Secret
//! `<cluster>-app`. In this file, "driver" means such a library.

mod pools;
mod programs;
mod time_zones;
mod timeouts;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::names;
use serde_json::json;

pub(crate) use self::pools::{recover, write_during};
use self::programs::{DriverPod, container};
pub(crate) use self::time_zones::connect_with_old_names;
pub(crate) use self::timeouts::believe_no_lost_commit;
use crate::cluster::FORM_TIMEOUT;
use crate::world::E2eWorld;

const POD: &str = "drivers";
/// Total time for the pod's two containers to run the test programs of all drivers, one after another.
const PROGRAMS_TIMEOUT: Duration = Duration::from_secs(300);

/// The ways to connect that `tests/drivers/run.sh` supports.
const WAYS: [&str; 3] = ["uri", "keys", "environment"];
/// Each driver, and the one of `WAYS` that it lacks.
const DRIVERS: [(&str, Option<&str>); 14] = [
    ("psql", None),
    ("psycopg", None),
    ("asyncpg", None),
    ("SQLAlchemy", None),
    ("node-postgres", None),
    ("postgres.js", None),
    ("pgx", None),
    ("lib/pq", None),
    ("pgjdbc", Some("environment")),
    ("HikariCP", Some("environment")),
    ("tokio-postgres", Some("environment")),
    ("sqlx", None),
    ("PDO", Some("uri")),
    ("DBD::Pg", None),
];

/// Fails if a driver rejects a parameter of the URI in the Secret, or if the server's certificate is not
/// valid for the host name in the Secret.
pub(crate) async fn connect(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let secret = names::app_secret(&cluster.name);
    let environment = json!([{"secretRef": {"name": secret}}]);
    let containers = [
        container("mounted", &["uri", "keys"], &json!([])),
        container("environment", &["environment"], &environment),
    ];
    let pod = DriverPod::start(world, &cluster, POD, &containers).await?;
    pod.wait_until_ended(PROGRAMS_TIMEOUT).await?;
    let lines = pod.log("mounted").await? + &pod.log("environment").await?;
    let outcomes = outcomes(&lines);
    for line in table(&outcomes) {
        world.say(line);
    }
    let failures = failures(&outcomes);
    ensure!(failures.is_empty(), "{}; everything that was printed:\n{lines}", failures.join("; "));
    pod.delete().await
}

/// Maps a driver and one of `WAYS` to "ok" or an error message.
type Outcomes<'a> = BTreeMap<(&'a str, &'a str), &'a str>;

/// Parses the result lines of `run.sh`, and skips any other output of the programs.
fn outcomes(lines: &str) -> Outcomes<'_> {
    let outcome = |line| {
        let mut fields = str::split(line, '\t');
        Some(((fields.next()?, fields.next()?), fields.next()?))
    };
    lines.lines().filter_map(outcome).collect()
}

fn table(outcomes: &Outcomes<'_>) -> Vec<String> {
    let row =
        |driver: &str, cells: [&str; 3]| format!("{driver:<16}{:<8}{:<8}{}", cells[0], cells[1], cells[2]);
    let mut table = vec![row("driver", WAYS)];
    table.extend(DRIVERS.iter().map(|(driver, _)| {
        let cell = |way| match outcomes.get(&(driver, way)) {
            Some(&"ok") => "ok",
            Some(_) => "FAILS",
            None => "-",
        };
        row(driver, WAYS.map(cell))
    }));
    table
}

fn failures(outcomes: &Outcomes<'_>) -> Vec<String> {
    let mut failures = Vec::new();
    for (driver, lacks) in DRIVERS {
        for way in WAYS {
            match outcomes.get(&(driver, way)) {
                Some(&"ok") => {}
                None if lacks == Some(way) => {}
                None => failures.push(format!("{driver} by {way}: no outcome")),
                Some(outcome) => failures.push(format!("{driver} by {way}: {outcome}")),
            }
        }
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(outcome: &str) -> String {
        let line = |(driver, way)| format!("{driver}\t{way}\t{outcome}\n");
        DRIVERS.iter().flat_map(|(driver, _)| WAYS.map(|way| (driver, way))).map(line).collect()
    }

    #[test]
    fn a_driver_that_fails_or_says_nothing_is_a_failure() {
        let lines = "a warning\n".to_owned() + &all("ok");
        assert_eq!(failures(&outcomes(&lines)), Vec::<String>::new());
        assert_eq!(table(&outcomes(&lines)).len(), 1 + DRIVERS.len());
        let lines = lines.replace("pgx\turi\tok", "pgx\turi\trefused").replace("sqlx\tkeys\tok\n", "");
        assert_eq!(failures(&outcomes(&lines)), ["pgx by uri: refused", "sqlx by keys: no outcome"]);
        let silent = all("ok").replace("pgjdbc\tenvironment\tok\n", "");
        assert!(failures(&outcomes(&silent)).is_empty(), "it does not read these variables");
    }
}
