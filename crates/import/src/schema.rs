//! Dumps the definitions of a database to a file, and restores them in parts.

mod contents;
pub(super) mod function_grants;
pub(super) mod materialized_views;
pub(super) mod parallel_builds;

use std::path::PathBuf;

use postgres::command::program::PgProgram;
use postgres::command::stall::Sample;
use postgres::files::durable::{self, DurableError};

use super::ImportFailure;
use super::globals::BOOTSTRAP_ROLE;
use super::target::{PATIENCE, TargetDatabase};
use contents::EntryGroup;
use function_grants::ProvidedFunction;

const ARCHIVE: &str = "schema.dump";
const ALL_ENTRIES: &str = "all.list";
const CHOSEN_ENTRIES: &str = "chosen.list";

pub(super) struct SchemaArchive<'a> {
    target: TargetDatabase<'a>,
    functions: &'a [ProvidedFunction],
}

impl<'a> SchemaArchive<'a> {
    /// Replaces the previous archive with the output of `pg_dump`.
    pub(super) async fn dump(
        pg_dump: PgProgram,
        target: TargetDatabase<'a>,
        functions: &'a [ProvidedFunction],
    ) -> Result<Self, ImportFailure> {
        let archive = Self { target, functions };
        let dump = pg_dump.arg("--no-sync").option("--file", archive.path(ARCHIVE));
        let list = PgProgram::new(target.binaries.program("pg_restore")).arg("--list");
        let list = list.option("--file", archive.path(ALL_ENTRIES)).arg(archive.path(ARCHIVE));
        for program in [dump, list] {
            program.run_unless_stalled(|pid| Sample::of_program(pid, PATIENCE), |_| {}).await?;
        }
        Ok(archive)
    }

    /// Restores the schemas, and then each extension as its owner, who can thus update and drop it. An extension that
    /// fails here is created with the tables, which also reports a lasting error.
    pub(super) async fn restore_extensions(&self, owners: &[(String, String)]) -> Result<(), ImportFailure> {
        // A role that is a superuser until the copy ends would also own the extension's C functions.
        const IS_ORDINARY: &str =
            "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1::text::name AND NOT rolsuper)";
        self.restore(EntryGroup::Only(vec![contents::SCHEMAS.to_owned()]), &[]).await?;
        let session = self.target.session().await?;
        for (extension, owner) in owners {
            let is_ordinary: bool =
                session.value("look up an extension's owner", IS_ORDINARY, &[owner]).await?;
            for role in is_ordinary.then_some(owner.as_str()).into_iter().chain([BOOTSTRAP_ROLE]) {
                let entry = EntryGroup::Only(vec![format!("EXTENSION - {extension} ")]);
                match self.restore(entry, &["--role", role]).await {
                    Ok(_) => break,
                    Err(ImportFailure::Program(_)) => {}
                    Err(other) => return Err(other),
                }
            }
        }
        Ok(())
    }

    /// Restores all else that rows need. Returns the functions whose grants were skipped.
    pub(super) async fn restore_tables(&self) -> Result<Vec<String>, ImportFailure> {
        self.restore(self.ordinary_entries(), &["--section=pre-data"]).await?;
        self.make_logged().await?;
        let (present, missing) = function_grants::split_by_presence(self.functions, self.target).await?;
        self.restore(EntryGroup::Only(present), &[]).await?;
        Ok(missing)
    }

    /// A source keeps unlogged rows through its restarts, but a cluster restarts by a switchover, which loses them.
    /// At this point the tables have no rows to rewrite, and no foreign keys that would dictate an order.
    async fn make_logged(&self) -> Result<(), ImportFailure> {
        // The commits keep the lock table from filling up.
        const ALTER: &str = "DO $$DECLARE relation regclass; BEGIN
            FOR relation IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'S') AND relpersistence = 'u' AND oid NOT IN
                (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
            LOOP EXECUTE format('ALTER TABLE %s SET LOGGED', relation); COMMIT; END LOOP; END$$";
        Ok(self.target.session().await?.batch("make the unlogged tables logged", ALTER).await?)
    }

    /// Also restores constraints, triggers and policies.
    pub(super) async fn restore_indexes(&self, jobs: usize) -> Result<(), ImportFailure> {
        self.restore(self.ordinary_entries(), &["--section=post-data", &format!("--jobs={jobs}")])
            .await
            .map(drop)
    }

    /// Analyses each view before the next is filled, because a join without statistics can take hours.
    pub(super) async fn fill_views(&self) -> Result<(), ImportFailure> {
        let mut place = 0;
        while self.restore(EntryGroup::ViewRows(place), &[]).await? {
            Box::pin(self.target.unless_stalled(self.target.analyse_views())).await?;
            place += 1;
        }
        Ok(())
    }

    /// Call this last: the triggers would fire for the import's own statements, and could change rows.
    pub(super) async fn restore_event_triggers(&self, except: &[String]) -> Result<(), ImportFailure> {
        self.restore(EntryGroup::EventTriggers { except: except.to_vec() }, &[]).await.map(drop)
    }

    fn ordinary_entries(&self) -> EntryGroup {
        EntryGroup::Ordinary {
            except: self.functions.iter().map(|function| function.entry.clone()).collect(),
        }
    }

    /// Returns whether the group has an entry.
    async fn restore(&self, group: EntryGroup, options: &[&str]) -> Result<bool, ImportFailure> {
        let (all, chosen) = (self.path(ALL_ENTRIES), self.path(CHOSEN_ENTRIES));
        let choose = move || group.write_list(&all, &chosen).map_err(DurableError::at("write", &chosen));
        if durable::run_off_thread(&self.path(CHOSEN_ENTRIES), choose).await? == 0 {
            return Ok(false);
        }
        let program = options.iter().fold(self.target.pg_restore(), PgProgram::arg);
        let program = program.option("--use-list", self.path(CHOSEN_ENTRIES)).arg(self.path(ARCHIVE));
        let work = async { Ok(program.run_unless_stalled(|_| Sample::unknown(), |_| {}).await?) };
        Box::pin(self.target.unless_stalled(work)).await.map(|_| true)
    }

    fn path(&self, file: &str) -> PathBuf {
        self.target.layout.import_work().join(file)
    }
}
