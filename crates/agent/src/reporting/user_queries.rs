//! Runs the queries of `spec.monitoring.queries`, one after the other and apart from scrapes, so that a slow
//! one delays no scrape and a wrong one is reported without Prometheus.

mod definitions;
mod targets;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use api::MemberSettings;
use api::health::Reason;
use ha::Gate;
use k8s_openapi::api::core::v1::ConfigMap;
use kubernetes::watch::{Lookup, Watch, WatchClient};
use postgres::server::statistics::Statistics;
use postgres::server::statistics::user_query::{Metric, Target};
use postgres::{Layout, Session, catalog::roles};
use tokio::time::Instant;

use self::definitions::Definition;
use super::http::{StatusHandle, write_series};
use crate::configuration::cluster_config::ClusterConfigWatch;
use crate::member::findings::SharedFindings;
use crate::server::local_server::LocalServer;

const INTERVAL: Duration = Duration::from_secs(15);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// A query that fails after this long is a load on the server, so `cache_seconds` applies to its failure too.
const COSTLY: Duration = Duration::from_secs(1);
const MAX_QUERIES: usize = 64;
const MAX_TEXT_KIB: usize = 1024;
const OWN_PREFIXES: [&str; 2] = ["matriarch_", "pg_exporter_"];
/// A connection limit of -2 marks a database whose drop was interrupted.
const DATABASES: &str = "SELECT ARRAY(SELECT datname::text FROM pg_database
                                       WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY 1)";

pub(crate) struct UserQueries {
    pub(crate) server: Arc<LocalServer>,
    pub(crate) cluster_config: ClusterConfigWatch,
    pub(crate) watches: WatchClient,
    pub(crate) status: StatusHandle,
    pub(crate) findings: SharedFindings,
}

/// The metrics of one query, in the text format.
struct Answer {
    of: Definition,
    at: Instant,
    text: String,
    /// Why some or all of the metrics are missing.
    failure: Option<String>,
    may_be_kept: bool,
}

struct Failure {
    /// The same in each round, although the reason may change.
    subject: String,
    text: String,
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self { subject: error.to_string(), text: format!("{error:#}").chars().take(400).collect() }
    }
}

#[derive(Default)]
struct Round {
    answers: Vec<Answer>,
    failures: Vec<Failure>,
}

