//! Tracks the last attempt to apply PostgresRole and PostgresDatabase resources, and schedules the next one.

pub(crate) mod apply;
pub(crate) mod logins;
mod specs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::databases::{Applied, Mark, WantedDatabase, WantedObjects, WantedRole};
use ha::Instant;
use parking_lot::Mutex;

/// The shortest interval between the starts of two attempts. It applies after a change of the resources,
/// after a restart of PostgreSQL, and after an attempt that skipped a role or database.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while PostgreSQL refuses a role or database. The agent must retry, because it does not
/// notice when a user fixes the cause with SQL.
const REFUSED_INTERVAL: Duration = Duration::from_secs(30);
/// The interval if nothing has changed and nothing was refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The version while the operator has published no list. Roles of earlier resources may still exist.
pub(crate) const NO_LIST: &str = "";

#[derive(Debug, Default)]
pub(crate) struct ManagedDatabases(Mutex<LastAttempt>);

#[derive(Debug, Default)]
struct LastAttempt {
    /// The run of PostgreSQL (a number that changes at each start) and the version of [`WantedObjects`] that
    /// the attempt worked on. `None` if the attempt skipped an object.
    complete_for: Option<(u64, String)>,
    /// Sorted by UID, so that the report changes only when a result does.
    report: Arc<Vec<Applied>>,
    /// The UIDs of the refused objects, ordered from least to most recently tried.
    refused: Vec<String>,
    /// If the attempt ran out of time: what it worked on, and the results of the objects that it reached.
    unfinished: Option<((u64, String), Vec<Applied>)>,
    roles_without_resource: Arc<Vec<String>>,
    /// The UIDs of deleted PostgresRoles whose roles the next attempt closes.
    missing_roles: BTreeSet<String>,
}

impl ManagedDatabases {
    pub(crate) fn report(&self) -> Arc<Vec<Applied>> {
        Arc::clone(&self.0.lock().report)
    }

    /// Whether it is time to apply this version of the wanted objects. The last attempt started at `begun`.
    pub(crate) fn is_due(&self, run: u64, version: &str, begun: Option<Instant>, now: Instant) -> bool {
        let last = self.0.lock();
        let pause = match &last.complete_for {
            Some((complete_for, what))
                if *complete_for == run && what == version && last.missing_roles.is_empty() =>
            {
                if last.report.iter().any(|applied| applied.error.is_some()) {
                    REFUSED_INTERVAL
                } else {
                    RECHECK_INTERVAL
                }
            }
            _ => MIN_INTERVAL,
        };
        begun.is_none_or(|begun| now.since(begun) >= pause)
    }

