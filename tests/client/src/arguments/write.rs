//! The subcommand `write`. It starts the chosen writers, an optional reader, and observers that poll members.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use tokio::sync::watch;

use super::connect::ConnectOptions;
use super::run_options::{RunOptions, exit_on_error};
use super::{duration, identifier};
use crate::attempt::{ConnectionMode, Workload};
use crate::control::Control;
use crate::login;
use crate::observer::MemberObserver;
use crate::promotion::Promotion;
use crate::reader::PeriodicReader;
use crate::session::Connector;
use crate::workload::{self, Isolation, WriterStatements};
use crate::writer::PacedWriter;

/// How long to retry creating the tables.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes until it is stopped. A PACE is the interval between the starts of two attempts.
#[derive(Args)]
pub(crate) struct WriteArguments {
    #[command(flatten)]
    connect: ConnectOptions,
    #[command(flatten)]
    options: RunOptions,
    /// Write with a new connection for each row, at this pace.
    #[arg(long, value_name = "PACE", num_args = 0..=1, default_missing_value = "5ms", value_parser = duration)]
    fresh: Option<Duration>,
    /// How many attempts of a --fresh writer may run at once. A value above 1 simulates independent clients:
    /// an attempt that hangs does not delay later attempts.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    fresh_at_once: u16,
    /// Write rows over one long-lived connection, at this pace.
    #[arg(long, value_name = "PACE", num_args = 0..=1, default_missing_value = "5ms", value_parser = duration)]
    kept: Option<Duration>,
    /// Transfer money between accounts, at this pace. The sum of all balances must stay constant.
    #[arg(long, value_name = "PACE", num_args = 0..=1, default_missing_value = "25ms", value_parser = duration)]
    transfers: Option<Duration>,
    /// Append to lists, at this pace. This checks the order of writes as well as their presence.
    #[arg(long, value_name = "PACE", num_args = 0..=1, default_missing_value = "25ms", value_parser = duration)]
    appends: Option<Duration>,
    /// Insert rows at this pace, and delete each row a little later.
    #[arg(long, value_name = "PACE", num_args = 0..=1, default_missing_value = "25ms", value_parser = duration)]
    deletes: Option<Duration>,
    /// How --transfers, --appends and --deletes connect.
    #[arg(long, value_enum, default_value = "kept")]
    connections: ConnectionChoice,
    /// Send a cancel request for each attempt that takes this long, as drivers do at their timeout. The
    /// attempt still waits for the server's answer, until --statement-timeout.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    cancel_after: Option<Duration>,
    /// The number of writers of each kind.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    writers: u16,
    /// Also write rows to this host. Its name is resolved only once, so the writer always reconnects to the
    /// same address. May be repeated.
    #[arg(long, value_name = "HOST[:PORT]")]
    pin: Vec<String>,
    /// The pace of the --pin writers.
    #[arg(long, default_value = "5ms", value_parser = duration)]
    pin_every: Duration,
    /// Poll each of these members, and log whether it is up and which role it reports.
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    observe: Vec<String>,
    /// The interval between two polls of --observe.
    #[arg(long, default_value = "50ms", value_parser = duration)]
    observe_every: Duration,
    /// The timeout for each connection attempt and each query of --observe.
    #[arg(long, default_value = "1s", value_parser = duration)]
    observe_timeout: Duration,
    /// How concurrent transfers are isolated.
    #[arg(long, value_enum, default_value = "locks")]
    isolation: Isolation,
    /// The number of accounts for --transfers.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(i32).range(2..=100_000))]
    accounts: i32,
    /// The number of lists for --appends.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(i32).range(1..=100_000))]
    lists: i32,
    /// The table for --fresh, --kept and --pin. The names of the other tables start with this name. Missing
    /// tables are created.
    #[arg(long, default_value = "t", value_parser = identifier)]
    table: String,
    /// Rehash the user's password with one SCRAM round instead of 4096, so that logins do not take CPU time
    /// from a database on the same machine. Use this only with a disposable database.
    #[arg(long)]
    cheap_logins: bool,
    /// When the primary ends, promote one of these plain standbys and write to it. Needs a superuser.
    #[arg(long, value_name = "IP,…", value_delimiter = ',')]
    promote: Vec<std::net::IpAddr>,
    /// Also query this host periodically, and log which server answers.
    #[arg(long)]
    read_host: Option<String>,
    /// The interval between the queries of --read-host.
    #[arg(long, default_value = "100ms", value_parser = duration)]
    read_every: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ConnectionChoice {
    /// Keep one connection.
    Kept,
    /// Open a new connection for each attempt.
    Fresh,
    /// Run two sets of writers: one with `kept` connections, and one with `fresh` connections.
    Both,
}

struct WriterKind {
    prefix: String,
    mode: ConnectionMode,
    every: Duration,
    workload: Workload,
    size: i32,
    connector: Arc<Connector>,
}

impl WriteArguments {
    pub(super) async fn run(self) -> anyhow::Result<ExitCode> {
        let connector = Arc::new(self.connect.connector()?);
        let kinds = self.kinds(&connector);
        anyhow::ensure!(
            !(kinds.is_empty() && self.observe.is_empty()),
            "nothing to do: give --fresh, --kept, --transfers, --appends, --deletes, --pin or --observe"
        );
        let listener = self.options.listener()?;
        let needs: Vec<(Workload, i32)> = kinds.iter().map(|kind| (kind.workload, kind.size)).collect();
        let dialect = workload::prepare(&connector, &self.table, &needs, PREPARE_TIMEOUT).await?;
        if self.cheap_logins {
            login::make_cheap(&connector).await?;
        }
        if !self.promote.is_empty() {
            let promotion = Promotion::prepare(connector.clone(), &self.promote).await?;
            tokio::spawn(async {
                promotion.run().await.inspect_err(|error| eprintln!("promotion: {error:#}"))
            });
        }
        let (stop, stopped) = watch::channel(false);
        let mut journals = Vec::new();
        for kind in kinds {
            for number in 1..=self.writers {
                let prefix =
                    if number == 1 { kind.prefix.clone() } else { format!("{}{number}", kind.prefix) };
                let host = &kind.connector.target.host;
                let workload = (kind.workload, kind.size);
                let journal = self.options.journal(&prefix, kind.mode, host, &self.table, workload)?;
                journals.push(journal.clone());
                let plan = WriterStatements::new(journal.identity.clone(), self.isolation, dialect);
                // Only `Rows` attempts may run concurrently. The checks of the other workloads assume that a
                // writer makes one attempt after another.
                let at_once =
                    if kind.workload == Workload::Rows { usize::from(self.fresh_at_once) } else { 1 };
                let (connector, cancel_after) = (kind.connector.clone(), self.cancel_after);
                let writer =
                    PacedWriter { connector, journal, plan, every: kind.every, at_once, cancel_after };
                tokio::spawn(exit_on_error(writer.run(stopped.clone())));
            }
        }
        if let Some(host) = &self.read_host {
            let journal =
                self.options.journal("read", ConnectionMode::Read, host, &self.table, (Workload::Rows, 0))?;
            journals.push(journal.clone());
            let connector = Arc::new(connector.through(host));
            let reader = PeriodicReader { connector, journal, every: self.read_every };
            tokio::spawn(exit_on_error(reader.run(stopped.clone())));
        }
        let mut observers = Vec::new();
        for (index, host) in self.observe.iter().enumerate() {
            let log = self.options.observations(&format!("observe{}", index + 1), host)?;
            observers.push(log.clone());
            let connector = connector.through(host).with_timeout(self.observe_timeout);
            let observer = MemberObserver { connector, log, every: self.observe_every };
            tokio::spawn(exit_on_error(observer.run(stopped.clone())));
        }
        self.options.serve(Control { journals, observers, connector, stop }, listener).await
    }

