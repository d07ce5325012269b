//! The command line.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgGroup, Args, Parser, Subcommand, ValueEnum};
use jiff::Timestamp;

use crate::moment;

const EXIT_CODES: &str = "Exit codes: 0 success; 1 failed or refused; 2 wrong usage; 3 the cluster needs attention; \
    4 the operation's outcome is unknown; 130 interrupted. Ctrl-C ends the waiting, not the operation.";

/// Other operators call a switchover `promote`, so the error about the missing consent names that command.
const PROMOTE_USAGE: &str = "kubectl matriarch promote [OPTIONS] --allow-data-loss <MEMBER>\n\n\
    While there is a leader, use `kubectl matriarch switchover --to MEMBER`, which loses nothing.";

/// See and operate PostgreSQL clusters of Matriarch.
#[derive(Parser)]
#[command(name = "kubectl-matriarch", bin_name = "kubectl matriarch", version, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Args, Clone)]
#[command(next_help_heading = "As in kubectl")]
pub(crate) struct ConnectionFlags {
    /// The namespace. Defaults to that of the context.
    #[arg(short, long, global = true)]
    pub(crate) namespace: Option<String>,
    /// Look for the cluster in all namespaces.
    #[arg(short = 'A', long, global = true)]
    pub(crate) all_namespaces: bool,
    /// The context of the kubeconfig.
    #[arg(long, global = true)]
    pub(crate) context: Option<String>,
    /// The kubeconfig file.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// The user to impersonate.
    #[arg(long = "as", alias = "as-user", global = true, value_name = "USER")]
    pub(crate) as_user: Option<String>,
    /// A group to impersonate. May be repeated.
    #[arg(long, global = true, value_name = "GROUP")]
    pub(crate) as_group: Vec<String>,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show the members, what needs attention, the last failover and what can be restored.
    Status(Show),
    /// Say why a failover happens or does not, and what the loss of each member would mean.
    Explain(Show),
    /// Open psql on the leader or a standby.
    Psql(Psql),
    /// Open a local port to the leader or a standby. It follows a failover.
    Forward(Forward),
    /// Make a standby the leader, without losing a commit.
    Switchover(Switchover),
    /// Replace all pods, one at a time and the leader last; or retry a failed import.
    Restart(Operation),
    /// Replace the volumes that are larger than the spec says or of another class, one at a time.
    ReplaceVolumes(ConfirmedOperation),
    /// Go to a new major version of PostgreSQL: check, ask, and show each step.
    Upgrade(Upgrade),
    /// Stop all members. Their volumes stay.
    Stop(Operation),
    /// Start a stopped cluster.
    Start(Start),
    /// Delete a standby's volume, so that it clones the data anew.
    Reclone(MemberOperation),
    /// Force a member to lead when no election can succeed. Commits may be lost.
    #[command(override_usage = PROMOTE_USAGE)]
    Promote(Promote),
    /// Change which of two sites is active.
    #[command(subcommand)]
    Site(Site),
    /// Show the WAL that a member has kept because the leader lacks it, or discard it.
    DivergedWal(DivergedWal),
    /// Make a backup now.
    Backup(Backup),
    /// List the backups.
    Backups(Show),
    /// Restore the backups into a new cluster, or take this one back in time.
    #[command(arg = as_user_in_restore())]
    Restore(Restore),
    /// Hold the shadows of a pool, let them replay up to a time, or let them follow again.
    Shadow(Shadow),
    /// Print the logs of all members, merged by time.
    Logs(Logs),
    /// Watch commits, connections, lag, long transactions and locks.
    Top(Show),
    /// Write an archive for a bug report, without secrets, rows or statement texts.
    Report(Report),
    /// Print the version of this plugin.
    Version,
}

/// Replaces the global `--as`, because that flag of `restore` names the new cluster.
fn as_user_in_restore() -> Arg {
    Arg::new("as_user").long("as-user").global(true).value_name("USER").help("The user to impersonate")
}

fn parse_cluster(text: &str) -> Result<String, String> {
    strip_kind(text, ["pgc", "postgrescluster", "postgresclusters"])
}

fn parse_member(text: &str) -> Result<String, String> {
    strip_kind(text, ["pod", "pods", "po"])
}

