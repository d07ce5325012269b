//! Tracks the results of applying PostgresRole and PostgresDatabase resources, and schedules the next attempt.
//!
//! An attempt applies only the objects that are due. New and changed ones are due at once and have an attempt of their
//! own, so that their report does not wait for the others. Those are rechecked shortly afterwards, because any change
//! can affect them, and then at intervals, to notice changes by SQL.

pub(crate) mod apply;
pub(crate) mod logins;
mod specs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::databases::{Applied, Mark, WantedDatabase, WantedObjects, WantedRole};
use ha::Instant;
use parking_lot::Mutex;

/// How long after a change of the list its unchanged objects are rechecked. A new role needs a second list for its
/// password, and gets that in the meantime.
const RECHECK_DELAY: Duration = Duration::from_secs(2);
/// The interval after an attempt that has failed or was cancelled, and for a postponed drop.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while PostgreSQL refuses a role or database. The agent must retry, because it does not
/// notice when a user fixes the cause with SQL.
const REFUSED_INTERVAL: Duration = Duration::from_secs(30);
/// The interval for an object that has not changed and was not refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// A recheck that is this late no longer waits for changed objects, so that constant edits cannot prevent it.
const MAX_RECHECK_LAG: Duration = Duration::from_secs(30);
/// How long a role stays open without a resource, so that a tool can delete one just before it creates its successor.
const CLOSING_DELAY: Duration = Duration::from_secs(5);

/// The version while the operator has published no list. Roles of earlier resources may still exist.
pub(crate) const NO_LIST: &str = "";

#[derive(Debug, Default)]
pub(crate) struct ManagedDatabases(Mutex<Schedule>);

#[derive(Debug, Default)]
struct Schedule {
    /// The run of PostgreSQL (a number that changes at each start) in which the last attempt was planned.
    run: u64,
    /// The list that the last attempt was planned for, and its version.
    wanted: WantedObjects,
    version: String,
    has_succeeded: bool,
    /// When each object of `wanted` is due, by UID. `None` while it is new or changed.
    due: BTreeMap<String, Option<Instant>>,
    /// Sorted by UID, so that the report changes only when a result does.
    report: Arc<Vec<Applied>>,
    roles_without_resource: Arc<Vec<String>>,
    /// When to close the roles of deleted PostgresRoles, by UID.
    closings: BTreeMap<String, Instant>,
}

/// The objects of one attempt, in the order in which they are tried.
pub(crate) struct AttemptPlan<'a> {
    pub(crate) objects: Vec<WantedObject<'a>>,
    /// Whether the attempt goes on although there is a newer list.
    pub(crate) is_urgent: bool,
}

impl ManagedDatabases {
    pub(crate) fn report(&self) -> Arc<Vec<Applied>> {
        Arc::clone(&self.0.lock().report)
    }

    /// Whether it is time to apply this version of the wanted objects. The last attempt started at `begun`.
    pub(crate) fn is_due(&self, run: u64, version: &str, begun: Option<Instant>, now: Instant) -> bool {
        let Some(begun) = begun else { return true };
        let schedule = self.0.lock();
        if !schedule.has_succeeded {
            return now.since(begun) >= RETRY_INTERVAL;
        }
        schedule.run != run
            || schedule.version != version
            || now.since(begun) >= RECHECK_INTERVAL
            || schedule.due.values().any(|due| due.is_none_or(|at| at <= now))
            // A closing that an attempt has left behind, as with a damaged registry, must not cause a busy loop.
            || schedule.closings.values().any(|at| begun < *at && *at <= now)
    }

    /// An attempt counts as failed from its start until it has succeeded, because it may be cancelled.
    fn set_succeeded(&self, has_succeeded: bool) {
        self.0.lock().has_succeeded = has_succeeded;
    }

