//! Inspects the server for problems that the user should know about: damaged pages, changed settings, lowered
//! durability (P15), passwords that differ from the Secrets, failing subscriptions, and saved diverged WAL
//! (§4 step 10).
//!
//! The agent keeps the settings that the protocol relies on in `postgresql.auto.conf`. Up to PostgreSQL 16, a
//! superuser can change that file with `ALTER SYSTEM`. The agent then restores the file and reloads
//! PostgreSQL. Messages must never quote values from the file, because some are secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use api::health::Reason;
use ha::Names;
use postgres::Session;
use postgres::failover::promote::in_recovery;
use postgres::replication::subscription_failures::{SubscriptionFailure, sample_subscriptions};
use postgres::replication::subscriptions::Subscription;
use postgres::server::subtransactions::find_overflowed;
use postgres::settings::parameters::{in_use, lowered_synchronous_commit};
use postgres::settings::reload::reload;
use postgres::settings::render_names;

use super::configure::parameter_floors;
use super::passwords::describe_password_differences;
use crate::clock;
use crate::member::Member;
use crate::reporting::member_problem::rejected_connections::rejects_connections;
use crate::server::faults::pages::look_for_damage;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// The protocol relies on these values, so they are also checked in the running server.
const ESSENTIAL_SETTINGS: [(&str, &str); 4] =
    [("fsync", "on"), ("full_page_writes", "on"), ("hot_standby", "on"), ("restart_after_crash", "off")];

/// Inspects the server, corrects what can be corrected, and stores warnings ("findings") for the user.
pub(crate) async fn inspect_server(member: &Member) -> anyhow::Result<()> {
    let inspected = query_server(member).await;
    // The listing needs no query, so a failed one must not keep deleted WAL in the status.
    let listed = member.findings.update_diverged_wal(&member.server.layout).await;
    inspected.and(listed)
}

async fn query_server(member: &Member) -> anyhow::Result<()> {
    let facts = member.server.facts.get();
    let session = member.server.session().await?;
    let is_standby = in_recovery(&session).await?;
    look_for_damage(&member.server, &session).await?;
    // Skip the check of `postgresql.auto.conf` until its expected content is known. An agent that has just
    // restarted does not yet know a standby's upstream or a primary's `synchronous_standby_names`.
    let known = if is_standby {
        facts.upstream.is_some() || member.is_shadow()
    } else {
        facts.names != Names::Unknown
    };
    if known {
        let mut foreign_settings = Vec::new();
        let settings = member.configuration(facts.upstream.as_ref(), &facts.names, facts.gate_state())?;
        let path = member.server.layout.data().join("postgresql.auto.conf");
        let actual = tokio::fs::read_to_string(&path).await.context("reading postgresql.auto.conf")?;
        let changed = changed_parameters(&actual, &settings.protocol.render()?);
        if !changed.is_empty() {
            if !is_standby && changed.iter().any(|name| name == "synchronous_standby_names") {
                // Somebody may have emptied the value. Then restoring the file is not enough, because commits
                // wait for no standby until every process has reloaded. Mark the value as unknown, so that
                // this leader sets it again and verifies that commits wait (§4 step 7a).
                member.server.facts.update(|facts| facts.names = Names::Unknown);
            }
            settings.write_protocol(&member.server.layout).await?;
            reload(&member.server.layout, &session, SQL_TIMEOUT).await?;
            foreign_settings.push(format!("somebody had changed {}: corrected", changed.join(", ")));
        }
        let shown = render_names(&settings.protocol.names)?;
        let mut expected: BTreeMap<&str, String> =
            ESSENTIAL_SETTINGS.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
        expected.insert("synchronous_standby_names", shown);
        // A new session shows the values that the postmaster has.
        let fresh = Session::open(&member.server.layout, SQL_TIMEOUT).await?;
        let keys: Vec<&str> = expected.keys().copied().collect();
        let found = in_use(&fresh, &keys).await?;
        // Skip the comparison if an act has changed the server meanwhile: values may differ briefly.
        let is_comparable = member.server.facts.get() == facts;
        if is_comparable {
            foreign_settings.extend(differing_values(&expected, &found));
        }
        if is_comparable || !foreign_settings.is_empty() {
            member.findings.set_all(Reason::SettingsChanged, foreign_settings);
        }
    } else if is_standby {
        // A member of a standby site may never have an upstream, and no later check would end the warning.
        member.findings.set(Reason::SettingsChanged, None);
    }
    if !facts.floors.is_empty() && parameter_floors(member, is_standby).await? != facts.floors {
        // Make the agent write the configuration again, because the floors have changed. A floor raises a
        // standby's parameter, such as `max_connections`, to its primary's value. If the primary has lowered
        // its value, the standby can now do so too, at its next restart (P19).
        member.parameters.update(|state| state.given = None);
    }
    let lowered = if is_standby { Vec::new() } else { lowered_synchronous_commit(&session).await? };
    member.findings.set_all(Reason::DurabilityLowered, lowered.iter().map(ToString::to_string));
    let passwords_differ =
        if is_standby { None } else { describe_password_differences(member, &session).await? };
    member.findings.set(Reason::PasswordsDiffer, passwords_differ);
    let is_rejecting = member.channel.heard().values().any(|peer| rejects_connections(&peer.announcement));
    let many_savepoints =
        if is_rejecting && !is_standby { find_overflowed(&session).await? } else { Vec::new() };
    member.findings.update(|findings| findings.many_savepoints = many_savepoints);
    if !is_standby {
        let samples = sample_subscriptions(&session).await?;
        let failing = member.memory.subscriptions.lock().observe(facts.run, samples, clock::now());
        let pod = &member.config.pod_name;
        let warnings = failing.iter().map(|(it, failure)| describe_failure(it, *failure, pod));
        member.findings.set_all(Reason::SubscriptionFails, warnings);
    }
    Ok(())
}

