//! What the clients of the proxy's benchmark do.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use postgres::Binaries;
use tokio::process::{Child, Command};

use crate::proxy::fixture::PASSWORD;

pub(super) const TABLES: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, note text);
    INSERT INTO accounts SELECT id, repeat('x', 100) FROM generate_series(1, 10000) AS id;
    CREATE TABLE events (id int, note text);
    GRANT CONNECT ON DATABASE app TO bench;
    GRANT ALL ON accounts, events TO bench;
    ANALYZE accounts";

pub(super) const DEFAULT_OBJECTS: &str =
    "GRANT CREATE ON SCHEMA public TO bench; CREATE PROCEDURE nothing() LANGUAGE plpgsql AS 'BEGIN END'";

const LOCK: &str = "BEGIN; LOCK accounts, events";
const READ: &str = "\\set id random(1, 10000)\nSELECT note FROM accounts WHERE id = :id";
const WRITE: &str = "\\set id random(1, 10000)\nINSERT INTO events VALUES (:id)";
const READING_BLOCK: &str =
    "\\set id random(1, 10000)\nBEGIN;\nSELECT note FROM accounts WHERE id = :id;\nCOMMIT";
/// A multiple of each number of clients.
const TRANSACTIONS: u32 = 8000;

enum Work {
    Pgbench {
        script: &'static str,
        options: Vec<String>,
    },
    /// pgbench's own transaction.
    Standard {
        protocol: &'static str,
    },
    CopyOut,
    CopyIn,
}

pub(super) struct Case {
    pub(super) name: String,
    pub(super) clients: u32,
    /// In all. For `COPY`, 10 000 rows count as one.
    pub(super) transactions: u32,
    pub(super) takes_tickets: bool,
    /// Holds the clients back.
    pub(super) lock: &'static str,
    pub(super) preparation: Vec<String>,
    has_tls: bool,
    work: Work,
}

pub(super) fn all() -> Vec<Case> {
    let mut all = Vec::new();
    for has_tls in [false, true] {
        let mut add = |name: &str, clients, transactions, work| {
            let name = format!("{name}{}", if has_tls { ", TLS" } else { ", plain" });
            let takes_tickets = matches!(work, Work::Pgbench { script: WRITE, .. });
            all.push(Case {
                name,
                clients,
                transactions,
                takes_tickets,
                lock: LOCK,
                preparation: Vec::new(),
                has_tls,
                work,
            });
        };
        let pgbench = |script, option: &str| Work::Pgbench { script, options: vec![option.to_owned()] };
        for (kind, script) in [("read", READ), ("write", WRITE)] {
            for protocol in ["simple", "prepared"] {
                for clients in [1, 16, 200] {
                    let work = pgbench(script, &format!("--protocol={protocol}"));
                    add(&format!("{kind}, {protocol}, {clients}"), clients, TRANSACTIONS, work);
                }
            }
        }
        add("result of 1 MB", 1, 100, pgbench("TABLE accounts", "--protocol=simple"));
        add("COPY out, 1 MB", 1, 100, Work::CopyOut);
        add("COPY in, 1 MB", 1, 50, Work::CopyIn);
        add("login and read", 1, 100, pgbench(READ, "--connect"));
    }
    all
}

/// For the default configuration. All use TLS, and simple queries unless their name has another protocol.
pub(super) fn defaults() -> Vec<Case> {
    let case = |name: &str, clients, transactions, work| Case {
        name: name.to_owned(),
        clients,
        transactions,
        takes_tickets: false,
        lock: "BEGIN; LOCK accounts, events, pgbench_accounts",
        preparation: Vec::new(),
        has_tls: true,
        work,
    };
    let script = |script| Work::Pgbench { script, options: vec!["--define=turn=0".to_owned()] };
    // The first turn waits for the lock.
    let call = "\\if :turn = 0\nTABLE events;\n\\endif\n\\set turn 1\nCALL nothing()";
    let function = |number| {
        format!(
            "CREATE FUNCTION f{number}() RETURNS void LANGUAGE plpgsql AS 'BEGIN UPDATE events SET id = 1; END';"
        )
    };
    let functions = (0..20).map(|part| (part * 1000..(part + 1) * 1000).map(function).collect()).collect();
    let mut cases = Vec::new();
    for protocol in ["simple", "extended", "prepared"] {
        let reading =
            Work::Pgbench { script: READING_BLOCK, options: vec![format!("--protocol={protocol}")] };
        cases.extend([
            case(
                &format!("pgbench's standard transaction, {protocol}, 16 clients"),
                16,
                2400,
                Work::Standard { protocol },
            ),
            case(&format!("BEGIN; SELECT; COMMIT, {protocol}, 16 clients"), 16, TRANSACTIONS, reading),
        ]);
    }
    cases.extend([
        case("one insert, 16 clients", 16, 12_000, script(WRITE)),
        case("empty CALL, 1 client", 1, 1000, script(call)),
        Case { preparation: functions, ..case("empty CALL beside 20 000 functions", 1, 1000, script(call)) },
    ]);
    cases
}

pub(super) async fn make_pgbench_tables(binaries: &Binaries, server: SocketAddr) -> Result<()> {
    let mut command = Command::new(binaries.program("pgbench"));
    direct_to(command.args(["--initialize", "--scale=10", "--quiet"]), server);
    let output = command.output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn direct_to(command: &mut Command, to: SocketAddr) {
    command.envs([("PGHOST", to.ip().to_string()), ("PGPORT", to.port().to_string())]);
    command.envs([("PGUSER", "bench"), ("PGPASSWORD", PASSWORD), ("PGDATABASE", "app")]);
}

impl Case {
    /// Writes the files that the client needs to `directory`.
    pub(super) fn start(&self, binaries: &Binaries, directory: &Path, to: SocketAddr) -> Result<Child> {
        let (file, count) = (directory.join("input"), self.transactions);
        let mut command = Command::new(binaries.program(match self.work {
            Work::Pgbench { .. } | Work::Standard { .. } => "pgbench",
            Work::CopyOut | Work::CopyIn => "psql",
        }));
        match &self.work {
            Work::Pgbench { script, options } => {
                fs::write(&file, format!("{script};\n"))?;
                command.arg("--no-vacuum").arg("--file").arg(&file).args(options);
                command.arg(format!("--client={}", self.clients));
                command.arg(format!("--transactions={}", count / self.clients));
            }
            Work::Standard { protocol } => {
                command.args([
                    "--no-vacuum".to_owned(),
                    format!("--protocol={protocol}"),
                    format!("--client={}", self.clients),
                    format!("--transactions={}", count / self.clients),
                ]);
            }
            Work::CopyOut => {
                let copy =
                    format!("COPY (SELECT accounts.* FROM accounts, generate_series(1, {count})) TO STDOUT");
                command.args(["--no-psqlrc", "--command", &copy]);
            }
            Work::CopyIn => {
                fs::write(&file, format!("1000\t{}\n", "x".repeat(100)).repeat(count as usize * 10_000))?;
                command
                    .args(["--no-psqlrc", "--command", "COPY events FROM STDIN"])
                    .stdin(File::open(&file)?);
            }
        }
        direct_to(&mut command, to);
        command.env("PGSSLMODE", if self.has_tls { "require" } else { "disable" });
        Ok(command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?)
    }
}
