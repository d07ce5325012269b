//! Creates the roles, first passwords and first database of a new cluster.
//!
//! Clients must not see these objects before they are replicated. [`ha::Primary::first_record`] is the WAL
//! position that enough standbys must flush before the gate opens. So if the gate is still closed, this act
//! moves that position past its own writes (I13).
//!
//! [`crate::acts::upkeep::passwords`] applies later password changes.

use std::time::Duration;

use anyhow::Context as _;
use ha::Gate;
use postgres::Session;
use postgres::catalog::databases::close_restored_roles;
use postgres::catalog::passwords::{Account, StoredPassword, apply};
use postgres::catalog::roles::{Application, ensure_application, ensure_member_group};
use postgres::failover::promote::flush_position;

use crate::acts::upkeep::passwords::apply_secrets;
use crate::configuration::cluster_config::PasswordSecrets;
use crate::member::Member;

/// This timeout is long because `CREATE DATABASE` copies a template.
const SQL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a restore tries again to replace the original's passwords, after a pause of a second each.
const PASSWORD_RETRIES: usize = 4;

/// Whether the application's role and database exist, or existed until a user dropped them. The role's
/// password need not be current, because a changed password is applied after the gate has opened.
pub(crate) async fn is_provisioned(member: &Member, session: &Session) -> anyhow::Result<bool> {
    const BOTH_EXIST: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1::text::name)
                        AND EXISTS (SELECT FROM pg_database WHERE datname = $2::text::name)";
    let init = &member.settings()?.init;
    let exist: bool = session
        .value("look for the application's database", BOTH_EXIST, &[&init.owner, &init.database])
        .await?;
    Ok(exist || StoredPassword::read(session, Account::Application(&init.owner)).await?.was_applied())
}

/// Does not recreate an application role or database that a user has dropped.
pub(crate) async fn provision(member: &Member) -> anyhow::Result<()> {
    let session = Session::open(&member.server.layout, SQL_TIMEOUT).await?;
    ensure_member_group(&session).await?;
    // Set no passwords in a cluster that is already provisioned. Setting them would delay the clients that
    // wait for the gate, and a preloaded library may refuse the statements.
    if !is_provisioned(member, &session).await? {
        set_up_accounts(member, &session).await?;
    }
    let flushed = flush_position(&session).await?;
    member.server.facts.update(|facts| {
        facts.provisioned = true;
        if facts.gate == Gate::Closed {
            facts.first_record = facts.first_record.map(|first| first.max(flushed));
        }
    });
    Ok(())
}

/// Sets the first passwords after an import, whose role and database make the cluster look provisioned.
pub(super) async fn adopt_imported_application(member: &Member) -> anyhow::Result<()> {
    set_up_accounts(member, &Session::open(&member.server.layout, SQL_TIMEOUT).await?).await
}

/// Keeps the original's passwords out of restored data: closes the roles of resources, and gives the superuser and
/// the application's role the passwords of this cluster's Secrets.
pub(super) async fn shut_out_original_logins(member: &Member) -> anyhow::Result<()> {
    let session = Session::open(&member.server.layout, SQL_TIMEOUT).await?;
    let settings = member.settings()?;
    close_restored_roles(&session, &settings.init.owner)
        .await
        .context("the restored roles cannot be closed")?;
    // A failed request to the API server or a slow statement must not leave the original's passwords in force.
    for _ in 0..PASSWORD_RETRIES {
        if Box::pin(apply_secrets(member)).await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    // A preloaded library that refuses the statements must not prevent the restore.
    if let Err(error) = apply_secrets(member).await {
        tracing::warn!(error = format!("{error:#}"), "the passwords are applied after clients are admitted");
    }
    Ok(())
}

async fn set_up_accounts(member: &Member, session: &Session) -> anyhow::Result<()> {
    let PasswordSecrets { superuser, app } =
        member.cluster_config.get().secrets().context("the Secrets with the passwords were not read yet")?;
    let init = &member.settings()?.init;
    if !StoredPassword::read(session, Account::Superuser).await?.was_applied() {
        apply(session, Account::Superuser, &superuser.password).await?;
    }
    let application = Application { owner: init.owner.clone(), database: init.database.clone() };
    ensure_application(session, &application, &app.password).await?;
    Ok(())
}
