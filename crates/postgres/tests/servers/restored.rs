//! Tests what a restore finds out about the databases in its data.

use ha::Timeline;
use postgres::catalog::roles::Application;
use postgres::failover::promote::{flush_position, switch_segment};
use postgres::verification::dropped_database::{WalSearch, list_invalid};
use postgres::verification::restored::{has_application, list_applications};

use crate::common::{PgMember, TestQueries, each_major};

fn application(owner: &str, database: &str) -> Application {
    Application { owner: owner.to_owned(), database: database.to_owned() }
}

each_major!(the_beginning_of_an_unfinished_drop_database_is_found, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    one.create_application("shop", "x").await;
    one.sql("CREATE ROLE wiki").await;
    one.sql("CREATE DATABASE wiki OWNER wiki").await;
    let session = one.session().await;
    let [shop, wiki] = ["shop", "wiki"].map(|name| application(name, name));
    assert_eq!(list_applications(&session).await.unwrap(), [shop.clone(), wiki.clone()]);
    assert!(has_application(&session, &shop).await.unwrap());
    assert!(!has_application(&session, &application("app", "shop")).await.unwrap());
    assert!(!has_application(&session, &application("shop", "app")).await.unwrap());
    assert_eq!(list_invalid(&session).await.unwrap(), []);

    // The drop waits for a checkpoint after it has marked the database. Cancel it there.
    let checkpointer = rustix::process::Pid::from_raw(one.process("checkpointer").await).unwrap();
    let before = flush_position(&session).await.unwrap();
    rustix::process::kill_process(checkpointer, rustix::process::Signal::STOP).unwrap();
    let dropper = one.session().await;
    dropper.sql("SET statement_timeout = '2s'").await;
    let outcome = dropper.batch("drop", "DROP DATABASE shop").await;
    let marked = flush_position(&session).await.unwrap();
    session.sql("CREATE ROLE later").await;
    let end = switch_segment(&session).await.unwrap();
    let invalid = list_invalid(&session).await.unwrap();
    let search = WalSearch {
        binaries: &lab.binaries,
        directory: one.layout.wal(),
        timeline: Timeline(1),
        segment: one.control().await.segment,
    };
    let mark = search.find_mark(&invalid[0], search.segment.start(before), end).await;
    let earlier = search.find_mark(&invalid[0], search.segment.start(before), before).await;
    let from = mark.as_ref().ok().copied().flatten().unwrap_or(before);
    let commits = [search.has_commit(from, marked).await, search.has_commit(from, end).await];
    rustix::process::kill_process(checkpointer, rustix::process::Signal::CONT).unwrap();

    assert!(outcome.is_err());
    assert_eq!(invalid.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["shop"]);
    assert!((before..marked).contains(&mark.unwrap().unwrap()));
    assert_eq!(earlier.unwrap(), None);
    assert_eq!(commits.map(Result::unwrap), [false, true]);
    assert!(!has_application(&session, &shop).await.unwrap());
    assert_eq!(list_applications(&session).await.unwrap(), [wiki]);
});
