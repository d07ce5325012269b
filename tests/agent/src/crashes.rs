//! A crash test runs a scenario and kills the agent after one of its steps. A step is an action with an outside
//! effect, such as writing a file. The final state must equal that of the *reference run*, which kills no agent.
//! The supervisor restarts the agent, and the cluster must hold every acknowledged row exactly once.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use libtest_mimic::Trial;
use postgres::Binaries;
use serde_json::Value;
use tokio::sync::watch;

use crate::crash_scenarios::CrashScenario;
use crate::steps::AgentStep;
use crate::suite::trial;
use crate::test_cluster::TestCluster;

/// After how many evenly spread steps of each scenario `some-steps` kills the agent.
const POINTS: usize = 3;
const CLUSTERS_AT_ONCE: usize = 4;
const SCENARIO_TIMEOUT: Duration = Duration::from_mins(20);

struct ReferenceRun {
    steps: Vec<AgentStep>,
    end: Value,
}

/// The `ReferenceRun` of each scenario, or `None` until that run has finished.
struct ReferenceRuns([watch::Sender<Option<Arc<ReferenceRun>>>; CrashScenario::ALL.len()]);

impl Default for ReferenceRuns {
    fn default() -> Self {
        Self(std::array::from_fn(|_| watch::Sender::new(None)))
    }
}

impl ReferenceRuns {
    /// Waits for this scenario's reference run. This wait needs no timeout, because the run has its own.
    async fn of(&self, scenario: CrashScenario) -> Arc<ReferenceRun> {
        let mut reference = self.0[scenario as usize].subscribe();
        reference.wait_for(Option::is_some).await.unwrap().clone().unwrap()
    }

    /// The index of the last scenario with at least `number` steps.
    fn last_with_step(&self, number: usize) -> Option<usize> {
        let has = |it: &watch::Sender<Option<Arc<ReferenceRun>>>| {
            it.borrow().as_ref().is_some_and(|reference| reference.steps.len() >= number)
        };
        self.0.iter().rposition(has)
    }

    fn most_steps(&self) -> usize {
        let known = self.0.iter().filter_map(|it| it.borrow().clone());
        known.map(|it| it.steps.len()).max().unwrap_or_default()
    }
}

pub(crate) fn trials() -> Vec<Trial> {
    let sampled = |name, points: RangeInclusive<usize>| {
        trial(name, async |binaries| {
            let references = Arc::default();
            // The other clusters begin each scenario as soon as the reference cluster has finished it.
            let kills = kill_in_clusters(points, Some(POINTS), &references, binaries);
            tokio::try_join!(run_reference(binaries, &references), kills).map(drop)
        })
    };
    let every_step = trial("crashes::every-step", async |binaries| {
        let references = Arc::default();
        run_reference(binaries, &references).await?;
        kill_in_clusters(1..=references.most_steps(), None, &references, binaries).await
    });
    vec![
        sampled("crashes::one-step", 2..=2),
        sampled("crashes::some-steps", 1..=POINTS).with_kind("long"),
        every_step.with_kind("long alone"),
    ]
}

/// One cluster for each of `numbers` kills its agent after a different step.
async fn kill_in_clusters(
    numbers: RangeInclusive<usize>,
    spread: Option<usize>,
    references: &Arc<ReferenceRuns>,
    binaries: &Binaries,
) -> Result<()> {
    let runs = stream::iter(numbers).map(async |number| {
        let (references, binaries) = (Arc::clone(references), binaries.clone());
        tokio::spawn(async move { run_with_kills(number, spread, &references, &binaries).await }).await?
    });
    let counts: Vec<(usize, usize)> = runs.buffer_unordered(CLUSTERS_AT_ONCE).try_collect().await?;
    let (killed, missed) = counts.iter().fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1));
    println!("{killed} times killed, {missed} steps never came again");
    // Some steps, such as maintenance, depend on timing and may occur only in the reference run. A run that
    // waits for such a step kills no agent and counts as `missed`. Too many misses fail the test.
    ensure!(killed > 0 && missed * 3 <= killed, "too many steps never came");
    Ok(())
}

async fn run_reference(binaries: &Binaries, references: &Arc<ReferenceRuns>) -> Result<()> {
    let cluster = TestCluster::new(1, binaries).await;
    for scenario in CrashScenario::ALL {
        let result = scenario.run(&cluster, None, None).await.inspect_err(|_| cluster.print_logs());
        let result = result.with_context(|| format!("{}, undisturbed", scenario.name()))?;
        println!("{}: {} steps", scenario.name(), result.steps.len());
        let reference = ReferenceRun { steps: result.steps, end: result.end };
        references.0[scenario as usize].send_replace(Some(Arc::new(reference)));
    }
    replay(&cluster)
}

/// Checks that the simulator, given the same inputs, makes the same decisions as the agents did.
fn replay(cluster: &TestCluster) -> Result<()> {
    for member in &cluster.members {
        let same = member.replay().with_context(|| format!("{} does not replay", member.name))?;
        println!("{} replays: {same}", member.name);
    }
    Ok(())
}

/// Runs the scenarios on a new cluster, and kills an agent once in each of them. Returns in how many scenarios
/// it was killed, and in how many the step chosen for the kill never occurred.
///
/// If `spread` is `None`, the kill comes after step `number`. If it is `Some(n)`, the scenario is divided
/// into `n` equal parts, and the kill comes after the first step of part `number`. For example, with 30 steps
/// and `Some(3)`, the numbers 1, 2 and 3 choose the steps 1, 11 and 21.
async fn run_with_kills(
    number: usize,
    spread: Option<usize>,
    references: &ReferenceRuns,
    binaries: &Binaries,
) -> Result<(usize, usize)> {
    let network = u8::try_from(number + 1).expect("clusters have networks of their own");
    let cluster = TestCluster::new(network, binaries).await;
    let (mut killed, mut missed) = (0, 0);
    for scenario in CrashScenario::ALL {
        // Both members must have decisions to replay, and the second one starts with the clone.
        let last = references.last_with_step(number).max(Some(CrashScenario::Clone as usize));
        if last < Some(scenario as usize) && spread.is_none() {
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
        let outcome = scenario.run(&cluster, step.clone(), Some(&reference.end));
        let outcome = tokio::time::timeout(SCENARIO_TIMEOUT, outcome).await.context("it hangs").flatten();
        if outcome.inspect_err(|_| cluster.print_logs()).context(name.clone())?.killed {
            println!("{name}");
            killed += 1;
        } else if step.is_some() {
            println!("{name}: the step never came");
            missed += 1;
        }
    }
    replay(&cluster)?;
    Ok((killed, missed))
}
