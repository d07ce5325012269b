//! Decides which directory `bootstrap.restore.optional` restores.
//!
//! A cluster that is lost and restored gets a new directory, whose name says which one it was restored from.
//! These links form the cluster's chain. They decide what is newest, and clocks do not. A wrong choice would go
//! unnoticed while clients write to stale data, so every doubt is left to the user.

use backup::RestoredFrom;
use serde_json::Value;

use super::directories::{Directory, Owner};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Choice<'a> {
    Restore(&'a Directory),
    /// The cluster has no backup in this repository.
    Empty,
    /// The user must choose, because of these directories.
    Ask(Doubt, Vec<&'a Directory>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("a directory without a name may hold this cluster's newest backups")]
    Unnamed,
    #[error("a directory of this cluster was continued by a cluster of another name or namespace")]
    Renamed,
    #[error("another site has taken over since the last directory of this cluster with a backup")]
    TakenOver,
    #[error("several directories of this cluster have backups, and none has all writes of the others")]
    SeveralChains,
    #[error(
        "this cluster was restored before and made no backup afterwards, and that restore cannot be repeated unasked"
    )]
    RestoreWithoutBackup,
    #[error(
        "this cluster made no backup after its major upgrade, so only the data before the upgrade can be restored, with the old spec.version"
    )]
    UpgradeWithoutBackup,
}

pub(crate) fn choose<'a>(all: &'a [Directory], owner: Owner<'_>) -> Choice<'a> {
    let (backed_up, without_backup): (Vec<&Directory>, Vec<&Directory>) =
        all.iter().filter(|it| it.belongs_to(owner)).partition(|it| it.last_backup.is_some());
    let is_continued = |earlier: &Directory| {
        let mut links = backed_up.iter().filter_map(|later| link_to(all, later, &earlier.uid));
        // An original that has archived more since the restore is a branch of its own.
        links.any(|link| link.took_over || earlier.last_segment <= link.last_segment)
    };
    let ends: Vec<&Directory> = backed_up.iter().copied().filter(|it| !is_continued(it)).collect();
    let last = match ends[..] {
        [last] => Some(last),
        [] if backed_up.is_empty() => None,
        // The links form a circle.
        [] => return Choice::Ask(Doubt::SeveralChains, backed_up),
        _ => return Choice::Ask(Doubt::SeveralChains, ends),
    };

    // Directories of earlier releases stay unnamed for good. Beside a chain, only a newer backup is a doubt.
    let may_be_newer = |it: &&Directory| last.is_none_or(|last| it.backup_time() >= last.backup_time());
    let unnamed: Vec<&Directory> = all.iter().filter(|it| it.name.is_none()).filter(may_be_newer).collect();
    if !unnamed.is_empty() {
        return Choice::Ask(Doubt::Unnamed, last.into_iter().chain(unnamed).collect());
    }

    let renamed: Vec<&Directory> =
        all.iter().filter(|it| it.was_taken_from(owner)).filter(may_be_newer).collect();
    if !renamed.is_empty() {
        return Choice::Ask(Doubt::Renamed, last.into_iter().chain(renamed).collect());
    }

    let took_over = |it: &&Directory| {
        last.and_then(|last| link_to(all, it, &last.uid)).is_some_and(|link| link.took_over)
    };
    let successors: Vec<&Directory> = all.iter().filter(took_over).collect();
    if !successors.is_empty() {
        return Choice::Ask(Doubt::TakenOver, last.into_iter().chain(successors).collect());
    }
    // A restored cluster that was lost before its first backup gets the same data again from `last`, unless its
    // restore had a target or another source.
    let is_unrepeatable = |restored: &&Directory| {
        let Some(from) = source_of(restored) else { return false };
        let Some(last) = last else { return true };
        if from.cluster_uid == last.uid {
            from.to_target
        } else {
            link_to(all, last, &from.cluster_uid).is_none()
        }
    };
    let blocking: Vec<&Directory> = without_backup.into_iter().filter(is_unrepeatable).collect();
    if !blocking.is_empty() {
        let is_source = |it: &&Directory| blocking.iter().any(|later| link_to(all, later, &it.uid).is_some());
        let shown = all.iter().filter(|it| blocking.contains(it) || is_source(it));
        let is_upgrade =
            blocking.iter().any(|it| source_of(it).is_some_and(|from| from.former_major.is_some()));
        let doubt = if is_upgrade { Doubt::UpgradeWithoutBackup } else { Doubt::RestoreWithoutBackup };
        return Choice::Ask(doubt, shown.collect());
    }
    last.map_or(Choice::Empty, Choice::Restore)
}

