//! The agent that the supervisor starts in these tests. The variable `SCENE` selects its behavior.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent::server::postmaster::{LoopProgress, Postmaster, PostmasterError, PostmasterState, PrivateServer};
use agent::supervisor::control::PostmasterCommand;
use rustix::process::{Signal, kill_process};

use crate::pod::pids;

/// The entry point of the scripted agent. In an ordinary test run `SCENE` is unset, so this does nothing.
#[test]
fn run() {
    let Ok(scene) = std::env::var("SCENE") else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(play(&scene));
    std::process::exit(0);
}

fn command() -> PostmasterCommand {
    let dir = PathBuf::from(std::env::var("DIR").unwrap());
    let args = std::env::var("ARGS").map_or_default(|args| args.split(' ').map(str::to_owned).collect());
    let program = std::env::var("PROGRAM").map_or_else(|_| dir.join("postgres"), PathBuf::from);
    // Only a real server has a logging collector.
    let log_directory = dir.join("pgdata/PG_VERSION").exists().then(|| dir.join("log"));
    PostmasterCommand { program, args, cwd: dir.join("pgdata"), log_directory, outgoing_gate: None }
}

async fn play(scene: &str) {
    let dir = PathBuf::from(std::env::var("DIR").unwrap());
    let progress = LoopProgress::new(Duration::from_millis(if scene == "stall" { 300 } else { 3000 }));
    let postmaster = Postmaster::connect(progress).await.unwrap();
    let found = postmaster.current_state();
    match scene {
        "crash" if found.pid().is_none() => {
            postmaster.start(command()).await.unwrap();
            wait_for(|| pids(&dir).len() == 3).await;
            postmaster.keep_lease(ha::Instant(7)).unwrap();
            std::process::exit(1);
        }
        "crash" => {
            assert_eq!(postmaster.kept_lease(), Some(ha::Instant(7)));
            write_atomically(&dir.join("adopted"), &found.pid().unwrap().to_string());
        }
        "private" if pids(&dir).is_empty() => {
            tokio::select! {
                _ = PrivateServer::start(&postmaster, command()) => {}
                () = async {
                    wait_for(|| pids(&dir).len() == 3).await;
                    write_atomically(&dir.join("hidden"), &postmaster.current_state().is_gone().to_string());
                    std::process::exit(1);
                } => {}
            }
        }
        "private" => write_atomically(&dir.join("gone"), &found.is_gone().to_string()),
        "kill" => {
            postmaster.start(command()).await.unwrap();
            let again = postmaster.start(command()).await;
            assert!(matches!(again, Err(PostmasterError::Refused { .. })));
            postmaster.kill_all().await.unwrap();
            assert!(matches!(postmaster.current_state(), PostmasterState::Gone { last: Some(_) }));
            postmaster.kill_all().await.unwrap();
            fs::write(dir.join("killed"), "").unwrap();
        }
        "busy" => {
            // While the only thread is blocked, the reports of the start and of the exit both arrive.
            let block = async { std::thread::sleep(Duration::from_millis(300)) };
            let (started, ()) = tokio::join!(postmaster.start(command()), block);
            write_atomically(&dir.join("answer"), &format!("{started:?}"));
        }
        "fence" if !dir.join("fence").exists() => {
            postmaster.start(command()).await.unwrap();
            fs::write(dir.join("started"), "").unwrap();
            wait_for(|| dir.join("fence").exists()).await;
            postmaster.kill_all().await.unwrap();
            fs::write(dir.join("killed"), "").unwrap();
        }
        "patient" => loop {
            match postmaster.start(command()).await {
                Ok(_) => {
                    assert!(postmaster.holds_lock());
                    break;
                }
                Err(error) => write_atomically(&dir.join("refused"), &error.to_string()),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        },
        _ if found.is_gone() => drop(postmaster.start(command()).await.unwrap()),
        _ => {}
    }
    if scene == "freeze" && found == (PostmasterState::Gone { last: None }) && !dir.join("frozen").exists() {
        wait_for(|| pids(&dir).len() >= 3).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        fs::write(dir.join("frozen"), "").unwrap();
        kill_process(rustix::process::getpid(), Signal::STOP).unwrap();
    }
    let mut terminating = postmaster.terminating();
    let gone = postmaster.clone();
    let main_loop = async {
        loop {
            if scene != "stall" {
                postmaster.progress().touch();
            }
            if postmaster.dropped_log_lines() > 0 {
                write_atomically(&dir.join("dropped"), &postmaster.dropped_log_lines().to_string());
            }
            if !postmaster.start_errors().is_empty() {
                write_atomically(&dir.join("start-errors"), &postmaster.start_errors());
            }
            if *terminating.borrow_and_update() && scene != "deaf" {
                postmaster.stop_fast(tokio::time::sleep(Duration::from_secs(2))).await.unwrap();
                postmaster.report_finished().unwrap();
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = main_loop => {}
        () = gone.supervisor_gone() => {}
    }
}

/// Tests poll the file at `path`, so they must never see it half written.
fn write_atomically(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}

async fn wait_for(done: impl Fn() -> bool) {
    while !done() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
