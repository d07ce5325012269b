//! Tests which objects an attempt applies, and when it is due.

use api::databases::{Access, Grant};

use super::*;
use crate::fixtures::seconds;

fn role(name: &str) -> WantedRole {
    let mark = Mark { uid: name.to_owned(), ..Mark::default() };
    WantedRole { mark, name: name.to_owned(), ..WantedRole::default() }
}

fn database(name: &str, owner: &str) -> WantedDatabase {
    let WantedRole { mark, name, .. } = role(name);
    WantedDatabase { mark, name, owner: owner.to_owned(), ..WantedDatabase::default() }
}

fn list(roles: &[&str]) -> WantedObjects {
    WantedObjects { roles: roles.iter().map(|name| role(name)).collect(), ..WantedObjects::default() }
}

/// Makes an attempt in the first run for the version `a`, and returns the UIDs that it has tried. PostgreSQL
/// refuses the object `bad`.
fn attempt(databases: &ManagedDatabases, wanted: &WantedObjects, second: u64) -> Vec<String> {
    let plan = databases.plan(1, "a", wanted, seconds(second));
    let uids: Vec<String> = plan.objects.iter().map(|object| object.mark().uid.clone()).collect();
    let mut tried = Vec::new();
    for uid in &uids {
        let error = (uid == "bad").then(|| "no".to_owned());
        tried.push(Applied { uid: uid.clone(), error, ..Applied::default() });
    }
    databases.set_outcome(seconds(second), tried, &[]);
    databases.set_succeeded(true);
    uids
}

#[test]
fn the_interval_depends_on_changes_refusals_and_failures() {
    let databases = ManagedDatabases::default();
    let is_due = |run, version, second| databases.is_due(run, version, Some(seconds(0)), seconds(second));
    assert!(databases.is_due(1, "a", None, seconds(0)), "nothing was tried yet");
    attempt(&databases, &list(&["r"]), 0);
    assert!(!is_due(1, "a", 599) && is_due(1, "a", 600));
    assert!(is_due(1, "b", 0), "the version has changed");
    assert!(is_due(2, "a", 0), "a restart may have lost unflushed changes");
    attempt(&databases, &list(&["bad"]), 0);
    assert!(!is_due(1, "a", 29) && is_due(1, "a", 30));
    databases.set_succeeded(false);
    assert!(!is_due(1, "b", 4) && is_due(1, "b", 5));
}

#[test]
fn one_more_role_is_applied_alone_and_its_neighbours_later() {
    let (databases, mut wanted) = (ManagedDatabases::default(), list(&["bad"]));
    wanted.roles.extend((1..250).map(|number| role(&format!("r{number}"))));
    assert_eq!(attempt(&databases, &wanted, 0).len(), 250);
    wanted.roles.push(role("new"));
    assert_eq!(attempt(&databases, &wanted, 10), ["new"]);
    assert_eq!(databases.report().len(), 251);
    assert!(!databases.is_due(1, "a", Some(seconds(10)), seconds(11)));
    assert!(databases.is_due(1, "a", Some(seconds(10)), seconds(12)));
    assert!(!databases.plan(1, "a", &wanted, seconds(12)).is_urgent);
    assert_eq!(attempt(&databases, &wanted, 12).len(), 250);
    assert_eq!(attempt(&databases, &wanted, 42), ["bad"]);
    assert_eq!(attempt(&databases, &wanted, 600), ["bad"]);
    assert_eq!(attempt(&databases, &wanted, 612).len(), 250);
    assert_eq!(databases.plan(2, "a", &wanted, seconds(613)).objects.len(), 251, "after a restart");
}

#[test]
fn the_objects_that_name_a_changed_role_follow_it_in_the_same_attempt() {
    let (databases, mut wanted) = (ManagedDatabases::default(), list(&["member", "other"]));
    wanted.roles[0].member_of.push("new".to_owned());
    let of = [("owned", "new"), ("read", "other"), ("apart", "other"), ("dropped", "new")];
    wanted.databases = of.map(|(name, owner)| database(name, owner)).into();
    let grant = Grant { role: "new".to_owned(), access: Access::Read, schemas: Vec::new(), namespace: None };
    wanted.databases[1].grants.push(grant);
    wanted.databases[3].mark.drop = true;
    assert_eq!(attempt(&databases, &wanted, 0), ["dropped", "member", "other", "owned", "read", "apart"]);
    wanted.roles.push(role("new"));
    assert_eq!(attempt(&databases, &wanted, 1), ["new", "member", "owned", "read"]);
}

#[test]
fn an_edit_that_is_taken_back_is_applied_again() {
    let (databases, first) = (ManagedDatabases::default(), list(&["r", "other"]));
    attempt(&databases, &first, 0);
    let mut edited = first.clone();
    edited.roles[0].createdb = true;
    // This attempt is cancelled, perhaps after its commit.
    databases.plan(1, "a", &edited, seconds(1));
    assert_eq!(attempt(&databases, &first, 1), ["r"]);
    edited.roles[0].createdb = false;
    edited.generations.insert("r".to_owned(), 3);
    assert_eq!(attempt(&databases, &edited, 1), ["r"], "a new generation is an edit too");
}

#[test]
fn constant_edits_do_not_prevent_a_recheck() {
    let (databases, mut wanted) = (ManagedDatabases::default(), list(&["edited", "other"]));
    attempt(&databases, &wanted, 0);
    for second in 1..=33 {
        wanted.roles[0].createdb = second % 2 == 1;
        assert_eq!(attempt(&databases, &wanted, second).len(), if second < 33 { 1 } else { 2 });
    }
}

#[test]
fn skipped_objects_keep_their_report_and_come_next() {
    let (databases, wanted) = (ManagedDatabases::default(), list(&["bad", "late", "postponed"]));
    attempt(&databases, &wanted, 0);
    let report = databases.report();
    databases.plan(1, "a", &wanted, seconds(600));
    databases.set_outcome(seconds(600), vec![report[0].clone()], &[&wanted.roles[2].mark]);
    assert_eq!(databases.report(), report);
    assert!(databases.is_due(1, "a", Some(seconds(600)), seconds(600)));
    assert_eq!(attempt(&databases, &wanted, 604), ["late"]);
    assert_eq!(attempt(&databases, &wanted, 630), ["postponed", "bad"]);
    attempt(&databases, &list(&["late"]), 631);
    assert_eq!(databases.report().len(), 1);
}

#[test]
fn quick_attempts_do_not_shorten_the_time_until_a_role_is_closed() {
    let (databases, gone) = (ManagedDatabases::default(), BTreeSet::from(["gone".to_owned()]));
    attempt(&databases, &list(&[]), 0);
    databases.set_missing_roles(gone.clone(), seconds(0));
    databases.set_missing_roles(gone.clone(), seconds(2));
    let is_due = |begun, second| databases.is_due(1, "a", Some(seconds(begun)), seconds(second));
    assert!(!is_due(2, 4) && databases.due_closings(seconds(4)).is_empty());
    assert!(is_due(2, 5) && databases.due_closings(seconds(5)) == gone);
    assert!(!is_due(5, 6), "an attempt has had its chance");
    databases.set_missing_roles(BTreeSet::new(), seconds(6));
    databases.set_missing_roles(gone, seconds(7));
    assert!(databases.due_closings(seconds(11)).is_empty(), "the resource was back in between");
}
