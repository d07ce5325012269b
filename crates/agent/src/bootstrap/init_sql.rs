//! Runs `spec.bootstrap.init.sql`: the user's SQL, once, in the application database of a new cluster.
//!
//! The SQL runs during PostgreSQL's first start, with the gate closed, before the data directory counts as
//! complete. After a crash or an error the whole directory is created again, so nothing runs twice on the
//! same data. Each attempt reads the SQL files from their ConfigMaps and Secrets again, to pick up
//! corrections. The text of a file must never be logged.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use api::{ObjectKey, SqlFile};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use postgres::catalog::script::{Contents, Script, ScriptSession};
use postgres::command::process_work::ProcessWork;
use postgres::files::tablespaces;
use tokio::sync::watch;

use crate::bootstrap::init_attempt::{InitAttempt, InitSql};
use crate::configuration::cluster_config::ClusterConfig;
use crate::member::Member;
use crate::protocol_state::record::KnownRecord;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// This timeout is long because a statement may be waiting for data from another server.
const STALL_TIMEOUT: Duration = Duration::from_mins(15);

/// Reads the SQL files, and fails if any is missing or invalid. Call this before creating the data directory.
pub(super) async fn read_files(member: &Member, files: &[SqlFile]) -> anyhow::Result<Vec<InitSql>> {
    let mut read = Vec::new();
    for (index, file) in files.iter().enumerate() {
        read.push(match (&file.config_map, &file.secret, &file.text) {
            (Some(at), None, None) => {
                let map = member.calls.get::<ConfigMap>(&member.config.namespace, &at.name).await;
                let map = map.with_context(|| format!("the ConfigMap {} cannot be read", at.name))?;
                let text = map.map(|map| text_in_config_map(at, map));
                SqlSource { kind: "ConfigMap", at }.parse(text, Contents::Public)?
            }
            (None, Some(at), None) => {
                let secret = member.calls.get::<Secret>(&member.config.namespace, &at.name).await;
                let secret = secret.with_context(|| format!("the Secret {} cannot be read", at.name))?;
                let text = secret.map(|secret| text_at_key(at, secret.data.unwrap_or_default()));
                SqlSource { kind: "Secret", at }.parse(text, Contents::Secret)?
            }
            (None, None, Some(text)) => {
                parse_script(format!("spec.bootstrap.init.sql[{index}].text"), text, Contents::Public)?
            }
            _ => bail!("correct spec.bootstrap.init.sql: each file needs one of configMap, secret and text"),
        });
    }
    Ok(read)
}

fn parse_script(source: String, text: &str, contents: Contents) -> anyhow::Result<InitSql> {
    let script = Script::parse(text, contents).map_err(|error| anyhow!("correct {source}: {error}"))?;
    Ok(InitSql { source, script })
}

/// Runs the files in order. Aborts if another member has initialised the cluster or the spec has changed.
pub(super) async fn run_files(
    member: &Member,
    attempt: &InitAttempt,
    files: &[InitSql],
    is_wanted: impl Fn(&api::MemberSettings) -> bool,
) -> anyhow::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    // Prevent the SQL from creating tablespaces. Standbys lack the tablespace's directory and would crash.
    tablespaces::refuse(&member.server.layout).await?;
    let database = &attempt.settings.init.database;
    let running = async {
        for file in files {
            run_file(member, database, file).await?;
        }
        Ok(())
    };
    tokio::select! {
        done = running => done,
        why = wait_until_unwanted(member, is_wanted) => bail!(why),
    }
}

async fn run_file(member: &Member, database: &str, file: &InitSql) -> anyhow::Result<()> {
    let session = ScriptSession::open(&member.server.layout, database, CONNECT_TIMEOUT).await;
    let session = session.with_context(|| format!("cannot run {}", file.source))?;
    let process = session.process();
    let sample = member.sample_work("running bootstrap.init.sql", STALL_TIMEOUT, move |postmaster| {
        ProcessWork::of_session(postmaster, process)
    });
    session.run(&file.script, sample).await.with_context(|| format!("correct {}", file.source))?;
    tracing::info!(source = file.source, "SQL for the new cluster was run");
    Ok(())
}

