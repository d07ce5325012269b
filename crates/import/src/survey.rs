//! Reads the source's roles and databases, and finds everything in its catalogs that would make the copy fail.
//!
//! The queries work on PostgreSQL 12 and later. They read columns that only some versions have through `to_jsonb`.
//! Tested by `crates/postgres/tests/servers/import/obstacles.rs`.

mod capacity;
mod contents;
mod databases;
mod obstacle;
mod rights;
mod roles;
mod untrusted_code;

use postgres::settings::SUPERUSER;
use postgres::{Binaries, Layout, Major, Session};
use serde::Deserialize;

use super::foreign::ForeignSession;
use super::globals::open_local;
use super::{ImportFailure, ImportPlan};

pub use databases::SurveyedDatabase;
pub use obstacle::{Obstacle, Obstacles};
pub use rights::{Unreadable, UnreadableKind};

pub(super) use databases::DatabaseGrant;
pub(super) use obstacle::{listed, sql_name};
pub(super) use roles::{Membership, SourceRole, SourceRoles, SourceSetting};
pub(super) use untrusted_code::ensure_trusted;

const OLDEST_SOURCE: Major = Major(12);

#[derive(Debug)]
pub struct Survey {
    pub major: Major,
    pub is_standby: bool,
    pub databases: Vec<SurveyedDatabase>,
    /// The source's other databases, without the templates of `initdb`.
    pub left_out: Vec<String>,
    pub(super) roles: SourceRoles,
    pub(super) target_major: Major,
    /// The application's role.
    pub(super) owner: String,
    /// The application's database.
    pub(super) database: String,
    /// What the user should know, although the copy will succeed.
    pub(super) notes: Vec<String>,
}

#[derive(Default)]
struct Findings {
    obstacles: Vec<Obstacle>,
    notes: Vec<String>,
}

/// Changes nothing on either server. Fails with all [`Obstacles`] if there is one.
pub async fn survey_source(
    plan: &ImportPlan,
    binaries: &Binaries,
    layout: &Layout,
) -> Result<Survey, ImportFailure> {
    let local = open_local(layout, SUPERUSER).await?;
    let mut source = open_any_database(plan, binaries).await?;
    let (major, is_standby, target_major) = (source.major(), source.is_standby(), binaries.major());
    if major < OLDEST_SOURCE {
        return Err(Obstacles(vec![Obstacle::TooOld(major)]).into());
    }
    let mut findings = Findings::default();
    if major > target_major {
        findings.obstacles.push(Obstacle::TooNew(major));
    }
    let limits = capacity::SourceCapacity::read(&mut source).await?;
    let all = databases::read_all(&mut source).await?;
    let roles = read_roles(source, &local, plan, binaries, &mut findings).await?;
    let mut databases = databases::select(&all, plan, &mut findings);
    for database in &mut databases {
        let mut source = ForeignSession::open(&plan.source, binaries, &database.name).await?;
        database.contents = contents::read(&mut source, plan).await?;
        findings.obstacles.extend(rights::find_unreadable(&mut source, plan).await?);
        findings.obstacles.extend(untrusted_code::find(&mut source, plan).await?);
        source.close().await;
        database.check_locales(&local, &mut findings).await?;
        database.contents.check(&local, plan, &database.name, target_major, &mut findings).await?;
    }
    // A name may be in a database that could not be read.
    if databases.len() == plan.databases.len() {
        findings.obstacles.extend(contents::unknown_exclusions(plan, &databases));
    }
    let most_tables = databases.iter().map(|database| database.contents.tables).max().unwrap_or_default();
    findings.obstacles.extend(limits.obstacles(plan.jobs, most_tables));
    findings.obstacles.extend(capacity::check_connection_limits(plan, &roles, &databases));
    findings.obstacles.extend(capacity::check_space(&local, layout, &databases).await?);
    let Findings { obstacles, notes } = findings;
    if !obstacles.is_empty() {
        return Err(Obstacles(obstacles).into());
    }
    let mut left_out: Vec<_> = all.into_iter().map(|database| database.name).collect();
    left_out.retain(|name| databases.iter().all(|database| database.name != *name));
    let (owner, database) = (plan.owner.clone(), plan.database.clone());
    Ok(Survey { major, is_standby, databases, left_out, roles, target_major, owner, database, notes })
}

/// Falls back to `postgres`, where a mistyped name can be told from a failed login.
async fn open_any_database(plan: &ImportPlan, binaries: &Binaries) -> Result<ForeignSession, ImportFailure> {
    let first = plan.databases.first().map_or(SUPERUSER, |database| database.source.as_str());
    match ForeignSession::open(&plan.source, binaries, first).await {
        Err(error) if first != SUPERUSER => {
            ForeignSession::open(&plan.source, binaries, SUPERUSER).await.map_err(|_| error.into())
        }
        opened => Ok(opened?),
    }
}

/// A role's name is stored as bytes, which each database reads in its own encoding. The bytes stay the same only
/// if the name is read and written in databases with the same encoding.
async fn read_roles(
    mut source: ForeignSession,
    local: &Session,
    plan: &ImportPlan,
    binaries: &Binaries,
    findings: &mut Findings,
) -> Result<SourceRoles, ImportFailure> {
    const WHAT: &str = "read the encoding";
    const QUERY: &str = "SELECT current_setting('server_encoding') AS name";
    #[derive(Deserialize)]
    struct Encoding {
        name: String,
    }
    let ours: String = local.value(WHAT, QUERY, &[]).await?;
    let mut theirs: Encoding = source.row(WHAT, QUERY, &[]).await?;
    if theirs.name != ours
        && let Ok(other) = ForeignSession::open(&plan.source, binaries, SUPERUSER).await
    {
        std::mem::replace(&mut source, other).close().await;
        theirs = source.row(WHAT, QUERY, &[]).await?;
    }
    let roles = SourceRoles::read(&mut source, local).await?;
    source.close().await;
    if theirs.name != ours
        && let Some(role) = roles.imported.iter().find(|role| !role.name.is_ascii())
    {
        findings.obstacles.push(Obstacle::RoleEncoding { role: role.name.clone(), encoding: theirs.name });
    }
    Ok(roles)
}
