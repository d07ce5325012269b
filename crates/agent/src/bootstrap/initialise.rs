//! Creates the first data directory of a cluster, and removes it again if another member was faster.
//!
//! Before the record names this member, PostgreSQL is started once on the new directory (`first_start.rs`,
//! `init_sql.rs`). This start reveals mistakes in the spec while the directory holds no user data. So the
//! directory can be created again from the corrected spec. This module must never touch a directory that the
//! promise marks as part of a running cluster (S6).

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::{Init, MemberSettings, Origin, Restore, SqlFile, names};
use ha::{Bootstrap, MemberId, Record};
use postgres::Layout;
use postgres::command::initdb::{Initdb, LocaleProvider};
use postgres::files::binaries::Binaries;
use postgres::files::off_thread;

use super::first_start::{self, NewData};
use super::{BootstrapContext, earlier_backups, import, init_sql, restore};
use crate::bootstrap::init_attempt::{InitAttempt, InitSql};
use crate::clock;
use crate::member::Member;

/// initdb usually takes seconds, but may need minutes on a slow disk.
const INITDB_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates the first data directory on an empty volume. Before writing any file, marks the directory as
/// `Unrecorded` (not part of the cluster yet) in the promise. Adds the system identifier to the promise once
/// PostgreSQL's first start has succeeded.
pub(crate) async fn initialise(context: &BootstrapContext) -> anyhow::Result<()> {
    let record = context.record.read_now().await.context("the record cannot be read")?;
    ensure!(!record.phase.has_data(), "the cluster has been initialised already");
    ensure!(context.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let promise = context.promise.get();
    ensure!(promise.bootstrap != Bootstrap::Member, "this volume belongs to a recorded cluster");
    let layout = &context.server.layout;
    ensure!(
        !off_thread::exists(layout.data()).await
            || (promise.bootstrap == Bootstrap::Unrecorded && promise.system_identifier.is_none()),
        "the volume holds data of unknown origin",
    );
    let settings = context.settings()?;
    if !restore::resumes(layout, &settings).await? {
        // An interrupted attempt may have left a directory. It never served a client.
        remove_unrecorded_data(layout).await?;
    }
    ensure_secrets(context)?;
    let binaries = context.server.binaries()?;
    // A restore skips the init SQL, because that SQL has already run in the original cluster.
    let files: &[SqlFile] = match settings.origin() {
        Origin::Empty => &settings.init.sql,
        // An import reads the files for each of its attempts.
        Origin::Restore(_) | Origin::Import { .. } => &[],
    };
    let sql = init_sql::read_files(context, files).await?;
    let attempt = InitAttempt { settings, sql, hba_secret: context.cluster_config.get().hba_secret };
    if let Some(why) = context.failed_attempt.recent_error(&attempt, clock::now()) {
        bail!(why);
    }
    context.promise.update(|promise| promise.bootstrap = Bootstrap::Unrecorded).await?;
    match Box::pin(create_data_directory(context, &attempt, &binaries)).await {
        Ok(identifier) => {
            context.failed_attempt.forget();
            context.promise.update(move |promise| promise.system_identifier = Some(identifier)).await?;
            Ok(())
        }
        Err(error) => {
            context.failed_attempt.note(attempt, &error, clock::now());
            Err(error)
        }
    }
}

/// Fails if a Secret that is needed for PostgreSQL's first start is missing.
fn ensure_secrets(member: &Member) -> anyhow::Result<()> {
    let (known, cluster) = (member.cluster_config.get(), &member.config.cluster);
    let secrets = [
        (known.server_ready, names::server_secret(cluster)),
        (known.superuser.is_some(), names::superuser_secret(cluster)),
        (known.app.is_some(), names::app_secret(cluster)),
    ];
    let missing: Vec<String> =
        secrets.into_iter().filter(|(exists, _)| !exists).map(|(_, name)| name).collect();
    ensure!(missing.is_empty(), "missing or incomplete Secrets: {}", missing.join(", "));
    Ok(())
}

/// Runs initdb, restores or imports, and starts the server for the first time. Returns the system identifier.
async fn create_data_directory(
    context: &BootstrapContext,
    attempt: &InitAttempt,
    binaries: &Binaries,
) -> anyhow::Result<u64> {
    let settings = &attempt.settings;
    match settings.origin() {
        Origin::Empty => create_empty(context, attempt, &attempt.sql, binaries).await?,
        Origin::Restore(from) => {
            if !Box::pin(try_restore(context, attempt, from, binaries)).await? {
                tracing::info!("the repository has no backup of this cluster, so it is created empty");
                // An optional restore reads the files only now, so that a missing one cannot delay a recovery.
                let sql = init_sql::read_files(context, &settings.init.sql).await?;
                create_empty(context, attempt, &sql, binaries).await?;
            }
        }
        Origin::Import { import, restore } => {
            // A restore waits for lower ordinals, which may themselves be waiting for this member's import.
            let is_restored = match restore {
                Some(from) if restore::finds_backup(context, settings, from).await? => {
                    Box::pin(try_restore(context, attempt, from, binaries)).await?
                }
                _ => false,
            };
            if !is_restored {
                Box::pin(earlier_backups::ensure_none(context, attempt, "import its source again")).await?;
                Box::pin(import::import(context, settings, import, binaries)).await?;
            }
        }
    }
    Ok(context.server.read_control_file(binaries).await?.system_identifier)
}

async fn create_empty(
    member: &Member,
    attempt: &InitAttempt,
    sql: &[InitSql],
    binaries: &Binaries,
) -> anyhow::Result<()> {
    Box::pin(earlier_backups::ensure_none(member, attempt, "begin empty")).await?;
    run_initdb(member, &attempt.settings.init, binaries).await?;
    first_start::first_start(member, binaries, attempt, NewData::Empty(sql)).await
}

/// Returns false if the restore is optional and the cluster has no backup.
async fn try_restore(
    member: &Member,
    attempt: &InitAttempt,
    from: &Restore,
    binaries: &Binaries,
) -> anyhow::Result<bool> {
    let settings = &attempt.settings;
    let Some(restored) = Box::pin(restore::restore(member, settings, from, binaries)).await? else {
        return Ok(false);
    };
    let first_start = Box::pin(first_start::first_start(member, binaries, attempt, NewData::Restored));
    restore::timed("first start", first_start).await?;
    restore::report_end(&member.calls, &settings.cluster, restored).await?;
    Ok(true)
}

pub(super) async fn remove_unrecorded_data(layout: &Layout) -> anyhow::Result<()> {
    for directory in [layout.import_work(), layout.data()] {
        off_thread::remove_tree(directory).await?;
    }
    Ok(())
}

pub(super) async fn run_initdb(member: &Member, init: &Init, binaries: &Binaries) -> anyhow::Result<()> {
    let initdb = Initdb {
        encoding: init.encoding.clone(),
        locale: init.locale.clone(),
        provider: locale_provider(init),
        data_checksums: init.data_checksums,
        wal_segment_mib: Some(u16::try_from(init.wal_segment_size.as_bytes() >> 20)?),
    };
    initdb.run(binaries, &member.server.layout, INITDB_TIMEOUT).await.context("correct spec.bootstrap.init")
}

fn locale_provider(init: &Init) -> LocaleProvider {
    match init.locale_provider {
        None | Some(api::LocaleProvider::Libc) => LocaleProvider::Libc,
        Some(api::LocaleProvider::Icu) => LocaleProvider::Icu(init.icu_locale.clone()),
        Some(api::LocaleProvider::Builtin) => LocaleProvider::Builtin(init.builtin_locale.clone()),
    }
}

/// Removes the data directory that this member created, because another member initialised the cluster first.
pub(crate) async fn wipe_unrecorded(member: &Member) -> anyhow::Result<()> {
    ensure!(member.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let record = member.record.read_now().await.context("the record cannot be read")?;
    let promise = member.promise.get();
    ensure!(promise.bootstrap == Bootstrap::Unrecorded, "this volume may hold a recorded copy");
    ensure!(record.phase.has_data(), "no other member has initialised the cluster");
    ensure!(!record.names(&member.id()), "the record names this member");
    let settings = member.settings()?;
    let is_same = record.system_identifier.is_some() && record.system_identifier == promise.system_identifier;
    ensure!(
        !is_same || is_spare_copy(&record, &member.id(), &settings),
        "the record has the same system identifier as this directory"
    );
    remove_unrecorded_data(&member.server.layout).await?;
    member
        .promise
        .update(|promise| {
            promise.bootstrap = Bootstrap::Empty;
            promise.system_identifier = None;
        })
        .await?;
    Ok(())
}

/// Whether this member's copy was restored from a backup and no commit depends on it. Such a copy may be
/// removed even if it has the record's system identifier. All members that restore the same backup get the
/// same identifier, so a match does not mean that this copy became the cluster's database.
fn is_spare_copy(record: &Record, me: &MemberId, wanted: &MemberSettings) -> bool {
    wanted.origin().restore().is_some()
        && !record.electorates.iter().any(|electorate| electorate.members.contains(me))
}

#[cfg(test)]
mod tests {
    use ha::Electorate;

    use super::*;
    use crate::fixtures::{id, record, settings};

    #[test]
    fn a_restored_copy_is_spare_unless_commits_depend_on_it() {
        let restored = settings(r#", "restore": {"repository": "main"}"#);
        let mut record = record(0, 4);
        record.electorates = vec![Electorate::new(id(0), [id(2)].into(), 1)];
        assert!(is_spare_copy(&record, &id(1), &restored));
        assert!(
            !is_spare_copy(&record, &id(1), &settings("")),
            "initdb gives each database its own identifier"
        );
        record.electorates = vec![Electorate::new(id(0), [id(1), id(2)].into(), 1)];
        assert!(!is_spare_copy(&record, &id(1), &restored), "commits depend on it");
    }
}
