//! The roles and databases that resources ask for: the outcome of the last attempt to create them, and when the next
//! one is due.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::databases::{Applied, Mark, WantedDatabase, WantedObjects, WantedRole};
use ha::Instant;

/// Pause after an incomplete attempt, and between applying two changes.
const SOON: Duration = Duration::from_secs(5);
/// How soon the next attempt follows a refusal by PostgreSQL, which may depend on what users do by SQL.
const REFUSED: Duration = Duration::from_secs(30);
/// How often everything is checked again if nothing has changed.
const UNCHANGED: Duration = Duration::from_secs(600);

/// The outcome of this agent's last attempt to create the wanted roles and databases.
#[derive(Debug, Default)]
pub(crate) struct ManagedDatabases(Mutex<LastAttempt>);

#[derive(Debug, Default)]
struct LastAttempt {
    /// The run of PostgreSQL and the version of the wanted objects, set once all of them were tried.
    of: Option<(u64, String)>,
    /// Sorted by UID, so that the report changes only when a result does.
    report: Arc<Vec<Applied>>,
    /// UIDs of the refused objects, the most recently tried one last.
    refused: Vec<String>,
}

impl ManagedDatabases {
    pub(crate) fn report(&self) -> Arc<Vec<Applied>> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner).report)
    }

    /// Whether it is time to apply this version of the wanted objects. `begun`: the start of the last attempt.
    pub(crate) fn is_due(&self, run: u64, version: &str, begun: Option<Instant>, now: Instant) -> bool {
        let made = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = match &made.of {
            Some((of, what)) if *of == run && what == version => {
                if made.report.iter().any(|applied| applied.error.is_some()) { REFUSED } else { UNCHANGED }
            }
            _ => SOON,
        };
        begun.is_none_or(|begun| now.since(begun) >= pause)
    }

    /// The wanted roles and databases in the order in which they are tried. Drops come first, and a role is dropped
    /// after its databases. Then roles are created, because databases need owners. What was refused the last time
    /// comes last, because some refusals take seconds.
    pub(crate) fn in_order<'a>(&self, wanted: &'a WantedObjects) -> Vec<WantedObject<'a>> {
        let roles = |drop: bool| {
            wanted.roles.iter().filter(move |role| role.mark.drop == drop).map(WantedObject::Role)
        };
        let databases = |drop: bool| {
            wanted.databases.iter().filter(move |one| one.mark.drop == drop).map(WantedObject::Database)
        };
        let mut all: Vec<_> =
            databases(true).chain(roles(true)).chain(roles(false)).chain(databases(false)).collect();
        let made = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.sort_by_key(|wish| made.refused.iter().position(|uid| *uid == wish.mark().uid));
        all
    }

    /// Stores the outcome of an attempt. `left`: objects that it had no time for; they keep their last report.
    pub(crate) fn set_outcome(&self, of: (u64, String), tried: Vec<Applied>, left: &[&Mark]) {
        let mut made = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_left = |uid: &String| left.iter().any(|mark| mark.uid == *uid);
        let mut refused: Vec<_> = made.refused.iter().filter(|uid| is_left(uid)).cloned().collect();
        refused.extend(tried.iter().filter(|one| one.error.is_some()).map(|one| one.uid.clone()));
        let before = made.report.iter().filter(|applied| is_left(&applied.uid)).cloned();
        let mut report: Vec<_> = before.chain(tried).collect();
        report.sort_by(|one, other| one.uid.cmp(&other.uid));
        report.truncate(Applied::MOST);
        *made = LastAttempt { of: left.is_empty().then_some(of), report: Arc::new(report), refused };
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum WantedObject<'a> {
    Role(&'a WantedRole),
    Database(&'a WantedDatabase),
}

impl<'a> WantedObject<'a> {
    pub(crate) fn mark(self) -> &'a Mark {
        match self {
            Self::Role(role) => &role.mark,
            Self::Database(database) => &database.mark,
        }
    }
}

#[cfg(test)]
mod tests {
    use api::databases::FORMAT;

    use super::*;

    #[test]
    fn a_change_is_applied_soon_a_refusal_tried_again_and_rest_looked_after() {
        let databases = ManagedDatabases::default();
        let at = |seconds: u64| Instant::default().after(Duration::from_secs(seconds));
        assert!(databases.is_due(1, "a", None, at(0)), "nothing was tried yet");
        assert!(
            !databases.is_due(1, "a", Some(at(0)), at(4)) && databases.is_due(1, "a", Some(at(0)), at(5))
        );
        databases.set_outcome((1, "a".to_owned()), vec![Applied::default()], &[]);
        assert!(
            !databases.is_due(1, "a", Some(at(0)), at(599)) && databases.is_due(1, "a", Some(at(0)), at(600))
        );
        assert!(databases.is_due(1, "b", Some(at(0)), at(5)), "it has changed");
        assert!(databases.is_due(2, "a", Some(at(0)), at(5)), "another run may lack what was not flushed");
        let refused = Applied { error: Some("no".to_owned()), ..Applied::default() };
        databases.set_outcome((1, "a".to_owned()), vec![refused], &[]);
        assert!(
            !databases.is_due(1, "a", Some(at(0)), at(29)) && databases.is_due(1, "a", Some(at(0)), at(30))
        );
    }

    #[test]
    fn what_is_refused_is_tried_last_and_what_was_left_keeps_its_report() {
        let mark = |uid: &str, drop| Mark { uid: uid.to_owned(), drop, ..Mark::default() };
        let role = |uid, drop| WantedRole {
            mark: mark(uid, drop),
            name: uid.to_owned(),
            login: false,
            password: None,
            member_of: Vec::new(),
        };
        let database = |uid, drop| WantedDatabase {
            mark: mark(uid, drop),
            name: uid.to_owned(),
            owner: "r1".to_owned(),
            owner_uid: None,
            extensions: Vec::new(),
            grants: Vec::new(),
        };
        let wanted = WantedObjects {
            format: FORMAT,
            roles: vec![role("r1", false), role("r2", true)],
            databases: vec![database("d1", false), database("d2", true)],
        };
        let databases = ManagedDatabases::default();
        let order =
            || databases.in_order(&wanted).iter().map(|wish| wish.mark().uid.as_str()).collect::<Vec<_>>();
        assert_eq!(order(), ["d2", "r2", "r1", "d1"]);
        let tried = |uid: &str, error: Option<&str>| Applied {
            uid: uid.to_owned(),
            error: error.map(str::to_owned),
            ..Applied::default()
        };
        let of = || (1, "a".to_owned());
        databases.set_outcome(
            of(),
            vec![tried("d2", Some("in use")), tried("r2", Some("owns")), tried("r1", None)],
            &[],
        );
        assert_eq!(order(), ["r1", "d1", "d2", "r2"]);
        databases.set_outcome(
            of(),
            vec![tried("r1", None), tried("d1", None), tried("d2", Some("in use"))],
            &[&mark("r2", true)],
        );
        assert_eq!(order(), ["r1", "d1", "r2", "d2"], "each has its turn");
        let report = databases.report();
        let told: Vec<_> = report.iter().map(|one| (one.uid.as_str(), one.error.as_deref())).collect();
        assert_eq!(told, [("d1", None), ("d2", Some("in use")), ("r1", None), ("r2", Some("owns"))]);
        let at = |seconds: u64| Instant::default().after(Duration::from_secs(seconds));
        assert!(databases.is_due(1, "a", Some(at(0)), at(5)), "the rest is tried soon");
    }
}
