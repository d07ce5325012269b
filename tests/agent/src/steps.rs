//! Receives the steps that agents report, and kills an agent after a chosen step. A step is an action with an
//! outside effect, such as writing a file, running a statement or updating an object.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};

use serde_json::Value;

use crate::api_server::FakeApiServer;
use crate::under_test::{CONTINUE, KILL_AGENT, STAY_BUSY};

/// One occurrence of a step in a scenario.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentStep {
    pub name: String,
    /// Which occurrence of this step it is, counting from 1.
    pub nth: usize,
}

impl std::fmt::Display for AgentStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, nth } = self;
        if *nth == 1 { write!(f, "'{name}'") } else { write!(f, "'{name}', time {nth}") }
    }
}

#[derive(Clone)]
pub struct Steps(Arc<Mutex<StepLog>>);

#[derive(Default)]
struct StepLog {
    order: Option<KillOrder>,
    holds: Vec<StepHold>,
    busy_after: Option<&'static str>,
    /// How often the agent of each member has started.
    starts: BTreeMap<String, usize>,
    promises: BTreeMap<String, Value>,
    /// The steps of all members, for the report of a failure.
    all: Vec<String>,
}

struct StepHold {
    member: String,
    is_step: Box<dyn Fn(&str) -> bool + Send>,
    reached: mpsc::Sender<HeldAgent>,
}

/// The agent's thread waits after its step until this is dropped.
pub struct HeldAgent {
    _release: mpsc::Sender<()>,
}

struct KillOrder {
    member: String,
    /// Selects the step for an extra kill, which comes before the kill at `kill_after`.
    ///
    /// Suppose that a scenario tests an agent that restarts just after it has won an election. Then `prelude`
    /// matches the step that wins. The agent is killed after that step, and this field becomes `None`. The
    /// scenario begins only now: steps are recorded in `taken` and compared with `kill_after` from here on.
    prelude: Option<fn(&str) -> bool>,
    kill_after: Option<AgentStep>,
    /// How many times the agent had started when it was killed at `kill_after`. `None` before that kill.
    killed: Option<usize>,
    taken: Vec<AgentStep>,
}

impl Steps {
    pub fn listen(root: &Path, api: FakeApiServer) -> Self {
        let this = Self(Arc::default());
        let listener = UnixListener::bind(socket(root)).unwrap();
        let (steps, root) = (this.clone(), root.to_owned());
        std::thread::spawn(move || {
            for agent in listener.incoming() {
                let (steps, root, api) = (steps.clone(), root.clone(), api.clone());
                std::thread::spawn(move || steps.serve_agent(agent.unwrap(), &root, &api));
            }
        });
        this
    }

    /// Arranges to kill this member's agent after the step `kill_after`. With a `prelude`, the agent is also
    /// killed earlier, after the first step that `prelude` accepts. Steps are then counted from that kill.
    pub fn order_kill(&self, member: &str, prelude: Option<fn(&str) -> bool>, kill_after: Option<AgentStep>) {
        let member = member.to_owned();
        let order = KillOrder { member, prelude, kill_after, killed: None, taken: Vec::new() };
        self.0.lock().unwrap().order = Some(order);
    }

    /// Holds this member's agent once, after the first step that `is_step` accepts.
    pub fn hold(
        &self,
        member: &str,
        is_step: impl Fn(&str) -> bool + Send + 'static,
    ) -> mpsc::Receiver<HeldAgent> {
        let (reached, agent) = mpsc::channel();
        let hold = StepHold { member: member.to_owned(), is_step: Box::new(is_step), reached };
        self.0.lock().unwrap().holds.push(hold);
        agent
    }

    /// Blocks the thread that takes this step for longer than the supervisor waits for a heartbeat. Unlike with
    /// [`Self::hold`], the agent's other threads can take steps meanwhile.
    pub fn keep_busy_after(&self, step: &'static str) {
        self.0.lock().unwrap().busy_after = Some(step);
    }

    pub fn taken(&self) -> Vec<AgentStep> {
        self.0.lock().unwrap().order.as_ref().map_or_default(|order| order.taken.clone())
    }

    /// Whether the scenario has begun: it has no `prelude`, or the kill for the `prelude` has happened.
    pub fn begun(&self) -> bool {
        self.0.lock().unwrap().order.as_ref().is_some_and(|order| order.prelude.is_none())
    }

    /// Whether the agent was killed at `kill_after`, and whether it has restarted since.
    pub fn killed(&self) -> (bool, bool) {
        let log = self.0.lock().unwrap();
        let Some(order) = &log.order else { return (false, false) };
        let starts = log.starts.get(&order.member).copied().unwrap_or_default();
        (order.killed.is_some(), order.killed.is_some_and(|then| starts > then))
    }

    pub fn last(&self, count: usize) -> Vec<String> {
        let log = self.0.lock().unwrap();
        log.all[log.all.len().saturating_sub(count)..].to_vec()
    }

