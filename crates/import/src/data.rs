//! Copies one database: first its schema on trial, and later all of it.

pub(super) mod changes;
mod comparison;
mod dump;
mod guard;
mod inventory;
mod parameters;
mod rows;
mod search_path;
mod snapshot;
mod table_copy;
mod tables;

use postgres::command::program::PgProgram;
use postgres::{Binaries, Layout};

use super::foreign::{ForeignDatabase, until_snapshot_is_found};
use super::progress::{DataSize, ImportStep, ProgressReporter};
use super::schema::function_grants::ProvidedFunction;
use super::schema::materialized_views::MaterializedViews;
use super::schema::{SchemaArchive, parallel_builds};
use super::survey::SurveyedDatabase;
use super::target::TargetDatabase;
use super::{ImportFailure, ImportPlan, globals};
use changes::ChangeBaseline;
use inventory::Inventory;
use snapshot::LockedSnapshot;
use table_copy::TableCopier;

pub(super) struct DatabaseCopy<'a> {
    plan: &'a ImportPlan,
    database: &'a SurveyedDatabase,
    source: ForeignDatabase,
    target: TargetDatabase<'a>,
    pg_dump: PgProgram,
    functions: Vec<ProvidedFunction>,
    views: MaterializedViews,
    size: DataSize,
}

pub(super) struct CopiedDatabase {
    pub(super) baseline: ChangeBaseline,
    pub(super) skipped_grants: Vec<String>,
}

impl<'a> DatabaseCopy<'a> {
    pub(super) async fn prepare(
        plan: &'a ImportPlan,
        binaries: &'a Binaries,
        layout: &'a Layout,
        database: &'a SurveyedDatabase,
    ) -> Result<Self, ImportFailure> {
        let source = ForeignDatabase::probe(&plan.source, binaries, &database.name).await?;
        let mut session = source.session().await?;
        let exclusions = dump::exclusions(&mut session, plan).await?;
        let pg_dump = exclusions.into_iter().fold(dump::pg_dump(binaries, &source), PgProgram::arg);
        let functions = ProvidedFunction::list(&mut session, plan).await?;
        let views = MaterializedViews::read(&mut session).await?;
        let size = tables::measure(&mut session, plan).await?;
        let builds_in_parallel = parallel_builds::are_safe(&mut session).await?;
        session.close().await;
        let target = TargetDatabase { binaries, layout, name: &database.target, builds_in_parallel };
        Ok(Self { plan, database, source, target, pg_dump, functions, views, size })
    }

    pub(super) fn size(&self) -> DataSize {
        self.size
    }

    /// Restores the whole schema and drops it again, so that a definition fails before any row is copied. The
    /// database has its final name, because some extensions can be created only there.
    pub(super) async fn try_schema(&self) -> Result<(), ImportFailure> {
        self.create_database().await?;
        let mut session = self.source.session().await?;
        let id = snapshot::export_for_trial(&mut session, self.plan).await?;
        let pg_dump = self.pg_dump.clone().option("--snapshot", &id).arg("--schema-only");
        let dump = || SchemaArchive::dump(pg_dump.clone(), self.target, &self.functions);
        let dump = until_snapshot_is_found(&id, dump);
        let archive = guard::unless_blocking(&self.source, Box::pin(dump)).await?;
        session.execute("end the trial's snapshot", "COMMIT").await?;
        let tables = tables::list(&mut session, self.plan).await?;
        let inventory = Inventory::of_source(&mut session, self.plan).await?;
        session.close().await;
        archive.restore_extensions(&self.database.contents.extension_owners).await?;
        comparison::check_extension_tables(
            &self.database.name,
            &inventory,
            &Inventory::of_copy(self.target).await?,
        )?;
        rows::run_before_schema(
            &rows::plan_pipes(&self.pg_dump, &self.target.pg_restore(), &tables, None),
            None,
        )
        .await?;
        archive.restore_tables().await?;
        archive.restore_indexes(self.jobs()).await?;
        self.views.with_settings(self.target, Box::pin(self.views.try_filling(self.target))).await?;
        archive.restore_event_triggers(&self.database.contents.excluded_event_triggers).await?;
        self.target.drop_database().await
    }