/// A directory in which `owner` went on after it was restored from `uid`, or in which that database went on
/// after upgrades and takeovers. Prefers the one with the last backup.
pub(crate) fn find_later<'a>(all: &'a [Directory], owner: Owner<'_>, uid: &str) -> Option<&'a Directory> {
    let is_move = |link: &RestoredFrom| link.took_over || link.former_major.is_some();
    let later = all.iter().filter(|it| {
        let mut links = links_of(all, it).take_while(|link| it.belongs_to(owner) || is_move(link));
        links.any(|link| link.cluster_uid == uid)
    });
    later.max_by(|one, other| one.backup_time().cmp(&other.backup_time()))
}

/// Whether the data of `later` goes back to a restore of the directory `uid` with this target.
pub(crate) fn came_from_restore(
    all: &[Directory],
    later: &Directory,
    uid: &str,
    target: Option<&Value>,
) -> bool {
    link_to(all, later, uid).is_some_and(|link| {
        let is_restore = !link.took_over && link.former_major.is_none();
        // A target that was not noted may have been any.
        let is_same_target = link.target.as_ref().is_none_or(|noted| Some(noted) == target);
        is_restore && link.to_target == target.is_some() && is_same_target
    })
}

/// The missing directory at which the links from `later` end, if it may have come from a restore of `uid`.
pub(crate) fn find_lost_link<'a>(all: &'a [Directory], later: &'a Directory, uid: &str) -> Option<&'a str> {
    let oldest = links_of(all, later).last()?.cluster_uid.as_str();
    let is_missing = all.iter().all(|it| it.uid != oldest);
    let is_before = all.iter().any(|it| it.uid == uid && descends_from(all, it, oldest));
    (is_missing && !is_before && !descends_from(all, later, uid)).then_some(oldest)
}

pub(crate) fn descends_from(all: &[Directory], later: &Directory, uid: &str) -> bool {
    link_to(all, later, uid).is_some()
}

fn source_of(directory: &Directory) -> Option<&RestoredFrom> {
    directory.name.as_ref()?.restored_from.as_ref()
}

/// Follows the links from `later` back, and returns the one that leads to the directory `uid`.
fn link_to<'a>(all: &'a [Directory], later: &'a Directory, uid: &str) -> Option<&'a RestoredFrom> {
    links_of(all, later).find(|link| link.cluster_uid == uid)
}

/// The links from `later` back, newest first. They end even if they form a circle.
fn links_of<'a>(all: &'a [Directory], later: &'a Directory) -> impl Iterator<Item = &'a RestoredFrom> {
    let next = move |link: &&'a RestoredFrom| source_of(all.iter().find(|it| it.uid == link.cluster_uid)?);
    std::iter::successors(source_of(later), next).take(all.len())
}

#[cfg(test)]
mod tests {
    use backup::DirectoryName;

    use super::super::directories::describe;
    use super::*;

    const OWNER: Owner<'static> = Owner { namespace: "shop", cluster: "pg" };

