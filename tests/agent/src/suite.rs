//! Runs all clusters of the crash tests, and prints the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use postgres::Binaries;
use serde_json::Value;
use tokio::sync::{Semaphore, watch};

use crate::crash_scenarios::CrashScenario;
use crate::steps::Step;
use crate::test_cluster::TestCluster;
use crate::{authority, corrections, databases, hba_secret, passwords, strangers};

/// Kills the agent after each of its steps.
#[derive(Debug, Parser)]
struct Arguments {
    /// Kill after every step, instead of after `--points` evenly spread steps of each scenario.
    #[arg(long)]
    all: bool,
    /// With `--all`: start at this step, so that the suite can run in parts.
    #[arg(long, default_value_t = 1)]
    from: usize,
    /// With `--all`: up to this step.
    #[arg(long)]
    to: Option<usize>,
    /// After how many steps of each scenario to kill the agent.
    #[arg(long, default_value_t = 3)]
    points: usize,
    /// How many clusters run at once.
    #[arg(long, default_value_t = 4)]
    at_once: usize,
    /// Kill only after the step with this number, in every scenario that has it.
    #[arg(long)]
    step: Option<usize>,
    /// Run only this test, without the crash scenarios.
    #[arg(long, value_enum)]
    only: Option<Only>,
    /// Print every step's name, and the members' full logs after a failure.
    #[arg(long)]
    verbose: bool,
}

/// Further tests, each with its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Only {
    /// Slow operations, during which no agent is killed.
    Slow,
    /// Clusters whose spec has a mistake, which an edit corrects before there is data.
    Corrections,
    /// Passwords that were changed by SQL, and in the Secret.
    Passwords,
    /// Roles and databases that resources ask for.
    Databases,
    /// Idle connections from any pod.
    Strangers,
    /// The certificate authority is replaced while a member is away.
    Authority,
    /// Passwords of `pg_hba.conf` that are in a Secret.
    HbaSecret,
}

/// The result of a scenario in which nobody was killed.
struct Reference {
    steps: Vec<Step>,
    end: Value,
}

/// The references, available when the undisturbed cluster has finished each scenario.
struct References([watch::Sender<Option<Arc<Reference>>>; CrashScenario::ALL.len()]);

impl Default for References {
    fn default() -> Self {
        Self(std::array::from_fn(|_| watch::Sender::new(None)))
    }
}

impl References {
    /// Waits for the reference of this scenario. The undisturbed cluster has its own bounds.
    async fn of(&self, scenario: CrashScenario) -> Arc<Reference> {
        let mut told = self.0[scenario as usize].subscribe();
        told.wait_for(Option::is_some).await.unwrap().clone().unwrap()
    }

    fn all_known(&self) -> bool {
        self.0.iter().all(|it| it.borrow().is_some())
    }

    /// The last scenario with at least `number` steps.
    fn last(&self, number: usize) -> Option<usize> {
        let has = |it: &watch::Sender<Option<Arc<Reference>>>| {
            it.borrow().as_ref().is_some_and(|reference| reference.steps.len() >= number)
        };
        self.0.iter().rposition(has)
    }

    /// Steps of the longest scenario.
    fn most(&self) -> usize {
        let known = self.0.iter().filter_map(|it| it.borrow().clone());
        known.map(|it| it.steps.len()).max().unwrap_or_default()
    }
}

pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (passed, failed) = runtime.block_on(run(arguments));
    println!("{passed} passed, {failed} failed");
    if failed == 0 && passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn run(arguments: Arguments) -> (usize, usize) {
    let directory = PathBuf::from(std::env::var_os("MATRIARCH_POSTGRES").expect("the directory of programs"));
    let binaries = Binaries::at(&directory).expect("the programs of a server");
    if arguments.only == Some(Only::Slow) {
        let well = crate::slow::run(&binaries, arguments.verbose).await;
        return (usize::from(well), usize::from(!well));
    }
    let (mut corrected, mut not_corrected) = (0, 0);
    if matches!(arguments.only, None | Some(Only::Corrections)) {
        (corrected, not_corrected) = corrections::all(binaries.directory(), binaries.major().0).await;
    }
    for cluster in [Only::Passwords, Only::Databases, Only::Strangers, Only::Authority, Only::HbaSecret] {
        if arguments.only.is_none_or(|only| only == cluster) {
            let (directory, major) = (binaries.directory(), binaries.major().0);
            let well = match cluster {
                Only::Passwords => passwords::run(directory, major).await,
                Only::Databases => databases::run(directory, major).await,
                Only::Strangers => strangers::run(directory, major).await,
                Only::HbaSecret => hba_secret::run(directory, major).await,
                _ => authority::run(directory, major).await,
            };
            corrected += usize::from(well);
            not_corrected += usize::from(!well);
        }
    }
    if arguments.only.is_some() || not_corrected > 0 {
        return (corrected, not_corrected);
    }
    let start = Instant::now();
    let references = Arc::new(References::default());
    let room = Arc::new(Semaphore::new(arguments.at_once));
    let spread = (!arguments.all && arguments.step.is_none()).then_some(arguments.points);
    let mut running = tokio::task::JoinSet::new();
    let verbose = arguments.verbose;
    let mut disturb = |number: usize| {
        let (references, room, binaries) = (Arc::clone(&references), Arc::clone(&room), binaries.clone());
        running.spawn(async move {
            let _room = room.acquire_owned().await.unwrap();
            run_with_kills(number, spread, &references, &binaries, verbose).await
        });
    };
    // The other clusters may start before the undisturbed one has finished: they wait for each reference.
    let first = match arguments.step {
        Some(step) => step..=step,
        None if arguments.all => arguments.from..=arguments.from + arguments.at_once.saturating_sub(2),
        None => 1..=arguments.points,
    };
    let then = first.end() + 1;
    let slow = arguments.step.is_none().then(|| {
        let binaries = binaries.clone();
        let runtime = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || runtime.block_on(crate::slow::run(&binaries, verbose)))
    });
    first.for_each(&mut disturb);
    if !run_reference(&binaries, &references, verbose).await {
        return (corrected, 1);
    }
    if arguments.all && arguments.step.is_none() {
        let last = arguments.to.map_or(references.most(), |to| to.min(references.most()));
        (then..=last).for_each(&mut disturb);
    }
    let (mut passed, mut failed, mut missed) = (0, 0, 0);
    while let Some(counts) = running.join_next().await {
        // A panic in the test counts as a failure, too.
        let (more, fewer, not_taken) = counts.unwrap_or((0, 1, 0));
        passed += more;
        failed += fewer;
        missed += not_taken;
    }
    if let Some(slow) = slow {
        let well = slow.await.unwrap_or(false);
        passed += usize::from(well);
        failed += usize::from(!well);
    }
    println!(
        "{passed} times killed, {missed} steps never came again, {:.1} s",
        start.elapsed().as_secs_f64()
    );
    // Some steps, such as maintenance, depend on timing. Most must occur, or nothing is tested.
    if missed * 3 > passed {
        println!("too many steps never came");
        failed += 1;
    }
    (passed + corrected, failed)
}