impl UserQueries {
    pub(crate) async fn run(self) {
        let (mut maps, mut last) = (BTreeMap::new(), Round::default());
        loop {
            let had_failed: BTreeSet<String> = last.failures.into_iter().map(|it| it.subject).collect();
            let settings = self.cluster_config.settings().ok().filter(|it| !it.queries.is_empty());
            let wanted =
                settings.iter().flat_map(|it| it.queries.iter().map(move |source| (it, &source.name)));
            maps = wanted
                .map(|(settings, name)| {
                    let start = || Watch::named(self.watches.clone(), &settings.cluster.namespace, name);
                    (name.clone(), maps.remove(name).unwrap_or_else(start))
                })
                .collect();
            let is_skipped = settings.is_some() && self.server.facts.get().gate != Gate::Open;
            last = match settings.filter(|_| !is_skipped) {
                Some(settings) => {
                    let round =
                        run_round(&self.server.layout, read_definitions(&settings, &maps), last.answers);
                    let failed = |error| Round { answers: Vec::new(), failures: vec![Failure::from(error)] };
                    Box::pin(round).await.unwrap_or_else(failed)
                }
                None => Round::default(),
            };
            self.status
                .set_user_metrics(last.answers.iter().map(|it| it.text.as_str()).collect::<String>().into());
            // One round may fail because of a restart, or because a ConfigMap or the role has not arrived yet.
            let lasting = last.failures.iter().filter(|it| had_failed.contains(&it.subject));
            let lasting: Vec<_> = lasting.map(|it| it.text.clone()).collect();
            let has_succeeded = !is_skipped && last.failures.is_empty();
            if has_succeeded || !lasting.is_empty() {
                self.findings.set_all(Reason::MonitoringQueryFailed, lasting);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn read_definitions(
    settings: &MemberSettings,
    maps: &BTreeMap<String, Watch<ConfigMap>>,
) -> Vec<anyhow::Result<Definition>> {
    let mut all = Vec::new();
    for source in &settings.queries {
        if all.len() > MAX_QUERIES {
            break;
        }
        let name = &source.name;
        match maps.get(name).map(|watch| watch.state().lookup(name)) {
            Some(Lookup::Known(map)) => all.extend(definitions::read(source, &map, &settings.init.database)),
            Some(Lookup::Missing) => {
                all.push(Err(anyhow!(
                    "there is no ConfigMap {name}, which spec.monitoring.queries names: create it"
                )));
            }
            Some(Lookup::Unknown) | None => all.push(Err(anyhow!("the ConfigMap {name} cannot be read"))),
        }
    }
    if all.len() > MAX_QUERIES {
        all.truncate(MAX_QUERIES);
        all.push(Err(anyhow!(
            "spec.monitoring.queries has over {MAX_QUERIES} queries, and the rest do not run"
        )));
    }
    all
}

async fn run_round(
    layout: &Layout,
    definitions: Vec<anyhow::Result<Definition>>,
    mut earlier: Vec<Answer>,
) -> anyhow::Result<Round> {
    let session = Session::open(layout, SQL_TIMEOUT).await.context("no query runs")?;
    let is_standby: bool =
        session.value("ask whether this is a standby", "SELECT pg_is_in_recovery()", &[]).await?;
    ensure!(
        roles::ensure_monitor_role(&session).await?,
        "no query runs, because this standby has not replayed the creation of the role {} yet",
        postgres::settings::MONITOR_ROLE
    );
    let version: i32 = session
        .value("ask for the version", "SELECT current_setting('server_version_num')::int", &[])
        .await?;
    let databases: Vec<String> = session.value("list the databases", DATABASES, &[]).await?;
    drop(session);
    let mut names = Statistics::open(layout).await?.names().await?;
    names.insert("pg_up".to_owned());
    let (mut round, mut bytes_left) = (Round::default(), MAX_TEXT_KIB << 10);
    for definition in definitions {
        let answer = async {
            let definition = definition?;
            let is_for_other_versions = definition.versions.as_ref().is_some_and(|it| !it.contains(version));
            if is_for_other_versions || (definition.is_for_primary && is_standby) {
                return Ok(None);
            }
            let subject = format!("the query {}", definition.name);
            let targets = targets::select(&definition.databases, &databases).context(subject.clone())?;
            let kept = earlier
                .iter()
                .position(|it| it.of == definition && it.may_be_kept && it.at.elapsed() < it.of.lifetime);
            let kept = kept.map(|index| earlier.swap_remove(index));
            let answer = answer(layout, definition, &targets, kept, &mut names, bytes_left).await;
            answer.map(Some).context(subject)
        };
        match answer.await {
            Ok(Some(answer)) => {
                bytes_left = bytes_left.saturating_sub(answer.text.len());
                if let Some(why) = &answer.failure {
                    let error = anyhow!("{why}").context(format!("the query {}", answer.of.name));
                    round.failures.push(error.into());
                }
                round.answers.push(answer);
            }
            Ok(None) => {}
            Err(error) => round.failures.push(error.into()),
        }
    }
    Ok(round)
}

/// `names` are the metrics that exist already. Prometheus would mix a second one up with the first.
async fn answer(
    layout: &Layout,
    definition: Definition,
    targets: &[Target],
    kept: Option<Answer>,
    names: &mut BTreeSet<String>,
    bytes_left: usize,
) -> anyhow::Result<Answer> {
    for Metric { name, .. } in &definition.query.metrics {
        ensure!(
            !OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && names.insert(name.clone()),
            "the name {name} belongs to another metric; rename the query, or remove it"
        );
    }
    if let Some(kept) = kept {
        return Ok(kept);
    }
    let mut text = String::new();
    let write = |series| {
        if text.len() <= bytes_left {
            write_series(&mut text, &series);
        }
    };
    let began = Instant::now();
    let (text, failure) = match definition.query.run(layout, targets, write).await {
        Err(error) => (String::new(), Some(format!("{:#}", anyhow::Error::from(error)))),
        Ok(_) if text.len() > bytes_left => (
            String::new(),
            Some(format!("the metrics of all queries have over {MAX_TEXT_KIB} KiB; return fewer rows")),
        ),
        Ok(refusals) => {
            let (failed, all) = (refusals.len(), targets.len());
            (text, refusals.first().map(|it| format!("it fails in {failed} of {all} databases, first {it}")))
        }
    };
    let may_be_kept = !text.is_empty() || began.elapsed() >= COSTLY;
    Ok(Answer { of: definition, at: Instant::now(), text, failure, may_be_kept })
}