/// Accepts `NAME`, `KIND/NAME`, and `KIND.GROUP/NAME` as `kubectl get -o name` prints it.
fn strip_kind(text: &str, kinds: [&str; 3]) -> Result<String, String> {
    let Some((kind, name)) = text.split_once('/') else { return Ok(text.to_owned()) };
    let kind = kind.to_lowercase();
    if kinds.contains(&kind.trim_end_matches(".matriarch.dev")) && !name.is_empty() {
        Ok(name.to_owned())
    } else {
        Err(format!("write NAME or {}/NAME", kinds[0]))
    }
}

#[derive(Args)]
pub(crate) struct ClusterName {
    /// The PostgresCluster. Optional if there is only one.
    #[arg(id = "cluster", value_name = "CLUSTER", value_parser = parse_cluster)]
    pub(crate) name: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Text,
    Json,
    Yaml,
}

#[derive(Args)]
pub(crate) struct Show {
    #[command(flatten)]
    pub(crate) cluster: ClusterName,
    /// The format of the output.
    #[arg(short, long, default_value = "text")]
    pub(crate) output: Format,
}

#[derive(Args)]
pub(crate) struct Psql {
    #[command(flatten)]
    pub(crate) cluster: ClusterName,
    /// Log in as this role, with the password of its Secret and this machine's psql. Without it, psql runs in
    /// the pod as the superuser.
    #[arg(long, value_name = "NAME")]
    pub(crate) role: Option<String>,
    /// Connect to a standby.
    #[arg(long)]
    pub(crate) read: bool,
    /// Connect to this member, whatever its role.
    #[arg(long, value_name = "MEMBER", value_parser = parse_member, conflicts_with = "read")]
    pub(crate) member: Option<String>,
    /// Arguments for psql.
    #[arg(last = true, value_name = "ARGS")]
    pub(crate) arguments: Vec<OsString>,
}

#[derive(Args)]
pub(crate) struct Forward {
    #[command(flatten)]
    pub(crate) cluster: ClusterName,
    /// The port on 127.0.0.1. 0 chooses a free one.
    #[arg(short, long, default_value_t = api::names::ports::POSTGRES)]
    pub(crate) port: u16,
    /// Connect to a standby.
    #[arg(long)]
    pub(crate) read: bool,
}

#[derive(Args, Clone, Copy)]
pub(crate) struct Waiting {
    /// Ask for the operation, and do not wait for it.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Stop waiting after this time, such as 10m. The operation goes on.
    #[arg(long, value_parser = moment::parse_duration, conflicts_with = "no_wait")]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Args)]
pub(crate) struct Operation {
    #[command(flatten)]
    pub(crate) cluster: ClusterName,
    #[command(flatten)]
    pub(crate) waiting: Waiting,
}

#[derive(Args)]
pub(crate) struct ConfirmedOperation {
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) operation: Operation,
}

#[derive(Args)]
pub(crate) struct Switchover {
    /// The only member that may take over. Without it, the leader chooses.
    #[arg(long, value_name = "MEMBER", value_parser = parse_member)]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) operation: Operation,
}

#[derive(Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Upgrade {
    /// The new major version, such as 18.
    #[arg(long, value_name = "VERSION", required_unless_present = "cancel")]
    pub(crate) to: Option<i32>,
    /// The image of that version. Required if the cluster has spec.image.
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Only list the obstacles and estimate the pause. Even that restarts the members, one at a time.
    #[arg(long)]
    pub(crate) check: bool,
    /// Go back to the old version if the conversion takes longer. Defaults to the spec's value, or 20s.
    #[arg(long, value_name = "DURATION")]
    pub(crate) max_pause: Option<api::Duration>,
    /// Accept that there is no healthy backup, and so no way back.
    #[arg(long)]
    pub(crate) without_backup: bool,
    /// Accept that text may sort differently, which risks duplicate keys until you rebuild the indexes.
    #[arg(long)]
    pub(crate) accept_collation_change: bool,
    /// Accept that functions of these roles can run as the superuser. Separate them by commas.
    #[arg(long, value_name = "ROLES", value_delimiter = ',')]
    pub(crate) trust_roles: Vec<String>,
    /// Stay on the old version, if that is still possible.
    #[arg(long, conflicts_with_all = ["to", "image", "check", "max_pause", "without_backup", "accept_collation_change", "trust_roles"])]
    cancel: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) operation: Operation,
}

#[derive(Args)]
pub(crate) struct Start {
    /// The number of members. Defaults to the number before `stop`.
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) instances: Option<i32>,
    #[command(flatten)]
    pub(crate) operation: Operation,
}

