//! Tests the real supervisor binary with a scripted agent. The supervisor runs as a subreaper, not as PID 1.
//! The fake PostgreSQL processes misbehave: they call `setsid`, leave orphans and ignore signals.
//!
//! The scripted agent is this test binary. The supervisor starts it with the argument `run`, which the test
//! harness treats as a name filter. So no other test may have `run` in its name.
#![allow(clippy::disallowed_methods, reason = "tests have no heartbeat")]
#![expect(clippy::unwrap_used, reason = "test helpers may panic, too")]

mod pod;
mod scripted_agent;

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process};

use pod::{PodOptions, SECOND, SupervisedPod, alive, all_dead, all_pids, pid, stat_field};

const AGENT_IS_SILENT: &str = "the agent is silent: every process of Postgres is killed";

fn zombies_of(parent: u32) -> usize {
    let is_zombie = |number: &u32| stat_field(*number, 0).is_some_and(|state| state == "Z");
    all_pids().filter(is_zombie).filter(|number| stat_field(*number, 1) == Some(parent.to_string())).count()
}

/// The supervisor also kills orphans and backends that called `setsid`, and stays alive (§5, P7, K8).
#[test]
fn timed_a_frozen_agent_gets_every_postgres_process_killed() {
    let pod = SupervisedPod::with_scene("freeze");
    pod.eventually("the agent freezes", 10 * SECOND, |pod| pod.dir.join("frozen").exists());
    let frozen = Instant::now();
    let before = pod.pids();
    assert!(before.iter().all(|pid| alive(*pid)));
    pod.eventually("all die", 4 * SECOND, |_| all_dead(&before));
    let took = frozen.elapsed();
    assert!(took > Duration::from_millis(1500) && took < Duration::from_millis(3500), "{took:?}");
    pod.eventually("a new agent starts Postgres again", 10 * SECOND, |pod| pod.pids().len() == 6);
    assert_eq!(pod.logged(AGENT_IS_SILENT), 1);
    assert!(pod.livez("/livez").unwrap().starts_with("HTTP/1.1 200"));
}

#[test]
fn a_stalled_main_loop_gets_postgres_killed() {
    let pod = SupervisedPod::with_scene("stall");
    pod.eventually("silence", 10 * SECOND, |pod| pod.logged(AGENT_IS_SILENT) == 1);
    pod.eventually("all gone", SECOND, |pod| pod.logged("no process of Postgres is left") == 1);
}

#[test]
fn an_agent_that_comes_back_at_once_finds_its_postgres() {
    let pod = SupervisedPod::with_scene("crash");
    pod.eventually("adopted", 10 * SECOND, |pod| pod.dir.join("adopted").exists());
    let adopted: u32 = fs::read_to_string(pod.dir.join("adopted")).unwrap().parse().unwrap();
    assert_eq!(pod.pids().last(), Some(&adopted));
    std::thread::sleep(3 * SECOND);
    assert!(alive(adopted));
    assert_eq!((pod.logged("the agent starts"), pod.logged("the postmaster starts")), (2, 1));
}

#[test]
fn a_private_server_is_hidden_and_dies_with_its_agent() {
    let pod = SupervisedPod::with_scene("private");
    pod.eventually("the next agent starts", 20 * SECOND, |pod| pod.dir.join("gone").exists());
    assert!(all_dead(&pod.pids()));
    for fact in ["hidden", "gone"] {
        assert_eq!(fs::read_to_string(pod.dir.join(fact)).unwrap(), "true", "{fact}");
    }
}

