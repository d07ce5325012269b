//! Rehearses the conversion while the old server works.
//!
//! `pg_upgrade --check` restores nothing, so it misses a view on a removed column of the catalog, for example.
//! The trial therefore also dumps and restores all definitions, with the options that `pg_upgrade` uses.

mod databases;
mod jobs;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::conversion::all_roles::save_settings;
use super::directories::{exclusively, start_afresh};
use super::new_directory::TIMEOUT;
use super::obstacles::{self, unless_dropped};
use super::programs::private_socket;
use super::unicode::{self, UnicodeRelations};
use super::{Converter, DataObstacle, NewPrograms, PoolParameters, UpgradeError, excerpts, suspect_indexes};
use crate::catalog::collations::{CollationChange, CollationSurvey, CollationVersions};
use crate::command::controldata::ControlData;
use crate::command::deadline::Deadline;
use crate::files::volume::{VolumeSpace, bytes_below};
use crate::server::session::ConnectError;
use crate::{Layout, Session};

/// About the size of the catalogs that `initdb` creates.
const EMPTY_CATALOG_BYTES: u64 = 24 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Default)]
pub struct Trial {
    pub obstacles: Vec<DataObstacle>,
    /// About as long as the conversion will take. `None` unless all definitions were restored.
    pub duration: Option<Duration>,
    /// How many databases were restored at once. Known whenever `duration` is.
    pub jobs: usize,
    /// About the size of the converted directory without the linked files. Known whenever `duration` is.
    pub catalog_bytes: Option<u64>,
    /// The part of `catalog_bytes` in `pg_xact` and `pg_multixact`. `duration` does not include copying it.
    pub transaction_bytes: u64,
    /// `initdb` always does the same work, so this shows how busy the machine is.
    pub initdb_duration: Duration,
    /// The relations that `pg_upgrade` warns of, because the version of Unicode changes.
    pub unicode_relations: BTreeSet<String>,
    pub collation_change: Option<CollationChange>,
    /// The indexes for which the new version folds case in another way.
    pub text_search_indexes: BTreeSet<String>,
    /// `None` if there are obstacles.
    pub prepared: Option<PreparedDirectory>,
}

/// An empty directory of the new version, which serves one conversion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedDirectory {
    pub system_identifier: u64,
    /// The versions that have ordered the old data.
    pub(super) collations: CollationVersions,
    /// The conversion uses as many as the trial has tried and timed.
    pub(super) jobs: usize,
}

impl Trial {
    /// Notes the failure of a program as an obstacle, and returns whether it has succeeded.
    fn passes(
        &mut self,
        result: Result<(), UpgradeError>,
        obstacle: impl FnOnce(String) -> DataObstacle,
    ) -> Result<bool, UpgradeError> {
        match result {
            Err(UpgradeError::Failed { excerpt, .. }) => {
                self.obstacles.push(obstacle(excerpt));
                Ok(false)
            }
            other => other.map(|()| true),
        }
    }
}