fn describe_failure(subscription: &Subscription, failure: SubscriptionFailure, pod: &str) -> String {
    let (what, then) = match failure {
        SubscriptionFailure::ApplyErrors => ("keeps failing to apply a change", ""),
        SubscriptionFailure::SyncErrors => ("keeps failing to make the first copy of a table", ""),
        SubscriptionFailure::NotReceiving => ("cannot stream from its publisher", ""),
        SubscriptionFailure::DisabledByError => {
            ("is disabled, perhaps by disable_on_error", ", then run ALTER SUBSCRIPTION … ENABLE")
        }
    };
    format!(
        "the {subscription} {what}, and the publisher keeps WAL for it meanwhile, which can fill its disk; \
         read PostgreSQL's error in the log of the pod {pod} and correct the cause{then}"
    )
}

fn changed_parameters(actual: &str, rendered: &str) -> Vec<String> {
    fn lines(text: &str) -> BTreeSet<&str> {
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
    }
    let (actual, rendered) = (lines(actual), lines(rendered));
    let keys: BTreeSet<&str> = actual
        .symmetric_difference(&rendered)
        .map(|line| line.split(['=', ' ']).next().unwrap_or_default())
        .collect();
    keys.into_iter().map(str::to_owned).collect()
}

/// Parameters that are missing from `found` are skipped, because their values are unknown.
fn differing_values(expected: &BTreeMap<&str, String>, found: &BTreeMap<String, String>) -> Vec<String> {
    expected
        .iter()
        .filter_map(|(key, wanted)| {
            let found = found.get(*key)?;
            (found != wanted).then(|| format!("{key} is {found:?} in the running server, not {wanted:?}"))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: &str = "# Rendered by the agent\nfsync = 'on'\nprimary_conninfo = 'host=a password=x'\n";

    #[test]
    fn p15_an_altered_file_is_reported_by_name_and_without_values() {
        assert_eq!(changed_parameters(OURS, OURS), Vec::<String>::new());
        let rewritten =
            "# Do not edit this file manually!\nfsync = 'on'\nprimary_conninfo = 'host=a password=x'\n";
        assert_eq!(changed_parameters(rewritten, OURS), Vec::<String>::new(), "comments are ignored");
        let altered = OURS.replace("fsync = 'on'", "fsync = 'off'") + "work_mem = '1GB'\n";
        assert_eq!(changed_parameters(&altered, OURS), ["fsync", "work_mem"]);
        let reset = OURS.lines().filter(|line| !line.starts_with("primary")).collect::<Vec<_>>().join("\n");
        assert_eq!(changed_parameters(&reset, OURS), ["primary_conninfo"]);
    }

    #[test]
    fn p15_a_value_in_force_that_differs_from_the_file_is_reported() {
        let expected = BTreeMap::from([("fsync", "on".to_owned()), ("hot_standby", "on".to_owned())]);
        let found = |fsync: &str| BTreeMap::from([("fsync".to_owned(), fsync.to_owned())]);
        assert!(
            differing_values(&expected, &found("on")).is_empty(),
            "a parameter that was not read is not reported"
        );
        assert_eq!(differing_values(&expected, &found("off")).len(), 1);
    }
}