    /// Returns the wanted objects in the order in which they are tried:
    /// 1. databases to drop, then roles to drop;
    /// 2. resources that the operator refuses, which only lose rights;
    /// 3. roles to create, groups before their members, then databases to create, because a database needs its owner;
    /// 4. objects that were refused last time, because a refusal can take seconds and would delay the rest.
    pub(crate) fn in_order<'a>(&self, wanted: &'a WantedObjects) -> Vec<WantedObject<'a>> {
        let roles = |drop: bool| {
            let mut roles: Vec<_> = wanted.roles.iter().filter(|role| role.mark.drop == drop).collect();
            roles
                .sort_by_key(|role| !wanted.roles.iter().any(|member| member.member_of.contains(&role.name)));
            roles.into_iter().map(WantedObject::Role)
        };
        let databases = |drop: bool| {
            wanted.databases.iter().filter(move |one| one.mark.drop == drop).map(WantedObject::Database)
        };
        let mut all: Vec<_> = databases(true).chain(roles(true)).collect();
        all.extend(wanted.refused_roles.iter().map(WantedObject::RefusedRole));
        all.extend(wanted.refused_databases.iter().map(WantedObject::RefusedDatabase));
        all.extend(roles(false).chain(databases(false)));
        let last = self.0.lock();
        all.sort_by_key(|object| last.refused.iter().position(|uid| *uid == object.mark().uid));
        all
    }

    /// Stores an attempt's outcome. The objects in `left` were skipped, and keep their
    /// previous entries in `report`.
    pub(crate) fn set_outcome(&self, complete_for: (u64, String), tried: Vec<Applied>, left: &[&Mark]) {
        let mut last = self.0.lock();
        let is_left = |uid: &String| left.iter().any(|mark| mark.uid == *uid);
        let mut refused: Vec<_> = last.refused.iter().filter(|uid| is_left(uid)).cloned().collect();
        refused.extend(tried.iter().filter(|one| one.error.is_some()).map(|one| one.uid.clone()));
        let before = last.report.iter().filter(|applied| is_left(&applied.uid)).cloned();
        let mut report: Vec<_> = before.chain(tried).collect();
        report.sort_by(|one, other| one.uid.cmp(&other.uid));
        report.truncate(Applied::MOST);
        *last = LastAttempt {
            complete_for: left.is_empty().then_some(complete_for),
            report: Arc::new(report),
            refused,
            unfinished: None,
            roles_without_resource: Arc::clone(&last.roles_without_resource),
            missing_roles: std::mem::take(&mut last.missing_roles),
        };
    }

    fn missing_roles(&self) -> BTreeSet<String> {
        self.0.lock().missing_roles.clone()
    }

    fn set_missing_roles(&self, uids: BTreeSet<String>) {
        self.0.lock().missing_roles = uids;
    }

    /// Makes the next attempt due soon.
    fn mark_incomplete(&self) {
        self.0.lock().complete_for = None;
    }

    pub(crate) fn roles_without_resource(&self) -> Arc<Vec<String>> {
        Arc::clone(&self.0.lock().roles_without_resource)
    }

    pub(crate) fn set_roles_without_resource(&self, mut roles: Vec<String>) {
        roles.truncate(Applied::MOST);
        self.0.lock().roles_without_resource = Arc::new(roles);
    }

    /// Call this after [`Self::set_outcome`], so that the next attempt does not begin with the same objects.
    pub(crate) fn keep_unfinished(&self, of: (u64, String), tried: Vec<Applied>) {
        self.0.lock().unfinished = Some((of, tried));
    }

    /// The results with which an attempt for this run and version begins.
    pub(crate) fn earlier_results(&self, wanted: &(u64, String)) -> Vec<Applied> {
        let last = self.0.lock();
        last.unfinished.iter().filter(|(of, _)| of == wanted).flat_map(|(_, tried)| tried.clone()).collect()
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum WantedObject<'a> {
    Role(&'a WantedRole),
    Database(&'a WantedDatabase),
    RefusedRole(&'a WantedRole),
    RefusedDatabase(&'a WantedDatabase),
}

impl<'a> WantedObject<'a> {
    pub(crate) fn mark(self) -> &'a Mark {
        match self {
            Self::Role(role) | Self::RefusedRole(role) => &role.mark,
            Self::Database(database) | Self::RefusedDatabase(database) => &database.mark,
        }
    }
}

#[cfg(test)]
mod tests {
    use api::databases::FORMAT;

    use super::*;
    use crate::fixtures::seconds;

    #[test]
    fn the_interval_depends_on_changes_and_refusals() {
        let databases = ManagedDatabases::default();
        let is_due = |run, version, second| databases.is_due(run, version, Some(seconds(0)), seconds(second));
        assert!(databases.is_due(1, "a", None, seconds(0)), "nothing was tried yet");
        assert!(!is_due(1, "a", 4) && is_due(1, "a", 5));
        databases.set_outcome((1, "a".to_owned()), vec![Applied::default()], &[]);
        assert!(!is_due(1, "a", 599) && is_due(1, "a", 600));
        assert!(is_due(1, "b", 5), "the version has changed");
        assert!(is_due(2, "a", 5), "a restart may have lost unflushed changes");
        let refused = Applied { error: Some("no".to_owned()), ..Applied::default() };
        databases.set_outcome((1, "a".to_owned()), vec![refused], &[]);
        assert!(!is_due(1, "a", 29) && is_due(1, "a", 30));
    }

    #[test]
    fn refused_objects_are_tried_last_and_skipped_ones_keep_their_report() {
        let mark = |uid: &str, drop| Mark { uid: uid.to_owned(), drop, ..Mark::default() };
        let role =
            |uid, drop| WantedRole { mark: mark(uid, drop), name: uid.to_owned(), ..WantedRole::default() };
        let database = |uid, drop| WantedDatabase {
            mark: mark(uid, drop),
            name: uid.to_owned(),
            owner: "r1".to_owned(),
            ..WantedDatabase::default()
        };
        let wanted = WantedObjects {
            report_extensions: true,
            format: FORMAT,
            roles: vec![role("r1", false), role("r2", true)],
            databases: vec![database("d1", false), database("d2", true)],
            ..WantedObjects::default()
        };
        let databases = ManagedDatabases::default();
        let order = || {
            databases.in_order(&wanted).iter().map(|object| object.mark().uid.as_str()).collect::<Vec<_>>()
        };
        assert_eq!(order(), ["d2", "r2", "r1", "d1"]);
        let tried = |uid: &str, error: Option<&str>| Applied {
            uid: uid.to_owned(),
            error: error.map(str::to_owned),
            ..Applied::default()
        };
        let all = vec![tried("d2", Some("in use")), tried("r2", Some("owns")), tried("r1", None)];
        databases.set_outcome((1, "a".to_owned()), all, &[]);
        assert_eq!(order(), ["r1", "d1", "d2", "r2"]);
        let some = vec![tried("r1", None), tried("d1", None), tried("d2", Some("in use"))];
        databases.set_outcome((1, "a".to_owned()), some, &[&mark("r2", true)]);
        assert_eq!(order(), ["r1", "d1", "r2", "d2"], "the least recently tried comes first");
        let report = databases.report();
        let errors: Vec<_> = report.iter().map(|one| (one.uid.as_str(), one.error.as_deref())).collect();
        assert_eq!(errors, [("d1", None), ("d2", Some("in use")), ("r1", None), ("r2", Some("owns"))]);
        assert!(databases.is_due(1, "a", Some(seconds(0)), seconds(5)), "the rest is tried soon");
    }
}