    /// Each directory is its UID and some words. `day=3` is the day of its last backup, and `from=a` its source.
    /// It belongs to [`OWNER`] unless it is `unnamed` or `of=` another. It `ran-on` after it was restored from.
    fn directories(text: &str) -> Vec<Directory> {
        let parse = |line: &str| {
            let value = |key: &str| line.split(' ').find_map(|word| word.strip_prefix(key));
            let (namespace, cluster) = value("of=").unwrap_or("shop/pg").split_once('/').unwrap();
            let restored_from = value("from=").map(|uid| RestoredFrom {
                cluster_uid: uid.to_owned(),
                last_segment: Some("5".to_owned()),
                to_target: line.contains("target"),
                target: value("target=").map(Into::into),
                former_major: line.contains("upgraded").then_some(17),
                took_over: false,
            });
            let former_owners = line.contains("was-ours").then(|| "shop/pg".to_owned()).into_iter().collect();
            let name = DirectoryName {
                namespace: namespace.into(),
                cluster: cluster.into(),
                restored_from,
                former_owners,
            };
            Directory {
                uid: line.split(' ').next().unwrap().to_owned(),
                name: (!line.contains("unnamed")).then_some(name),
                last_backup: value("day=").map(|day| format!("2026120{day}-010000F")),
                last_segment: Some(if line.contains("ran-on") { "6" } else { "5" }.to_owned()),
            }
        };
        text.split("; ").filter(|line| !line.is_empty()).map(parse).collect()
    }

    #[test]
    fn the_end_of_the_only_chain_is_restored_and_every_doubt_is_left_to_the_user() {
        for (store, expected, what) in [
            ("", "empty", "the first day"),
            ("a", "empty", "lost before the first backup, or just after the name was written"),
            ("a day=1 of=shop/other; b day=1 of=test/pg", "empty", "only other clusters"),
            ("a day=1", "a", "the first loss"),
            ("a day=1; b day=2 from=a", "b", "the second loss"),
            ("a day=3; b day=2 from=a; c day=1 from=b", "c", "clocks do not count"),
            ("c day=3 from=b", "c", "older directories were removed"),
            ("a; b day=2", "b", "the first cluster never had a backup"),
            ("a day=1; b from=a", "a", "restored, and lost before its first backup"),
            ("a day=1; b from=a; c day=2 from=a", "c", "and the loss after that"),
            ("a day=1; b from=a; c day=3 from=b", "c", "the backups in the middle have expired"),
            ("a day=1; b day=2 from=a target", "b", "gone back in time"),
            ("a day=1; b from=a target", "RestoreWithoutBackup a b", "the bad DELETE must not return"),
            ("a day=1; b from=a target; c day=2 from=a target", "c", "and the user has chosen"),
            ("a day=1; a-18 from=a target upgraded", "UpgradeWithoutBackup a a-18", "lost after an upgrade"),
            ("a day=1; a-18 day=2 from=a target upgraded", "a-18", "and after the next backup"),
            ("a day=1; b from=x", "RestoreWithoutBackup b", "its data was replaced by another cluster's"),
            ("a day=1 of=test/pg was-ours", "Renamed a", "a copy of the volumes has made a backup"),
            ("b from=a", "RestoreWithoutBackup b", "it had data, from another repository"),
            ("a day=1 of=shop/old; b from=a", "RestoreWithoutBackup a b", "it had another cluster's data"),
            ("a day=1 ran-on; b day=2 from=a of=shop/copy", "a", "a copy under another name"),
            ("a day=1 ran-on; b day=2 from=a of=test/pg", "a", "a copy in another namespace"),
            ("a day=1; b day=2 from=a of=shop/copy; c day=3 from=b", "c", "back from a copy"),
            ("a day=1; b day=2", "SeveralChains a b", "created empty twice"),
            ("a day=1; b day=2 from=a; c day=3 from=a", "SeveralChains b c", "two branches"),
            ("a day=1 ran-on; b day=2 from=a", "SeveralChains a b", "the original still runs"),
            ("a day=1; c day=3 from=b", "SeveralChains a c", "a link was removed"),
            ("a day=1 from=b; b day=2 from=a", "SeveralChains a b", "a circle"),
            ("a day=1 unnamed", "Unnamed a", "an earlier release"),
            ("a unnamed", "Unnamed a", "an earlier release, without a backup"),
            ("a day=1 unnamed; b day=2 from=a", "b", "restored from an earlier release"),
            ("a day=1 unnamed; b day=2; c unnamed", "b", "named after an upgrade"),
            ("a day=1; b day=2 unnamed", "Unnamed a b", "the newest has lost its name"),
        ] {
            let all = directories(store);
            let found = match choose(&all, OWNER) {
                Choice::Restore(directory) => directory.uid.clone(),
                Choice::Empty => "empty".to_owned(),
                Choice::Ask(doubt, shown) => {
                    shown.iter().fold(format!("{doubt:?}"), |text, it| format!("{text} {}", it.uid))
                }
            };
            assert_eq!(found, expected, "{what}");
        }
    }