#[derive(Args)]
pub(crate) struct MemberOperation {
    /// The member, by the name of its pod.
    #[arg(value_name = "MEMBER", value_parser = parse_member)]
    pub(crate) name: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) waiting: Waiting,
}

#[derive(Args)]
pub(crate) struct Promote {
    /// Accept that acknowledged commits may be lost.
    #[arg(long, required = true)]
    allow_data_loss: bool,
    #[command(flatten)]
    pub(crate) member: MemberOperation,
}

#[derive(Subcommand)]
pub(crate) enum Site {
    /// At the active site: let the standby site take over. No commit is lost.
    Switchover(Operation),
    /// At the standby site: take over from a partner that is gone. Its last commits are lost.
    Promote(SitePromote),
}

#[derive(Args)]
pub(crate) struct SitePromote {
    /// Accept that acknowledged commits may be lost.
    #[arg(long, required = true)]
    pub(crate) allow_data_loss: bool,
    /// Go ahead although the partner accepted writes within the last minute, or a repository cannot be read.
    #[arg(long)]
    pub(crate) stop_partner: bool,
    /// Take over now, and lose the archived commits that this site lacks. This also works midway.
    #[arg(long)]
    pub(crate) skip_wait: bool,
    #[command(flatten)]
    pub(crate) confirmed: ConfirmedOperation,
}

#[derive(Args)]
pub(crate) struct DivergedWal {
    /// The member, by the name of its pod.
    #[arg(value_name = "MEMBER", value_parser = parse_member)]
    pub(crate) member: String,
    /// Delete the WAL that is shown, for good.
    #[arg(long)]
    pub(crate) discard: bool,
    /// Do not ask for confirmation.
    #[arg(short, long, requires = "discard")]
    pub(crate) yes: bool,
    /// The format of the output.
    #[arg(short, long, default_value = "text")]
    pub(crate) output: Format,
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum BackupKind {
    Full,
    #[value(alias = "diff")]
    Differential,
    #[value(alias = "incr")]
    Incremental,
}

#[derive(Args)]
pub(crate) struct Backup {
    /// The type of the backup.
    #[arg(long = "type", value_name = "TYPE", default_value = "incremental")]
    pub(crate) kind: BackupKind,
    /// The repository. Defaults to the first one that the cluster writes to.
    #[arg(long)]
    pub(crate) repository: Option<String>,
    #[command(flatten)]
    pub(crate) operation: Operation,
}

#[derive(Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
#[command(group = ArgGroup::new("destination").required(true).args(["copy", "in_place"]))]
#[command(group = ArgGroup::new("target").args(["to", "to_lsn", "cancel"]))]
pub(crate) struct Restore {
    /// Keep the commits up to this time, such as "2026-12-24 16:30:00+01" or "10 minutes ago". Without it,
    /// --as restores everything.
    #[arg(long, value_name = "TIME", value_parser = moment::parse_written)]
    pub(crate) to: Option<moment::WrittenTime>,
    /// The name of the new cluster.
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) copy: Option<String>,
    /// Replace the cluster's own data. It keeps its name, Services and passwords. After an interruption, repeat the
    /// command.
    #[arg(long, requires = "target", conflicts_with_all = ["dry_run", "no_wait"])]
    in_place: bool,
    /// The repository. Defaults to the first one.
    #[arg(long)]
    pub(crate) repository: Option<String>,
    /// Print the manifest, and create nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With --in-place: do not prove the target in a temporary cluster first.
    #[arg(long, conflicts_with_all = ["copy", "from_directory"])]
    pub(crate) no_rehearsal: bool,
    /// With --in-place: Flux or Argo CD manages the cluster, and you have suspended it.
    #[arg(long, conflicts_with = "copy")]
    pub(crate) gitops_suspended: bool,
    /// With --in-place: go on although the present data cannot be saved, as in a cluster that is down. Commits that
    /// the backups lack, and diverged WAL, are deleted for good.
    #[arg(long, conflicts_with_all = ["copy", "no_rehearsal"])]
    pub(crate) allow_data_loss: bool,
    /// With --in-place: rebuild no indexes although the image sorts text differently than the restored data expects.
    /// They can miss rows and admit duplicates until you rebuild them.
    #[arg(long, conflicts_with = "copy")]
    pub(crate) accept_collation_change: bool,
    /// Restore this directory of the repository. Defaults to the one that the cluster wrote to at the time of --to.
    #[arg(long, value_name = "UID")]
    pub(crate) from_directory: Option<String>,
    /// With --from-directory: keep the WAL up to this position.
    #[arg(long, value_name = "LSN", value_parser = parse_lsn, requires = "from_directory")]
    pub(crate) to_lsn: Option<String>,
    /// With --in-place: end the restore that is under way, and keep the present data if that is still possible.
    #[arg(long, conflicts_with = "copy")]
    pub(crate) cancel: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) operation: Operation,
}

