//! Applies changed password Secrets on the leader, and reports passwords that were changed by SQL.
//!
//! `postgres::catalog::passwords` explains how the two kinds of change are distinguished. The agent opens the
//! gate before it applies the Secrets, so that clients need not wait. Messages must never contain a password.

use std::time::Duration;

use anyhow::Context as _;
use api::health::Reason;
use api::names;
use postgres::Session;
use postgres::catalog::passwords::{Account, Difference, StoredPassword, apply};

use crate::configuration::cluster_config::PasswordSecrets;
use crate::member::Member;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);

/// Applies the Secrets that have changed, and reports roles whose password still differs from their Secret.
pub(crate) async fn apply_secrets(member: &Member) -> anyhow::Result<()> {
    let run = member.server.facts.get().run;
    let owner = &member.settings()?.init.owner;
    let mut secrets = member.cluster_config.get().secrets().context("the Secrets were not read yet")?;
    let session = Session::open(&member.server.layout, SQL_TIMEOUT).await?;
    let mut changed = false;
    for (account, password) in accounts(owner, &secrets) {
        changed |= StoredPassword::read(&session, account).await?.differs_from_applied(password);
    }
    if changed {
        // `secrets` comes from a watch, which may lag, and another leader may already have applied a newer
        // Secret. So read both Secrets from the API server before changing anything.
        secrets = member.cluster_config.read_secrets(&member.calls, &member.config).await?;
        for (account, password) in accounts(owner, &secrets) {
            if apply(&session, account, password).await? {
                tracing::info!(role = account.role(), "a Secret was applied");
            }
        }
    }
    let differ = describe_password_differences(member, &session).await?;
    member.findings.set(Reason::PasswordsDiffer, differ);
    *member.memory.compared_secrets.lock() = Some((run, secrets));
    Ok(())
}

/// Describes each Secret whose password cannot be used to log in, with the cause and the remedy.
pub(crate) async fn describe_password_differences(
    member: &Member,
    session: &Session,
) -> anyhow::Result<Option<String>> {
    let Some(secrets) = member.cluster_config.get().secrets() else { return Ok(None) };
    let owner = &member.settings()?.init.owner;
    let mut messages = Vec::new();
    for (account, password) in accounts(owner, &secrets) {
        let stored = StoredPassword::read(session, account).await?;
        // The Secret has changed and is about to be applied, so there is nothing to report.
        if stored.differs_from_applied(password) {
            continue;
        }
        if let Some(difference) = stored.difference(password).await {
            messages.push(describe_difference(&member.config.cluster, account, difference));
        }
    }
    Ok((!messages.is_empty()).then(|| messages.join("; ")))
}

/// At a standby site, names the Secrets whose passwords would replace the active site's at a takeover.
pub(crate) async fn list_differing_secrets(
    member: &Member,
    session: &Session,
) -> anyhow::Result<Vec<String>> {
    let secrets = member.cluster_config.get().secrets().context("the Secrets were not read yet")?;
    let settings = member.settings()?;
    let mut differing = Vec::new();
    for (account, password) in accounts(&settings.init.owner, &secrets) {
        let stored = StoredPassword::read(session, account).await?;
        let difference = stored.difference(password).await;
        // A password that was changed by SQL stays as long as both sites have the same Secret.
        if stored.differs_from_applied(password)
            && matches!(difference, Some(Difference::NoPassword | Difference::Changed | Difference::Md5))
        {
            differing.push(secret_of(&member.config.cluster, account));
        }
    }
    Ok(differing)
}

fn secret_of(cluster: &str, account: Account<'_>) -> String {
    match account {
        Account::Superuser => names::superuser_secret(cluster),
        Account::Application(_) => names::app_secret(cluster),
    }
}

pub(super) fn accounts<'a>(owner: &'a str, secrets: &'a PasswordSecrets) -> [(Account<'a>, &'a str); 2] {
    [(Account::Superuser, &secrets.superuser.password), (Account::Application(owner), &secrets.app.password)]
}

fn describe_difference(cluster: &str, account: Account<'_>, difference: Difference) -> String {
    let secret = secret_of(cluster, account);
    let role = account.role();
    let remedy = match difference {
        Difference::NoRole => "create the role if anybody still uses the Secret".to_owned(),
        Difference::Expired => format!("extend it with ALTER ROLE {role:?} VALID UNTIL"),
        Difference::NoPassword | Difference::Changed | Difference::Md5 => {
            "store the role's password, or a new one, in the Secret".to_owned()
        }
    };
    format!("the password in the Secret {secret} does not log in as {role:?}, because {difference}: {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_described_with_cause_and_remedy() {
        assert_eq!(
            describe_difference("pg", Account::Application("app"), Difference::Changed),
            "the password in the Secret pg-app does not log in as \"app\", because the role's password was changed by \
             SQL: store the role's password, or a new one, in the Secret"
        );
        let longest = "x".repeat(63);
        let both = describe_difference(&longest, Account::Application(&longest), Difference::Md5).len() * 2;
        assert!(both < 1024, "the resource's schema has no room for {both} characters");
    }
}
