//! Makes one attempt at an import, from an empty volume to a stopped server.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use api::{Import, Init, MemberSettings};
use import::{ForeignServer, ImportPlan, ImportProgress, ImportReport, ImportedDatabase};
use postgres::Layout;
use postgres::files::binaries::Binaries;
use tokio::sync::mpsc;

use super::credentials::{CredentialFiles, PUBLIC_AUTHORITIES, SourceCredentials};
use super::{POLL_INTERVAL, late_writes, loading_server, own_thread, report, retries};
use crate::bootstrap::first_start::{self, NewData};
use crate::bootstrap::init_attempt::{InitAttempt, InitSql};
use crate::bootstrap::{BootstrapContext, init_sql, initialise};
use crate::member::Member;

const START_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// What the Secrets and ConfigMaps hold that the spec names.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct NamedObjects {
    credentials: SourceCredentials,
    /// It is read before the copy too, so that a missing file shows at once.
    sql: Vec<InitSql>,
}

impl NamedObjects {
    pub(super) async fn read(member: &Member, import: &Import, init: &Init) -> anyhow::Result<Self> {
        let credentials = SourceCredentials::read(&member.calls, &member.config.namespace, import).await?;
        Ok(Self { credentials, sql: init_sql::read_files(member, &init.sql).await? })
    }
}

pub(super) async fn run_attempt(
    context: &BootstrapContext,
    settings: Arc<MemberSettings>,
    import: &Import,
    objects: &NamedObjects,
    binaries: &Binaries,
) -> anyhow::Result<()> {
    initialise::run_initdb(context, &settings.init, binaries).await?;
    // A mistake in `spec.postgres` must show before the copy, whose parameters could hide it.
    first_start::start_with_spec(context, binaries).await?;
    loading_server::restart_for_load(context, binaries, import.jobs).await?;
    let copied = {
        let files = CredentialFiles { memory: &context.config.places.tls };
        let source = objects.credentials.install(&files, import)?;
        let source = source.or_public_authorities(Path::new(api::names::paths::BIN).join(PUBLIC_AUTHORITIES));
        let plan = plan(source, import, &settings.init);
        let note = |progress| report::note_progress(context, progress);
        tokio::select! {
            copied = Box::pin(run_plan(plan, binaries.clone(), context.server.layout.clone(), note)) => copied?,
            failed = follow_credentials(context, import, &files, objects.credentials.clone()) => match failed? {},
        }
    };
    loading_server::stop_and_flush(context, binaries).await?;
    let source = import.source(&settings.init);
    late_writes::wait_until_accepted(context, &settings, source.clone(), &copied).await?;
    let attempt = start_with_newest_spec(context, binaries).await?;
    first_start::provision_and_stop(context, &attempt, NewData::Imported(&attempt.sql)).await?;
    loading_server::ensure_stopped_cleanly(&context.server, binaries).await?;
    context.import.send_modify(|status| report::add_summary(status, source, copied));
    Ok(())
}

/// Parsing and comparing a large catalog can take seconds. On the agent's main thread, that would hold up the
/// heartbeats, and the supervisor would kill the copy.
async fn run_plan(
    plan: ImportPlan,
    binaries: Binaries,
    layout: Layout,
    note: impl Fn(ImportProgress),
) -> anyhow::Result<ImportReport> {
    let (sender, mut reports) = mpsc::unbounded_channel();
    let copying = async move { plan.run(&binaries, &layout, &|progress| drop(sender.send(progress))).await };
    let noting = async {
        while let Some(progress) = reports.recv().await {
            note(progress);
        }
    };
    let (copied, ()) = tokio::join!(own_thread::run(Box::pin(copying)), noting);
    Ok(copied??)
}

fn plan(source: ForeignServer, import: &Import, init: &Init) -> ImportPlan {
    let databases = import.databases_or_default(init).into_iter();
    ImportPlan {
        source,
        databases: databases
            .map(|it| ImportedDatabase { target: it.target().to_owned(), source: it.name })
            .collect(),
        database: init.database.clone(),
        owner: init.owner.clone(),
        exclude_schemas: import.exclude_schemas.clone(),
        exclude_extensions: import.exclude_extensions.clone(),
        jobs: import.jobs.into(),
        trust_roles: import.trust_roles.clone(),
    }
}

/// Fails if a Secret changes during the check. A later change is a rotation, which must not cost the copy, so
/// it applies to the next connections. A Secret that is gone or cannot be read changes nothing.
async fn follow_credentials(
    context: &BootstrapContext,
    import: &Import,
    files: &CredentialFiles<'_>,
    mut used: SourceCredentials,
) -> anyhow::Result<Infallible> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let read = SourceCredentials::read(&context.calls, &context.config.namespace, import).await;
        if let Some(changed) = read.ok().filter(|now| *now != used) {
            let phase = context.import.borrow().phase;
            ensure!(retries::is_copying(phase), "a Secret of spec.bootstrap.import was changed meanwhile");
            changed.install(files, import)?;
            used = changed;
        }
    }
}

/// The spec may have been edited during the copy. The copy is kept until a mistake in that edit is corrected,
/// and while the API server is unavailable.
async fn start_with_newest_spec(
    context: &BootstrapContext,
    binaries: &Binaries,
) -> anyhow::Result<InitAttempt> {
    loop {
        let starting = async {
            let settings = context.settings()?;
            let sql = init_sql::read_files(context, &settings.init.sql).await?;
            first_start::start_with_spec(context, binaries).await?;
            anyhow::Ok(InitAttempt { settings, sql, hba_secret: context.cluster_config.get().hba_secret })
        };
        let started = Box::pin(starting).await;
        let obstacles = started.as_ref().err().map_or_default(report::describe_failure);
        context.import.send_modify(|status| status.obstacles = obstacles);
        if started.is_ok() {
            return started;
        }
        loading_server::stop_cleanly(context, binaries).await?;
        tokio::time::sleep(START_RETRY_PAUSE).await;
    }
}