fn parse_lsn(text: &str) -> Result<String, &'static str> {
    text.parse::<ha::Lsn>().map(|lsn| lsn.to_string()).map_err(|_| "write a position such as 0/5000060")
}

#[derive(Args)]
pub(crate) struct Shadow {
    /// A pool with `role: delayed`.
    pub(crate) pool: String,
    #[command(subcommand)]
    pub(crate) replay: Replay,
}

#[derive(Subcommand)]
pub(crate) enum Replay {
    /// Stop replaying, so that the data stays as it is.
    Hold(Operation),
    /// Replay up to a time, and hold there. A shadow cannot go back.
    Until {
        /// Such as "2026-12-24 16:30:00+01" or "10 minutes ago".
        #[arg(value_parser = moment::parse_past)]
        time: Timestamp,
        #[command(flatten)]
        operation: Operation,
    },
    /// Follow the primary again, at the pool's delay.
    Resume(Operation),
}

#[derive(Args)]
pub(crate) struct Logs {
    #[command(flatten)]
    pub(crate) show: Show,
    /// Only the log of this member.
    #[arg(long, value_name = "MEMBER", value_parser = parse_member)]
    pub(crate) member: Option<String>,
    /// Go on printing new lines, also of pods that come later.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Only lines of this last period, such as 10m.
    #[arg(long, value_parser = moment::parse_duration)]
    pub(crate) since: Option<Duration>,
    /// At most this many earlier lines of each member; -1 is all. Defaults to 200 without --since.
    #[arg(long, value_name = "LINES", allow_negative_numbers = true)]
    pub(crate) tail: Option<i64>,
}

#[derive(Args)]
pub(crate) struct Report {
    #[command(flatten)]
    pub(crate) cluster: ClusterName,
    /// The file to create. Defaults to CLUSTER-report-TIME.tar.gz.
    #[arg(short, long)]
    pub(crate) file: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_manual_names_every_command() {
        Cli::command().debug_assert();
        let manual = include_str!("../../../docs/plugin.md");
        for command in Cli::command().get_subcommands() {
            assert!(manual.contains(&format!("kubectl matriarch {}", command.get_name())), "{command}");
        }
    }

    #[test]
    fn restore_tells_the_copy_from_the_impersonated_user() {
        for (line, user) in [
            ("x restore --as copy", None),
            ("x --as ann restore --as copy", Some("ann")),
            ("x restore --as copy --as-user ann", Some("ann")),
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(cli.connection.as_user.as_deref(), user, "{line}");
            assert!(matches!(cli.command, Command::Restore(it) if it.copy.as_deref() == Some("copy")));
        }
    }

    #[test]
    fn a_restore_in_place_needs_a_target_that_can_be_checked() {
        for (flags, is_valid) in [
            ("--in-place --to 2026-01-01T00:00:00Z --no-rehearsal", true),
            ("--in-place --from-directory a --to-lsn 0/1", true),
            ("--in-place --cancel", true),
            ("--as copy --from-directory a --to-lsn 0/1", true),
            ("--in-place --to 2026-01-01T00:00:00Z --allow-data-loss", true),
            ("--in-place --to 2026-01-01T00:00:00Z --allow-data-loss --no-rehearsal", false),
            ("--to 2026-01-01T00:00:00Z", false),
            ("--in-place", false),
            ("--in-place --as copy --to 2026-01-01T00:00:00Z", false),
            ("--in-place --to 2026-01-01T00:00:00Z --dry-run", false),
            ("--in-place --to-lsn 0/1", false),
            ("--in-place --from-directory a --to-lsn 0/1 --no-rehearsal", false),
        ] {
            assert_eq!(
                Cli::try_parse_from(format!("x restore {flags}").split(' ')).is_ok(),
                is_valid,
                "{flags}"
            );
        }
    }

    #[test]
    fn a_promotion_needs_the_consent_to_lose_data() {
        assert!(Cli::try_parse_from(["x", "promote", "pg-1", "--yes"]).is_err());
        assert!(Cli::try_parse_from(["x", "promote", "pg-1", "--allow-data-loss"]).is_ok());
    }
}