    pub(super) async fn copy_database(
        &self,
        reporter: &ProgressReporter<'_>,
        changes: &mut globals::Changes,
    ) -> Result<CopiedDatabase, ImportFailure> {
        match Box::pin(self.copy_and_compare(reporter, changes)).await {
            Err(failure) => Err(self.target.classify(failure).await),
            copied => copied,
        }
    }

    async fn copy_and_compare(
        &self,
        reporter: &ProgressReporter<'_>,
        changes: &mut globals::Changes,
    ) -> Result<CopiedDatabase, ImportFailure> {
        let name = Some(self.database.name.as_str());
        reporter.begin(ImportStep::Schema, name);
        self.create_database().await?;
        let source = self.source.on_one_server().await?;
        let ((archive, copied), inventory) =
            guard::unless_blocking(&source, Box::pin(self.read_source(&source, reporter))).await?;
        reporter.begin(ImportStep::Indexes, name);
        self.views.with_settings(self.target, Box::pin(archive.restore_indexes(self.jobs()))).await?;
        reporter.begin(ImportStep::Analysis, name);
        Box::pin(self.target.unless_stalled(self.target.analyse(self.jobs()))).await?;
        self.views.with_settings(self.target, Box::pin(archive.fill_views())).await?;
        archive.restore_event_triggers(&self.database.contents.excluded_event_triggers).await?;
        let counting = Inventory::of_copy(self.target).await?.count_in_copy(self.target);
        let copy = Box::pin(self.target.unless_stalled(counting)).await?;
        comparison::compare(self.target.name, &inventory, &copy, changes)?;
        parameters::adopt(self.source.settings(), self.target, changes).await?;
        Ok(copied)
    }

    /// Does all that needs the snapshot. `source` must be on one server.
    async fn read_source(
        &self,
        source: &ForeignDatabase,
        reporter: &ProgressReporter<'_>,
    ) -> Result<((SchemaArchive<'_>, CopiedDatabase), Inventory), ImportFailure> {
        let locks = snapshot::lock_tables(source, self.plan).await?;
        // A baseline after the snapshot would hide the writes between the two.
        let baseline = ChangeBaseline::read(source, &self.database.name, self.plan).await?;
        let mut snapshot = LockedSnapshot::export(locks, source, self.plan).await?;
        let id = snapshot.id().to_owned();
        let pg_dump = self.pg_dump.clone().option("--snapshot", &id);
        let large_tables = snapshot.large_tables().await?;
        let copier = TableCopier::new(source, &id, self.target, self.size.bytes / self.jobs() as u64)?;
        let large = Some((large_tables.as_slice(), &copier));
        let pipes = rows::plan_pipes(&pg_dump, &self.target.pg_restore(), snapshot.tables(), large);
        let copy = Box::pin(async {
            let definitions = pg_dump.clone().arg("--section=pre-data").arg("--section=post-data");
            let dump = || SchemaArchive::dump(definitions.clone(), self.target, &self.functions);
            let archive = until_snapshot_is_found(&id, dump).await?;
            archive.restore_extensions(&self.database.contents.extension_owners).await?;
            rows::run_before_schema(&pipes, Some(&id)).await?;
            let skipped_grants = archive.restore_tables().await?;
            reporter.begin(ImportStep::Rows, Some(&self.database.name));
            let rows = rows::with_progress(
                rows::run_pipes(pipes, &id, self.jobs()),
                self.target,
                self.size,
                reporter,
            );
            search_path::lend_during(self.source.settings(), self.target, Box::pin(rows)).await?;
            Ok((archive, CopiedDatabase { baseline, skipped_grants }))
        });
        snapshot.hold_during(copy, self.plan).await
    }

    async fn create_database(&self) -> Result<(), ImportFailure> {
        Box::pin(globals::create_database(self.target.layout, self.database, self.target.name)).await
    }

    fn jobs(&self) -> usize {
        self.plan.jobs.max(1)
    }
}