    #[test]
    fn only_the_clusters_own_later_directories_make_a_restore_stale() {
        let all = directories("a day=1; b day=2 from=a; c day=3 from=b; d day=4 from=c of=shop/copy");
        let later = |uid| find_later(&all, OWNER, uid).map(|it| it.uid.as_str());
        assert_eq!([later("a"), later("b"), later("c")], [Some("c"), Some("c"), None]);
    }

    #[test]
    fn a_restore_is_recognised_by_its_directory_and_its_target() {
        for (store, target, expected, what) in [
            ("a; b from=a", None, true, "the manifest of a recovery"),
            ("a; b from=a target=1", Some("1"), true, "the manifest of a way back"),
            ("a; b from=a target=1; c from=b", Some("1"), true, "with a recovery since"),
            ("a; b from=a target", Some("1"), true, "of an earlier release"),
            ("a; b from=a target=1", Some("2"), false, "another target"),
            ("a; b from=a target=1", None, false, "the return to the present"),
            ("a; b from=a", Some("1"), false, "a moment before the recovery"),
            ("a; b from=a target upgraded", Some("1"), false, "a moment before an upgrade"),
            ("a; b from=x", None, false, "another directory"),
        ] {
            let (all, target) = (directories(store), target.map(Value::from));
            assert_eq!(
                came_from_restore(&all, all.last().unwrap(), "a", target.as_ref()),
                expected,
                "{what}"
            );
        }
    }

    #[test]
    fn a_deleted_directory_may_hide_a_restore_unless_it_is_older() {
        for (store, expected, what) in [
            ("a; c from=b", Some("b"), "the directory of the restore was deleted"),
            ("c from=b; d from=c", Some("b"), "and the source is in another repository"),
            ("c from=a", None, "the link tells"),
            ("a from=b; c from=a", None, "the link tells, although an older one is lost"),
            ("a from=b", None, "the restored directory itself"),
            ("c from=b; a from=c; d from=c", None, "the lost one is before the restored one"),
            ("a; b; c from=b", None, "a whole chain of its own"),
            ("a; c", None, "created empty"),
        ] {
            let all = directories(store);
            assert_eq!(find_lost_link(&all, all.last().unwrap(), "a"), expected, "{what}");
        }
    }

    #[test]
    fn a_list_of_choices_tells_directories_apart() {
        let all = directories("a day=1; b day=2 from=a; c day=4 unnamed; d of=x/y; e day=3 of=test/pg");
        assert_eq!(
            describe(&all, OWNER),
            "b (shop/pg, restored from a, last backup 2026-12-02T01:00:00Z), \
             a (shop/pg, last backup 2026-12-01T01:00:00Z), c (no name, last backup 2026-12-04T01:00:00Z), \
             e (test/pg, last backup 2026-12-03T01:00:00Z), and 1 more, which the member's log lists"
        );
    }

    #[test]
    fn an_upgrade_makes_a_restore_stale_under_any_name() {
        let all = directories("a day=1; b day=2 from=a upgraded; c day=3 from=b of=shop/copy");
        let later = |uid| find_later(&all, Owner { cluster: "pg2", ..OWNER }, uid).map(|it| it.uid.as_str());
        assert_eq!([later("a"), later("b")], [Some("b"), None]);
    }
}
