//! `psql`: as the superuser inside the pod, or as a role with this machine's psql.

use std::io::{ErrorKind, IsTerminal as _};
use std::os::unix::process::CommandExt as _;

use anyhow::{Context, Result, anyhow, bail};
use api::{PostgresRole, names};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use tokio::signal::unix::{SignalKind, signal};

use super::forward::Forwarder;
use super::target::{self, Destination};
use crate::cli::{self, ConnectionFlags};
use crate::connection::{Cluster, Connection, ensure_known};
use crate::outcome::Outcome;
use crate::rights::Right;

const SUPERUSER: &str = "postgres";
const END_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

pub(crate) async fn open(connection: &Connection, arguments: &cli::Psql) -> Result<Outcome> {
    let cluster = connection.cluster_with(&arguments.cluster, arguments.member.as_deref()).await?;
    match arguments.role.as_deref() {
        None | Some(SUPERUSER) => Box::pin(open_in_pod(&connection.flags, &cluster, arguments)).await,
        Some(role) => Box::pin(open_locally(cluster, role, arguments)).await,
    }
}

/// Ends the other sessions that have this one's `application_name`.
const END_SCRIPT: &str = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity \
    WHERE application_name = pg_catalog.current_setting('application_name') AND pid <> pg_catalog.pg_backend_pid()";

async fn open_in_pod(flags: &ConnectionFlags, cluster: &Cluster, arguments: &cli::Psql) -> Result<Outcome> {
    let destination = Destination::new(arguments.read, arguments.member.as_deref());
    let target = target::find(cluster, &destination, None).await?;
    let application = format!("kubectl-matriarch-{:x}", jiff::Timestamp::now().as_nanosecond());
    let psql_with = |exec_flags: &[&str]| {
        let mut kubectl = tokio::process::Command::new("kubectl");
        if let Some(file) = &flags.kubeconfig {
            kubectl.arg("--kubeconfig").arg(file);
        }
        if let Some(context) = &flags.context {
            kubectl.args(["--context", context]);
        }
        kubectl.args(flags.as_user.iter().map(|user| format!("--as={user}")));
        kubectl.args(flags.as_group.iter().map(|group| format!("--as-group={group}")));
        kubectl.args([
            "exec",
            "--namespace",
            &cluster.namespace(),
            &target.pod,
            "--container",
            names::CONTAINER,
        ]);
        // Variables are only defaults, so psql's arguments may name another database in any of its ways.
        let database = &cluster.object.spec.bootstrap.init.database;
        kubectl.args(exec_flags).args([
            "--",
            "env",
            &format!("PGUSER={SUPERUSER}"),
            &format!("PGDATABASE={database}"),
        ]);
        kubectl.args([&format!("PGAPPNAME={application}"), "PSQL_HISTORY=/dev/null", "psql"]);
        kubectl
    };
    if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() {
        // kubectl takes this process's place, and passes keys and the terminal's size on.
        let error = psql_with(&["--stdin", "--tty"]).args(&arguments.arguments).as_std_mut().exec();
        return Err(error).context("cannot start kubectl");
    }
    // Without a terminal, a signal ends only kubectl, and the script would run on in the pod.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut script = psql_with(&["--stdin"]);
    let mut script =
        script.args(&arguments.arguments).kill_on_drop(true).spawn().context("cannot start kubectl")?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        status = script.wait() => {
            // kubectl may have died of the same Ctrl-C before this process has seen it.
            if let Some(code) = status?.code() {
                return Ok(u8::try_from(code).map_or(Outcome::Failed, Outcome::Passed));
            }
        }
    }
    let mut end = psql_with(&[]);
    let ended = end.args(["-X", "--dbname=postgres", "--command", END_SCRIPT]).kill_on_drop(true).output();
    if tokio::time::timeout(END_TIMEOUT, ended).await.is_ok_and(|it| it.is_ok_and(|it| it.status.success())) {
        return Ok(Outcome::Interrupted);
    }
    crate::terminal::note(&format!(
        "the script may still run on {}, with the application_name {application}",
        target.pod
    ));
    Ok(Outcome::Unknown)
}

async fn open_locally(cluster: Cluster, role: &str, arguments: &cli::Psql) -> Result<Outcome> {
    let name = find_secret(&cluster, role).await?;
    let secret = Right("get secrets").call(cluster.api::<Secret>().get(&name)).await?;
    let destination = Destination::new(arguments.read, arguments.member.as_deref());
    let forwarder = Box::pin(Forwarder::bind(cluster, 0, destination)).await?;
    let mut psql = tokio::process::Command::new("psql");
    for variable in ["PGUSER", "PGPASSWORD", "PGDATABASE"] {
        let value = secret.data.as_ref().and_then(|data| data.get(variable));
        let value = value.with_context(|| format!("the Secret {name} has no key {variable} yet"))?;
        psql.env(variable, std::str::from_utf8(&value.0)?);
    }
    let address = forwarder.listener.local_addr()?;
    // The API server has authenticated the pod. The user's own settings would lead psql and the password elsewhere.
    psql.env("PGHOST", address.ip().to_string()).env("PGPORT", address.port().to_string());
    psql.env("PGSSLMODE", "require").env("PGSSLROOTCERT", "/nonexistent").env("PGGSSENCMODE", "disable");
    psql.env_remove("PGHOSTADDR").env_remove("PGSERVICE").env_remove("PGTARGETSESSIONATTRS");
    // Ctrl-C reaches both processes. It is meant for psql, which needs the port to cancel its statement.
    let _interrupts = signal(SignalKind::interrupt())?;
    let mut psql = psql.args(&arguments.arguments).kill_on_drop(true).spawn().map_err(|error| match error
        .kind()
    {
        ErrorKind::NotFound => anyhow!("--role needs psql on this machine; install it, or leave out --role"),
        _ => anyhow::Error::new(error).context("cannot start psql"),
    })?;
    tokio::select! {
        status = psql.wait() => {
            Ok(status?.code().and_then(|code| u8::try_from(code).ok()).map_or(Outcome::Failed, Outcome::Passed))
        }
        error = forwarder.serve() => Err(error),
    }
}

/// The Secret of the application's role, or of a PostgresRole in the cluster's namespace.
async fn find_secret(cluster: &Cluster, wanted: &str) -> Result<String> {
    let owner = &cluster.object.spec.bootstrap.init.owner;
    if wanted == owner {
        return Ok(names::app_secret(&cluster.name()));
    }
    let mut roles = cluster.list_readable::<PostgresRole>(Right("list postgresroles")).await?;
    roles.retain(|role| {
        let of = &role.spec.cluster;
        role.spec.login
            && of.name == cluster.name()
            && of.namespace.as_ref().is_none_or(|it| *it == cluster.namespace())
    });
    let name_of = |role: &PostgresRole| role.spec.name.clone().unwrap_or_else(|| role.name_any());
    let role = roles.iter().find(|role| name_of(role) == wanted);
    let Some(role) = role.or_else(|| roles.iter().find(|role| role.name_any() == wanted)) else {
        let known: Vec<String> =
            [SUPERUSER.to_owned(), owner.clone()].into_iter().chain(roles.iter().map(name_of)).collect();
        ensure_known("Secret for the role", wanted, &known)?;
        bail!("there is no Secret for the role {wanted}");
    };
    let secret = role.status.as_ref().and_then(|status| status.secret.clone());
    secret.with_context(|| {
        format!("{wanted} has no Secret yet; see `kubectl describe postgresrole {}`", role.name_any())
    })
}