/// Resolves when another member has initialised the cluster, or when `is_wanted` is false for new settings.
pub(super) async fn wait_until_unwanted(
    member: &Member,
    is_wanted: impl Fn(&api::MemberSettings) -> bool,
) -> &'static str {
    let (mut record, mut files) = (member.record.subscribe(), member.cluster_config.subscribe());
    let is_initialised = |state: &KnownRecord| state.record().is_some_and(|record| record.phase.has_data());
    let has_changed =
        |known: &ClusterConfig| known.settings.as_ref().is_some_and(|settings| !is_wanted(settings));
    tokio::select! {
        () = wait_until(&mut record, is_initialised) => "another member was faster",
        () = wait_until(&mut files, has_changed) => "the spec was changed meanwhile",
    }
}

/// Never resolves if the sender is gone.
async fn wait_until<T>(seen: &mut watch::Receiver<T>, condition: impl Fn(&T) -> bool) {
    if seen.wait_for(|value| condition(value)).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Identifies a key of a ConfigMap or Secret in error messages.
#[derive(Clone, Copy)]
struct SqlSource<'a> {
    kind: &'static str,
    at: &'a ObjectKey,
}

impl SqlSource<'_> {
    /// `text` is `None` if the ConfigMap or Secret does not exist.
    fn parse(self, text: Option<Result<String, Unreadable>>, contents: Contents) -> anyhow::Result<InitSql> {
        let Self { kind, at: ObjectKey { name, key } } = self;
        let source = format!("the {kind} {name}, key {key}");
        let text = match text {
            Some(Ok(text)) => text,
            None => bail!("there is no {kind} {name}, which spec.bootstrap.init.sql names: create it"),
            Some(Err(Unreadable::NoKey { keys })) => bail!(
                "the {kind} {name} has no key {key}, which spec.bootstrap.init.sql names; it has: {}",
                keys.join(", ")
            ),
            Some(Err(Unreadable::NotText)) => bail!("correct {source}: it is no text in UTF-8"),
        };
        parse_script(source, &text, contents)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Unreadable {
    NoKey { keys: Vec<String> },
    NotText,
}

/// Also looks in `binaryData`, where `kubectl create configmap --from-file` puts files that are not UTF-8.
fn text_in_config_map(at: &ObjectKey, map: ConfigMap) -> Result<String, Unreadable> {
    let texts = map.data.unwrap_or_default().into_iter().map(|(key, text)| (key, ByteString(text.into())));
    text_at_key(at, map.binary_data.unwrap_or_default().into_iter().chain(texts).collect())
}

fn text_at_key(at: &ObjectKey, mut data: BTreeMap<String, ByteString>) -> Result<String, Unreadable> {
    match data.remove(&at.key) {
        Some(text) => String::from_utf8(text.0).map_err(|_| Unreadable::NotText),
        None => Err(Unreadable::NoKey { keys: data.into_keys().collect() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(key: &str, map: Option<serde_json::Value>) -> Result<InitSql, String> {
        let at = ObjectKey { name: "pg-init".to_owned(), key: key.to_owned() };
        let map = map.map(|map| text_in_config_map(&at, serde_json::from_value(map).unwrap()));
        SqlSource { kind: "ConfigMap", at: &at }
            .parse(map, Contents::Public)
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn errors_name_the_missing_or_invalid_object_and_key() {
        let map = || {
            Some(serde_json::json!({
                "data": {"a.sql": "SELECT 1;", "b.sql": "\n\\i a.sql"}, "binaryData": {"latin1.sql": "5A=="}
            }))
        };
        assert_eq!(parsed("a.sql", map()).unwrap().source, "the ConfigMap pg-init, key a.sql");
        for (key, map, message) in [
            ("a.sql", None, "there is no ConfigMap pg-init, which spec.bootstrap.init.sql names: create it"),
            (
                "c.sql",
                map(),
                "the ConfigMap pg-init has no key c.sql, which spec.bootstrap.init.sql names; it has: a.sql, b.sql, latin1.sql",
            ),
            ("latin1.sql", map(), "correct the ConfigMap pg-init, key latin1.sql: it is no text in UTF-8"),
        ] {
            assert_eq!(parsed(key, map).unwrap_err(), message);
        }
        let psql = parsed("b.sql", map()).unwrap_err();
        assert!(
            psql.starts_with("correct the ConfigMap pg-init, key b.sql: line 2: psql's backslash"),
            "{psql}"
        );
    }
}