    fn kinds(&self, connector: &Arc<Connector>) -> Vec<WriterKind> {
        let kind = |prefix: &str, mode, every, (workload, size)| WriterKind {
            prefix: prefix.to_owned(),
            mode,
            every,
            workload,
            size,
            connector: connector.clone(),
        };
        let mut kinds = Vec::new();
        for (mode, every) in [(ConnectionMode::Fresh, self.fresh), (ConnectionMode::Kept, self.kept)] {
            kinds.extend(every.map(|every| kind(mode.word(), mode, every, (Workload::Rows, 0))));
        }
        for (every, workload, size) in [
            (self.transfers, Workload::Transfers, self.accounts),
            (self.appends, Workload::Appends, self.lists),
            (self.deletes, Workload::Deletes, 0),
        ] {
            let Some(every) = every else { continue };
            for (mode, suffix, other) in [
                (ConnectionMode::Kept, "", ConnectionChoice::Fresh),
                (ConnectionMode::Fresh, "_fresh", ConnectionChoice::Kept),
            ] {
                if self.connections != other {
                    kinds.push(kind(&format!("{}{suffix}", workload.word()), mode, every, (workload, size)));
                }
            }
        }
        for (index, host) in self.pin.iter().enumerate() {
            let prefix = format!("pin{}", index + 1);
            let pinned = kind(&prefix, ConnectionMode::Pinned, self.pin_every, (Workload::Rows, 0));
            kinds.push(WriterKind { connector: Arc::new(connector.pinned(host)), ..pinned });
        }
        kinds
    }
}