/// Runs the cluster in which nobody is killed; returns whether it succeeded.
async fn run_reference(binaries: &Binaries, references: &References, verbose: bool) -> bool {
    let cluster = TestCluster::new(1, binaries.directory(), binaries.major().0).await;
    for scenario in CrashScenario::ALL {
        let start = Instant::now();
        match scenario.run(&cluster, None, None).await {
            Ok(told) => {
                println!(
                    "{}: {} steps, {:.1} s",
                    scenario.name(),
                    told.steps.len(),
                    start.elapsed().as_secs_f64()
                );
                if verbose {
                    for (number, step) in told.steps.iter().enumerate() {
                        println!("    {:>3} {step}", number + 1);
                    }
                    println!("{:#}", told.end);
                }
                let reference = Reference { steps: told.steps, end: told.end };
                references.0[scenario as usize].send_replace(Some(Arc::new(reference)));
            }
            Err(error) => {
                println!("{}: FAILED undisturbed: {error:#}", scenario.name());
                report(&cluster, verbose);
                return false;
            }
        }
    }
    replays(&cluster)
}

/// Whether the simulator makes the same decisions as the agents from the same views.
fn replays(cluster: &TestCluster) -> bool {
    cluster.members.iter().all(|member| match member.replay() {
        Ok(same) => {
            println!("{} replays: {same}", member.name);
            true
        }
        Err(error) => {
            println!("{} does not replay: FAILED in cluster {}: {error:#}", member.name, cluster.number);
            false
        }
    })
}

/// Runs a cluster in which the agent is killed once in each scenario. Returns how many scenarios succeeded, how many
/// failed, and in how many the step never came.
async fn run_with_kills(
    number: usize,
    spread: Option<usize>,
    references: &References,
    binaries: &Binaries,
    verbose: bool,
) -> (usize, usize, usize) {
    let network = u8::try_from(number + 1).expect("clusters have networks of their own");
    let cluster = TestCluster::new(network, binaries.directory(), binaries.major().0).await;
    let (mut passed, mut missed) = (0, 0);
    for scenario in CrashScenario::ALL {
        if references.all_known() && references.last(number) < Some(scenario as usize) && spread.is_none() {
            break;
        }
        let reference = references.of(scenario).await;
        let count = reference.steps.len();
        let chosen = match spread {
            Some(points) => Some((number - 1) * count / points + 1),
            None => Some(number).filter(|number| *number <= count),
        };
        let step = chosen.map(|number| reference.steps[number - 1].clone());
        let name = match (&step, chosen) {
            (Some(step), Some(number)) => {
                format!("{}: killed after step {number} of {count}, {step}", scenario.name())
            }
            _ => format!("{}: nobody killed", scenario.name()),
        };
        let start = Instant::now();
        let wanted = Some(&reference.end);
        match tokio::time::timeout(Duration::from_secs(1200), scenario.run(&cluster, step.clone(), wanted))
            .await
        {
            Ok(Ok(told)) if step.is_none() => drop(told),
            Ok(Ok(told)) if told.ended => {
                println!("{name}: ok, {:.1} s", start.elapsed().as_secs_f64());
                passed += 1;
            }
            Ok(Ok(_)) => {
                println!("{name}: the step never came");
                missed += 1;
            }
            Ok(Err(error)) => {
                println!("{name}: FAILED in cluster {}: {error:#}", cluster.number);
                report(&cluster, verbose);
                return (passed, 1, missed);
            }
            Err(_) => {
                println!("{name}: FAILED in cluster {}: it hangs", cluster.number);
                report(&cluster, verbose);
                return (passed, 1, missed);
            }
        }
    }
    (passed, usize::from(!replays(&cluster)), missed)
}

pub(crate) fn report(cluster: &TestCluster, verbose: bool) {
    println!("the last steps:\n  {}", cluster.steps.last(40).join("\n  "));
    if let Some(record) = cluster.record() {
        println!("the record: {}", serde_json::to_string(&record).unwrap_or_default());
    }
    for member in &cluster.members {
        println!("{} said last:\n{}", member.name, member.log(verbose));
    }
}