#[test]
fn killing_resolves_when_nothing_is_left_and_spares_strangers() {
    let pod = SupervisedPod::start(PodOptions {
        scene: "patient",
        program: Some("/bin/sleep"),
        env: vec![("ARGS", "30".into())],
        ..PodOptions::default()
    });
    pod.eventually("Postgres starts", 10 * SECOND, |pod| pod.logged("the postmaster starts") == 1);
    let outside =
        |cwd: &Path| Command::new(pod.dir.join("postgres")).arg("30").current_dir(cwd).spawn().unwrap();
    let (mut ours, mut stranger) = (outside(&pod.dir.join("pgdata")), outside(&pod.dir));
    pod.signal(Signal::TERM);
    pod.eventually("all gone", 5 * SECOND, |pod| pod.logged("no process of Postgres is left") >= 1);
    assert!(ours.try_wait().unwrap().is_some(), "same binary, same directory: Postgres, whoever started it");
    assert!(stranger.try_wait().unwrap().is_none(), "a process in another directory is spared");
    stranger.kill().unwrap();
    stranger.wait().unwrap();
}

#[test]
fn postgres_has_the_containers_variables_and_none_of_the_agents() {
    let env = vec![("HTTPS_PROXY", "http://proxy:3128".into()), ("PGOPTIONS", "-c fsync=off".into())];
    let pod = SupervisedPod::start(PodOptions { scene: "steady", env, ..PodOptions::default() });
    pod.wait_for_postgres();
    let environment = fs::read_to_string(pod.dir.join("environment")).unwrap();
    assert!(environment.contains("HTTPS_PROXY=http://proxy:3128\n"), "{environment}");
    assert!(!environment.contains("PGOPTIONS") && !environment.contains("MATRIARCH_"), "{environment}");
}

#[test]
fn a_start_is_answered_even_if_the_server_exits_at_once() {
    let pod = SupervisedPod::start(PodOptions {
        scene: "busy",
        program: Some("/bin/false"),
        ..PodOptions::default()
    });
    pod.eventually("the answer", 30 * SECOND, |pod| pod.dir.join("answer").exists());
    let answer = fs::read_to_string(pod.dir.join("answer")).unwrap();
    assert!(answer.starts_with("Ok("), "{answer}");
}

#[test]
fn a_kill_is_answered_even_without_processes() {
    let pod = SupervisedPod::with_scene("kill");
    pod.eventually("killed", 10 * SECOND, |pod| pod.dir.join("killed").exists());
    assert!(all_dead(&pod.pids()));
}

#[test]
fn the_agent_fences_although_the_supervisor_hangs() {
    let pod = SupervisedPod::with_scene("fence");
    pod.wait_for_postgres();
    pod.eventually("the agent knows of it", 10 * SECOND, |pod| pod.dir.join("started").exists());
    let pids = pod.pids();
    pod.signal(Signal::STOP);
    fs::write(pod.dir.join("fence"), "").unwrap();
    pod.eventually("the postmaster and its child die", 10 * SECOND, |_| all_dead(&[pids[0], pids[2]]));
    assert!(!pod.dir.join("killed").exists(), "only the supervisor can tell that nothing is left");
    pod.signal(Signal::CONT);
    pod.eventually("all die", 10 * SECOND, |_| all_dead(&pids));
}

#[test]
fn orphans_are_reaped() {
    let pod = SupervisedPod::with_scene("steady");
    pod.wait_for_postgres();
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(zombies_of(pod.child.id()), 0);
    assert!(pod.pids().iter().all(|pid| alive(*pid)));
    let orphan = pod.pids()[1];
    kill_process(pid(orphan), Signal::KILL).unwrap();
    pod.eventually("it is gone altogether", SECOND, |_| !Path::new(&format!("/proc/{orphan}")).exists());
}

/// Backends can outlive their postmaster (P7).
#[test]
fn the_children_of_a_dead_postmaster_are_killed() {
    let pod = SupervisedPod::with_scene("steady");
    pod.wait_for_postgres();
    let pids = pod.pids();
    kill_process(pid(pids[2]), Signal::KILL).unwrap();
    pod.eventually("all die", SECOND, |_| all_dead(&pids));
    pod.eventually("the exit is logged", SECOND, |pod| pod.logged("the postmaster ended") == 1);
    assert_eq!(pod.logged("the agent starts"), 1);
}

