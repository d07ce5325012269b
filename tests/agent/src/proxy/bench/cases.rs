//! What the clients of the proxy's benchmark do.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::Result;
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

const READ: &str = "\\set id random(1, 10000)\nSELECT note FROM accounts WHERE id = :id";
const WRITE: &str = "\\set id random(1, 10000)\nINSERT INTO events VALUES (:id)";
/// A multiple of each number of clients.
const TRANSACTIONS: u32 = 8000;

enum Work {
    Pgbench { script: &'static str, options: Vec<String> },
    CopyOut,
    CopyIn,
}

pub(super) struct Case {
    pub(super) name: String,
    pub(super) clients: u32,
    /// In all. For `COPY`, 10 000 rows count as one.
    pub(super) transactions: u32,
    pub(super) takes_tickets: bool,
    has_tls: bool,
    work: Work,
}

pub(super) fn all() -> Vec<Case> {
    let mut all = Vec::new();
    for has_tls in [false, true] {
        let mut add = |name: &str, clients, transactions, work| {
            let name = format!("{name}{}", if has_tls { ", TLS" } else { ", plain" });
            let takes_tickets = matches!(work, Work::Pgbench { script: WRITE, .. });
            all.push(Case { name, clients, transactions, takes_tickets, has_tls, work });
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

impl Case {
    /// Writes the files that the client needs to `directory`.
    pub(super) fn start(&self, binaries: &Binaries, directory: &Path, to: SocketAddr) -> Result<Child> {
        let (file, count) = (directory.join("input"), self.transactions);
        let mut command = Command::new(binaries.program(match self.work {
            Work::Pgbench { .. } => "pgbench",
            Work::CopyOut | Work::CopyIn => "psql",
        }));
        match &self.work {
            Work::Pgbench { script, options } => {
                fs::write(&file, format!("{script};\n"))?;
                command.arg("--no-vacuum").arg("--file").arg(&file).args(options);
                command.arg(format!("--client={}", self.clients));
                command.arg(format!("--transactions={}", count / self.clients));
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
        command.envs([("PGHOST", to.ip().to_string()), ("PGPORT", to.port().to_string())]);
        command.envs([("PGUSER", "bench"), ("PGPASSWORD", PASSWORD), ("PGDATABASE", "app")]);
        command.env("PGSSLMODE", if self.has_tls { "require" } else { "disable" });
        Ok(command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?)
    }
}