    /// Chooses the objects for an attempt. After a restart all count as changed, because it may have lost
    /// unflushed changes.
    fn plan<'a>(&self, run: u64, version: &str, wanted: &'a WantedObjects, now: Instant) -> AttemptPlan<'a> {
        let mut schedule = self.0.lock();
        if schedule.run != run {
            schedule.due.values_mut().for_each(|due| *due = None);
        }
        if schedule.wanted != *wanted {
            schedule.adopt_list(wanted, now);
        }
        schedule.run = run;
        version.clone_into(&mut schedule.version);
        let due = |object: &WantedObject<'_>| schedule.due.get(&object.mark().uid).copied().flatten();
        let mut objects = in_order(wanted);
        objects.retain(|object| due(object).is_none_or(|at| at <= now));
        // The sort is stable, and puts changed objects first. Slow objects cannot keep others from their turn.
        objects.sort_by_key(due);
        let urgent =
            objects.partition_point(|object| due(object).is_none_or(|at| now.since(at) >= MAX_RECHECK_LAG));
        if urgent > 0 {
            objects.truncate(urgent);
        }
        AttemptPlan { objects, is_urgent: urgent > 0 }
    }

    /// Stores the outcome of the attempt that started at `began`. The objects that it has not `tried` keep their
    /// previous entries in the report, and stay due unless they are `postponed`.
    fn set_outcome(&self, began: Instant, tried: Vec<Applied>, postponed: &[&Mark]) {
        let mut schedule = self.0.lock();
        let mut report: BTreeMap<String, Applied> =
            schedule.report.iter().map(|applied| (applied.uid.clone(), applied.clone())).collect();
        for applied in tried {
            let pause = if applied.error.is_some() { REFUSED_INTERVAL } else { RECHECK_INTERVAL };
            schedule.due.insert(applied.uid.clone(), Some(began.after(pause)));
            report.insert(applied.uid.clone(), applied);
        }
        for mark in postponed {
            schedule.due.insert(mark.uid.clone(), Some(began.after(RETRY_INTERVAL)));
        }
        report.retain(|uid, _| schedule.due.contains_key(uid));
        schedule.report = Arc::new(report.into_values().take(Applied::MOST).collect());
    }

    /// The UIDs of the deleted PostgresRoles whose roles an attempt that started at `began` may close.
    fn due_closings(&self, began: Instant) -> BTreeSet<String> {
        let schedule = self.0.lock();
        schedule.closings.iter().filter(|(_, at)| **at <= began).map(|(uid, _)| uid.clone()).collect()
    }

    /// Notes which open roles have no resource. The delay of any other role starts anew when it is missed again.
    fn set_missing_roles(&self, uids: BTreeSet<String>, began: Instant) {
        let mut schedule = self.0.lock();
        schedule.closings.retain(|uid, _| uids.contains(uid));
        for uid in uids {
            schedule.closings.entry(uid).or_insert(began.after(CLOSING_DELAY));
        }
    }

    pub(crate) fn roles_without_resource(&self) -> Arc<Vec<String>> {
        Arc::clone(&self.0.lock().roles_without_resource)
    }

    pub(crate) fn set_roles_without_resource(&self, mut roles: Vec<String>) {
        roles.truncate(Applied::MOST);
        self.0.lock().roles_without_resource = Arc::new(roles);
    }
}

impl Schedule {
    /// An object that names a changed role counts as changed too, so that the role's report includes its rights.
    fn adopt_list(&mut self, wanted: &WantedObjects, now: Instant) {
        let before: BTreeMap<&String, WantedObject<'_>> =
            in_order(&self.wanted).into_iter().map(|object| (&object.mark().uid, object)).collect();
        let is_changed = |object: &WantedObject<'_>| {
            let uid = &object.mark().uid;
            before.get(uid).is_none_or(|earlier| earlier != object)
                || self.wanted.generations.get(uid) != wanted.generations.get(uid)
        };
        let objects = in_order(wanted);
        let changed_roles: BTreeSet<&str> =
            objects.iter().filter(|object| is_changed(object)).filter_map(|it| it.role_name()).collect();
        let mut due = BTreeMap::new();
        for object in &objects {
            let uid = &object.mark().uid;
            let is_affected = is_changed(object) || object.names_any(&changed_roles);
            let earlier = self.due.get(uid).copied().flatten().filter(|_| !is_affected);
            due.insert(uid.clone(), earlier.map(|at| at.min(now.after(RECHECK_DELAY))));
        }
        self.due = due;
        self.wanted.clone_from(wanted);
    }
}

/// Returns the wanted objects in the order in which they depend on each other:
/// 1. databases to drop, then roles to drop;
/// 2. resources that the operator refuses, which only lose rights;
/// 3. roles to create, groups before their members, then databases to create, because a database needs its owner.
fn in_order(wanted: &WantedObjects) -> Vec<WantedObject<'_>> {
    let groups: BTreeSet<&String> = wanted.roles.iter().flat_map(|role| &role.member_of).collect();
    let roles = |drop: bool| {
        let mut roles: Vec<_> = wanted.roles.iter().filter(|role| role.mark.drop == drop).collect();
        roles.sort_by_key(|role| !groups.contains(&role.name));
        roles.into_iter().map(WantedObject::Role)
    };
    let databases = |drop: bool| {
        wanted.databases.iter().filter(move |one| one.mark.drop == drop).map(WantedObject::Database)
    };
    let mut all: Vec<_> = databases(true).chain(roles(true)).collect();
    all.extend(wanted.refused_roles.iter().map(WantedObject::RefusedRole));
    all.extend(wanted.refused_databases.iter().map(WantedObject::RefusedDatabase));
    all.extend(roles(false).chain(databases(false)));
    all
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

    fn role_name(self) -> Option<&'a str> {
        match self {
            Self::Role(role) | Self::RefusedRole(role) => Some(role.name.as_str()),
            Self::Database(_) | Self::RefusedDatabase(_) => None,
        }
    }

    /// Whether one of `roles` is a group, the owner or a grantee of an object that is to stay.
    fn names_any(self, roles: &BTreeSet<&str>) -> bool {
        let is_among = |name: &String| roles.contains(name.as_str());
        match self {
            _ if self.mark().drop => false,
            Self::Role(role) | Self::RefusedRole(role) => role.member_of.iter().any(is_among),
            Self::Database(database) | Self::RefusedDatabase(database) => {
                is_among(&database.owner) || database.grants.iter().any(|grant| is_among(&grant.role))
            }
        }
    }
}

#[cfg(test)]
mod tests;