/// The liveness probe succeeds while the agent is in a crash loop (K7, K8).
#[test]
fn livez_answers_while_a_failing_agent_is_restarted_with_backoff() {
    let pod = SupervisedPod::with_failing_agent();
    for _ in 0..20 {
        assert!(pod.livez("/livez").unwrap().starts_with("HTTP/1.1 200"));
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(pod.livez("/other").unwrap().starts_with("HTTP/1.1 404"));
    let starts = pod.logged("the agent starts");
    assert!((3..8).contains(&starts), "{starts} starts in two seconds");
}

/// Any pod can open idle connections. They must not delay the kubelet, which waits only one second (K7).
#[test]
fn timed_the_kubelet_is_answered_at_once_however_many_idle_connections_came_before() {
    let pod = SupervisedPod::with_failing_agent();
    let mut idle: Vec<_> = (0..100).map(|_| TcpStream::connect(pod.live).unwrap()).collect();
    let asked = Instant::now();
    let answer = pod.livez("/livez").expect("an answer within a second");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(asked.elapsed() < Duration::from_millis(500), "{:?}", asked.elapsed());
    let closed = |stream: &mut TcpStream| {
        stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        stream.read(&mut [0]).is_ok_and(|length| length == 0)
    };
    assert!(closed(&mut idle[0]), "the oldest connection is closed");
    assert!(!closed(&mut idle[99]), "the newest connection stays open");
}

#[test]
fn a_pod_that_ends_lets_the_agent_switch_over() {
    let mut pod = SupervisedPod::with_scene("steady");
    pod.wait_for_postgres();
    pod.signal(Signal::TERM);
    assert_eq!(pod.wait_for_exit(4 * SECOND), Some(0));
    pod.eventually("the log is read", 10 * SECOND, |pod| pod.logged("the agent has finished") > 0);
    let clean_exit = |line: &serde_json::Value| {
        line["message"] == "the postmaster ended" && line["exit"] == "exit status 0"
    };
    assert!(pod.log.lock().unwrap().iter().any(clean_exit));
    assert_eq!(pod.logged("the agent has finished"), 1);
    assert!(all_dead(&pod.pids()));
}

#[test]
fn timed_the_pod_ends_within_the_grace_period_if_agent_and_postgres_ignore_the_request() {
    let mut pod = SupervisedPod::start(PodOptions {
        scene: "deaf",
        env: vec![("DEAF", "1".into())],
        grace: Some(2),
        ..PodOptions::default()
    });
    pod.wait_for_postgres();
    let asked = Instant::now();
    pod.signal(Signal::TERM);
    assert_eq!(pod.wait_for_exit(4 * SECOND), Some(0));
    assert!(asked.elapsed() < 2 * SECOND, "{:?}", asked.elapsed());
    let immediate_stop = "no clean stop within the time limit: immediate stop";
    pod.eventually("the log is read", 10 * SECOND, |pod| pod.logged(immediate_stop) > 0);
    assert_eq!(pod.logged("no switchover within the time limit: fast stop"), 1);
    assert_eq!(pod.logged(immediate_stop), 1);
    assert!(all_dead(&pod.pids()));
}

#[test]
fn a_dead_agent_without_postgres_does_not_hold_up_the_end() {
    let mut pod = SupervisedPod::with_failing_agent();
    pod.signal(Signal::TERM);
    assert_eq!(pod.wait_for_exit(SECOND), Some(0));
}

#[test]
fn only_the_holder_of_the_volume_starts_postgres() {
    let volume = tempfile::tempdir().unwrap();
    let options =
        || PodOptions { scene: "patient", volume: Some(volume.path().to_owned()), ..PodOptions::default() };
    let first = SupervisedPod::start(options());
    first.wait_for_postgres();
    let second = SupervisedPod::start(options());
    second.eventually("refused", 10 * SECOND, |pod| pod.dir.join("refused").exists());
    let why = fs::read_to_string(second.dir.join("refused")).unwrap();
    assert!(why.contains("lock"), "{why}");
    assert!(second.pids().is_empty());
    drop(first);
    second.eventually("Postgres starts", 5 * SECOND, |pod| pod.pids().len() == 3);
}

#[test]
fn the_log_of_postgres_becomes_json_with_whole_messages() {
    let pod = SupervisedPod::with_scene("steady");
    pod.eventually("both messages are logged", 10 * SECOND, |pod| {
        pod.logged("no\nway") == 1 && pod.logged("ready | steady") == 1
    });
    let log = pod.log.lock().unwrap();
    let line = log.iter().find(|line| line["message"] == "no\nway").unwrap();
    assert_eq!(line["level"], "ERROR");
    assert_eq!(line["logger"], "postgres");
    assert_eq!(line["sqlstate"], "42601");
    assert_eq!(line["timestamp"], "2023-11-14T22:13:20.123000Z");
}

/// When the container runtime's shim process dies, the supervisor's stdout pipe closes. The supervisor must
/// then exit, because the replacement container needs the volume's lock (S6).
#[test]
fn an_orphaned_container_ends_and_leaves_the_lock() {
    let mut pod = SupervisedPod::start(PodOptions { scene: "steady", unread: true, ..PodOptions::default() });
    pod.eventually("Postgres runs", 10 * SECOND, |pod| pod.pids().len() >= 3);
    let before = pod.pids();
    drop(pod.child.stdout.take());
    pod.wait_for_exit(3 * SECOND);
    assert!(all_dead(&before));
    let volume = Some(pod.dir.join("volume"));
    let next = SupervisedPod::start(PodOptions { scene: "patient", volume, ..PodOptions::default() });
    next.eventually("the next one starts", 10 * SECOND, |pod| pod.logged("the postmaster starts") == 1);
}

#[test]
fn an_unread_log_blocks_no_process() {
    let pod = SupervisedPod::start(PodOptions {
        scene: "steady",
        env: vec![("CHATTY", "1".into())],
        unread: true,
        ..PodOptions::default()
    });
    pod.eventually("Postgres wrote all", 20 * SECOND, |pod| pod.dir.join("wrote").exists());
    pod.eventually("the agent knows of the dropped lines", 20 * SECOND, |pod| {
        fs::read_to_string(pod.dir.join("dropped")).is_ok_and(|it| it.parse::<u32>().unwrap() > 70_000)
    });
    assert!(pod.livez("/livez").unwrap().starts_with("HTTP/1.1 200"));
}

/// The processes that run `program` in `pgdata`, each with its Unix session ID.
fn servers(program: &Path, pgdata: &Path) -> Vec<(u32, String)> {
    let ours = all_pids().filter(|number| {
        let link = |name: &str| fs::read_link(format!("/proc/{number}/{name}")).unwrap_or_default();
        link("exe") == program && link("cwd") == pgdata
    });
    ours.map(|number| (number, stat_field(number, 3).unwrap_or_default())).collect()
}

/// Each real backend calls `setsid`, so killing the postmaster's process group would miss the backends.
#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn timed_a_frozen_agent_gets_every_process_of_a_real_postgres_killed() {
    let (bin, keep) = initdb();
    let (dir, pgdata) = (keep.path().to_owned(), keep.path().join("pgdata"));
    let pgdata = pgdata.canonicalize().unwrap();

    let program = bin.join("postgres").canonicalize().unwrap();
    let args = format!("-D {} -k {} -clisten_addresses= -F", pgdata.display(), dir.display());
    let env = vec![("ARGS", args), ("PROGRAM", program.display().to_string())];
    let options = PodOptions { scene: "freeze", env, dir: Some(keep), ..PodOptions::default() };
    let mut pod = SupervisedPod::start(options);
    let psql = |statement: &str| {
        let mut psql = Command::new(bin.join("psql"));
        psql.args(["-qXU", "postgres", "-c", statement, "-h"]).arg(&dir);
        psql.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    pod.eventually("it answers", 20 * SECOND, |_| psql("select 1").wait().unwrap().success());
    let mut sessions: Vec<Child> = (0..8).map(|_| psql("select pg_sleep(60)")).collect();
    pod.eventually("sessions are at work, each process in a session of its own", 10 * SECOND, |_| {
        let mut distinct: Vec<_> = servers(&program, &pgdata).into_iter().map(|(_, own)| own).collect();
        distinct.sort();
        distinct.dedup();
        distinct.len() >= 15
    });

    // The scripted agent freezes once the file `pids` lists three PIDs. Only the fake postmaster writes that
    // file, so write three dummy PIDs here.
    fs::write(dir.join("pids"), "0\n0\n0\n").unwrap();
    pod.eventually("it is silent", 10 * SECOND, |pod| pod.logged(AGENT_IS_SILENT) == 1);
    let began = Instant::now();
    pod.eventually("no process is left", 2 * SECOND, |pod| pod.logged("no process of Postgres is left") == 1);
    let took = began.elapsed();
    assert!(took < Duration::from_millis(500), "{took:?}");
    for session in &mut sessions {
        assert!(!session.wait().unwrap().success());
    }
    pod.eventually("a new agent starts it again", 10 * SECOND, |pod| {
        pod.logged("the postmaster starts") == 2
    });
    pod.signal(Signal::TERM);
    assert_eq!(pod.wait_for_exit(10 * SECOND), Some(0));
    assert_eq!(servers(&program, &pgdata), []);
}

/// The collector is stopped before the postmaster logs why it fails, as if the node had no time for it.
#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_late_collector_still_delivers_why_the_start_failed() {
    let (bin, keep) = initdb();
    let pgdata = keep.path().join("pgdata").canonicalize().unwrap();
    let program = bin.join("postgres").canonicalize().unwrap();
    let rules = pgdata.join("pg_hba.conf");
    fs::remove_file(&rules).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &rules, rustix::fs::Mode::RWXU).unwrap();
    let args = format!("-D {} -k {} -clisten_addresses=", pgdata.display(), keep.path().display());
    let args = format!("{args} -clog_line_prefix={}", postgres::server::log_line::LINE_PREFIX);
    let env = vec![("ARGS", args), ("PROGRAM", program.display().to_string())];
    let pod =
        SupervisedPod::start(PodOptions { scene: "steady", env, dir: Some(keep), ..PodOptions::default() });
    // Its title is `logger`, and `syslogger` since PostgreSQL 19.
    let find_collector = || {
        let title = |number: &u32| fs::read_to_string(format!("/proc/{number}/cmdline")).unwrap_or_default();
        servers(&program, &pgdata).into_iter().map(|it| it.0).find(|it| title(it).contains("logger"))
    };
    pod.eventually("the collector starts", 60 * SECOND, |_| find_collector().is_some());
    kill_process(pid(find_collector().unwrap()), Signal::STOP).unwrap();
    fs::write(rules, "nonsense\n").unwrap();
    pod.eventually("the agent learns why", 20 * SECOND, |pod| pod.dir.join("start-errors").exists());
    let errors = fs::read_to_string(pod.dir.join("start-errors")).unwrap();
    assert!(errors.starts_with("invalid connection type \"nonsense\"; line 1"), "{errors}");
}

/// Returns the directory of PostgreSQL's programs, and a directory with a new `pgdata`.
fn initdb() -> (std::path::PathBuf, tempfile::TempDir) {
    let bin = std::env::var_os("MATRIARCH_POSTGRES").expect("run by `cargo xtask test postgres`");
    let keep = tempfile::tempdir().unwrap();
    let mut initdb = Command::new(Path::new(&bin).join("initdb"));
    let options = ["--no-sync", "--auth=trust", "--username=postgres", "--locale=C", "-D"];
    let made = initdb.args(options).arg(keep.path().join("pgdata")).current_dir("/").output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    (bin.into(), keep)
}