impl<P: NewPrograms> Converter<'_, P> {
    /// Needs the old server running as a primary, and only reads from it.
    pub async fn trial(&self, pools: &[PoolParameters]) -> Result<Trial, UpgradeError> {
        self.clear().await?;
        let old = self.read_old_control().await?;
        let collations = survey(self.layout).await?.versions_of_data();
        let mut trial = Trial { obstacles: obstacles::in_catalog(self.layout).await?, ..Trial::default() };
        trial.obstacles.extend(exclusively(self.layout, obstacles::on_volume).await?);
        for pool in pools {
            trial.obstacles.extend(Box::pin(self.try_pool(pool)).await?);
        }
        let rehearsed = self.rehearse_within_room(&old, &collations, &mut trial).await;
        self.clear().await?;
        rehearsed?;
        if let Some(change) = &trial.collation_change {
            tracing::warn!(?change, "the new version's image changes collations");
        }
        if trial.obstacles.is_empty() {
            self.create_directory(&old).await?;
            save_settings(self.layout).await?;
            let system_identifier = self.read_new_control().await?.system_identifier;
            trial.prepared = Some(PreparedDirectory { system_identifier, collations, jobs: trial.jobs });
        }
        Ok(trial)
    }

    async fn clear(&self) -> Result<(), UpgradeError> {
        self.end_programs().await?;
        exclusively(self.layout, start_afresh).await
    }

    /// The conversion needs room for the new directory and its archive. So the rehearsal ends once it has taken
    /// half of the free space, which also keeps it from filling the volume of a working server.
    async fn rehearse_within_room(
        &self,
        old: &ControlData,
        collations: &CollationVersions,
        trial: &mut Trial,
    ) -> Result<(), UpgradeError> {
        let free = free_space(self.layout).await?;
        if free / 2 >= EMPTY_CATALOG_BYTES + 2 * old.segment.bytes() {
            tokio::select! {
                rehearsed = Box::pin(self.rehearse(old, collations, trial)) => {
                    if trial.catalog_bytes.is_none_or(|bytes| bytes <= free / 2) {
                        return rehearsed;
                    }
                }
                short = wait_for_less_space(self.layout, free / 2) => short?,
            }
        }
        trial.obstacles.push(DataObstacle::Room { free });
        Ok(())
    }

    async fn rehearse(
        &self,
        old: &ControlData,
        collations: &CollationVersions,
        trial: &mut Trial,
    ) -> Result<(), UpgradeError> {
        let began = Instant::now();
        if !trial.passes(self.create_directory(old).await, DataObstacle::Initdb)? {
            return Ok(());
        }
        trial.initdb_duration = began.elapsed();
        self.configure_directory().await?;
        let checked = self.run_program(self.pg_upgrade(self.layout).flags("--check")).await;
        trial.passes(checked, DataObstacle::Check)?;
        let relations = exclusively(self.layout, UnicodeRelations::take_from_reports).await?;
        for query in [unicode::INDEXES, unicode::OTHER_RELATIONS] {
            trial.unicode_relations.extend(relations.names(self.layout, query).await?);
        }

        let private = private_socket(self.layout);
        let postgres = self.private_server();
        let log = postgres.output.clone();
        let mut server = Box::pin(self.new.run(postgres));
        let restore = async {
            wait_for_start(&private).await?;
            if self.restore_all(trial).await? {
                trial.duration = Some(began.elapsed());
                let databases =
                    exclusively(self.layout, |layout| Ok(bytes_below(&layout.upgrade_data().join("base"))?))
                        .await?;
                trial.transaction_bytes = exclusively(self.layout, measure_transactions).await?;
                trial.catalog_bytes = Some(databases + trial.transaction_bytes + 2 * old.segment.bytes());
                trial.collation_change = survey(&private).await?.change_from(collations);
                trial.text_search_indexes =
                    suspect_indexes::of_text_search(&private, self.old.major().0).await?;
            }
            Ok::<_, UpgradeError>(())
        };
        let restored = tokio::select! {
            restored = Box::pin(restore) => Some(restored),
            ended = &mut server => ended.map(|_| None).map_err(UpgradeError::Programs)?,
        };
        let Some(restored) = restored else {
            trial.obstacles.push(DataObstacle::Settings(excerpts::of_server(&log)));
            return Ok(());
        };
        // A killed server would leave its shared memory behind. If this fails, it is killed all the same.
        let stop =
            self.program("pg_ctl").path("-D", &self.layout.upgrade_data()).flags("-W -m immediate stop");
        let _ = tokio::join!(self.run_program(stop), tokio::time::timeout(TIMEOUT, server));
        restored
    }

    /// Returns whether everything was restored.
    async fn restore_all(&self, trial: &mut Trial) -> Result<bool, UpgradeError> {
        let roles = |why| DataObstacle::Restore { what: "the roles".to_owned(), why };
        if !trial.passes(self.restore_roles().await, roles)? {
            return Ok(false);
        }
        let known = trial.obstacles.len();
        Box::pin(self.try_databases(trial)).await?;
        save_settings(self.layout).await?;
        let settings = |why| DataObstacle::Restore { what: "a setting of ALTER ROLE ALL".to_owned(), why };
        trial.passes(self.restore_settings().await, settings)?;
        Ok(trial.obstacles.len() == known)
    }

    /// Leaves out tablespaces, because the new server would write into their directories.
    async fn restore_roles(&self) -> Result<(), UpgradeError> {
        let dump = self
            .program("pg_dumpall")
            .connected_to(self.layout)
            .flags("--roles-only --binary-upgrade --quote-all-identifiers --no-sync --file=roles.sql");
        self.run_program(dump).await?;
        let restore = self
            .program("psql")
            .connected_to(&private_socket(self.layout))
            .database("template1")
            .flags("--no-psqlrc --set=ON_ERROR_STOP=on --set=VERBOSITY=terse --file=roles.sql");
        self.run_program(restore).await
    }
}

/// Fails unless every database could be read.
pub(super) async fn survey(server: &Layout) -> Result<CollationSurvey, UpgradeError> {
    loop {
        let mut survey = Box::pin(CollationSurvey::read(server)).await?;
        let Some((database, error)) = survey.unread.take() else { return Ok(survey) };
        // A survey names only the last database that it could not read, so it is repeated.
        Box::pin(unless_dropped::<()>(server, &database, Err(error.into()))).await?;
    }
}

/// A server that rejects its `pg_hba.conf` listens for a moment, so no error is final before the deadline.
pub(super) async fn wait_for_start(server: &Layout) -> Result<(), ConnectError> {
    let deadline = Deadline::after(TIMEOUT);
    loop {
        match Session::open(server, TIMEOUT).await {
            Err(_) if !deadline.passed() => deadline.sleep(POLL_INTERVAL).await,
            opened => return opened.map(drop),
        }
    }
}

fn measure_transactions(layout: &Layout) -> Result<u64, UpgradeError> {
    Ok(bytes_below(&layout.data().join("pg_xact"))? + bytes_below(&layout.data().join("pg_multixact"))?)
}

async fn free_space(layout: &Layout) -> Result<u64, UpgradeError> {
    exclusively(layout, |layout| Ok(VolumeSpace::of(layout.volume())?.free)).await
}

async fn wait_for_less_space(layout: &Layout, than: u64) -> Result<(), UpgradeError> {
    while free_space(layout).await? >= than {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