    fn serve_agent(&self, mut agent: UnixStream, root: &Path, api: &FakeApiServer) {
        let mut reader = BufReader::new(agent.try_clone().unwrap());
        let Some(member) = whole_line(&mut reader) else { return };
        *self.0.lock().unwrap().starts.entry(member.clone()).or_default() += 1;
        while let Some(line) = whole_line(&mut reader) {
            let name = step_name(&mut self.0.lock().unwrap().promises, &member, &line, root, api);
            let end = self.record_step(&member, name.clone());
            self.wait_while_held(&member, &name);
            let go_on = if self.0.lock().unwrap().busy_after == Some(&name) { STAY_BUSY } else { CONTINUE };
            if agent.write_all(&[if end { KILL_AGENT } else { go_on }]).is_err() {
                return;
            }
        }
    }

    fn wait_while_held(&self, member: &str, step: &str) {
        let is_due = |hold: &mut StepHold| hold.member == member && (hold.is_step)(step);
        let Some(hold) = self.0.lock().unwrap().holds.extract_if(.., is_due).next() else { return };
        let (release, released) = mpsc::channel();
        drop(hold.reached.send(HeldAgent { _release: release }));
        let _ = released.recv();
    }

    /// Records the step, and returns whether the agent must be killed now.
    fn record_step(&self, member: &str, name: String) -> bool {
        let mut log = self.0.lock().unwrap();
        log.all.push(format!("{member}: {name}"));
        let alive = log.starts[member];
        let Some(order) = log.order.as_mut().filter(|order| order.member == member) else { return false };
        if let Some(matches) = order.prelude {
            let end = matches(&name);
            if end {
                order.prelude = None;
                log.all.push(format!("{member}: ENDED, as every time"));
            }
            return end;
        }
        let nth = 1 + order.taken.iter().filter(|step| step.name == name).count();
        let step = AgentStep { name, nth };
        let end = order.killed.is_none() && order.kill_after.as_ref() == Some(&step);
        order.taken.push(step);
        if end {
            order.killed = Some(alive);
            log.all.push(format!("{member}: ENDED"));
        }
        end
    }
}

/// The next complete line, or `None` when the agent has exited. A partial last line is discarded.
fn whole_line(reader: &mut impl BufRead) -> Option<String> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    line.strip_suffix('\n').map(str::to_owned)
}

/// `root` is the cluster's directory.
pub fn socket(root: &Path) -> PathBuf {
    root.join("steps")
}

/// The name of a step, without addresses and counters, so that it is the same in every cluster.
fn step_name(
    promises: &mut BTreeMap<String, Value>,
    member: &str,
    line: &str,
    root: &Path,
    api: &FakeApiServer,
) -> String {
    let (kind, what) = line.split_once(' ').unwrap();
    let volume = root.join(member);
    let what = what.replace(&format!("{}/", volume.display()), "");
    match kind {
        "File" if what == "wrote volume/matriarch/promise.json" => {
            let new = std::fs::read(volume.join("volume/matriarch/promise.json")).unwrap();
            let new: Value = serde_json::from_slice(&new).unwrap();
            let old = promises.insert(member.to_owned(), new.clone()).unwrap_or_default();
            format!("promised {}", differences(&old, &new))
        }
        "File" => without_numbers(&what.replace("volume/", "")),
        "Api" => {
            let written = api.last_write(member, &what).unwrap_or_default();
            format!("api: {what} {written}")
        }
        "Supervisor" => format!("supervisor: {what}"),
        "Statement" => format!("sql: {what}"),
        "Signal" => format!("signal {what}"),
        // The step is a line of a program's output. Cut it at the first digit, because its numbers vary.
        "Program" if what.contains(" says ") => what
            .split(|letter: char| letter.is_ascii_digit())
            .next()
            .unwrap_or_default()
            .trim_end()
            .to_owned(),
        _ => what,
    }
}

pub fn differences(old: &Value, new: &Value) -> String {
    let fields = |of: &Value| of.as_object().cloned().unwrap_or_default();
    let (old, new) = (fields(old), fields(new));
    let all: std::collections::BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let differ: Vec<&str> =
        all.into_iter().filter(|key| old.get(*key) != new.get(*key)).map(String::as_str).collect();
    differ.join(" ")
}

/// Masks timelines, WAL segments and timestamps in file names: any word of 8 or more hex digits.
fn without_numbers(text: &str) -> String {
    let mut out = String::new();
    let mut run = String::new();
    let flush = |run: &mut String, out: &mut String| {
        let number = run.len() >= 8 && run.bytes().all(|it| it.is_ascii_hexdigit());
        out.push_str(if number { "…" } else { run });
        run.clear();
    };
    for letter in text.chars() {
        if letter.is_ascii_alphanumeric() {
            run.push(letter);
        } else {
            flush(&mut run, &mut out);
            out.push(letter);
        }
    }
    flush(&mut run, &mut out);
    out
}
