//! Operations that replace the application's password or the certificate authority.

use anyhow::Result;
use api::health::Kind;
use api::names;
use api::requests::{Request as _, RotateCa};
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Effect, Entry, EntryKind, Sign};
use crate::life::expected::CLUSTER;
use crate::steps::{delete_if_present, read_secret};
use crate::wait;
use crate::world::{merge_patch, now};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "new-password",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, dice| Box::pin(change_password(life, dice)),
    },
    Entry {
        name: "new-ca",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, _| Box::pin(rotate_authority(life)),
    },
];

/// The judges then demand writes of a client that has logged in with the new URI.
async fn change_password(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let expected = life.expected();
    let name = names::app_secret(CLUSTER);
    let read_uri = async || read_secret(life.world, &expected.site().namespace, &name, "libpq-uri").await;
    let old = life.retry("the Secret is read", &read_uri).await?;
    // Two sites need the same password, so the operator cannot choose it.
    let is_generated = !expected.has_partner() && dice.one_in(2);
    let chosen = json!({"stringData": {"password": format!("only-for-tests-{}", now())}});
    for site in &expected.sites {
        let secrets = life.world.api::<Secret>(&site.namespace);
        if is_generated {
            life.retry("the Secret is deleted", async || delete_if_present(&secrets, &name).await).await?;
        } else {
            let store = async || Ok(merge_patch(&secrets, &name, &chosen).await?);
            life.retry("the password is stored", store).await?;
        }
    }
    life.reach_milestone();
    let is_new = async || wait::when(read_uri().await? != old, || "it has the old one".to_owned());
    life.until("the Secret has a new URI", is_new).await?;
    Ok(Effect::Taken)
}

/// Returns when the new authority signs, which is the milestone. The judges wait for the rotation's end.
async fn rotate_authority(life: &Life<'_>) -> Result<Effect> {
    let cluster = life.cluster();
    let name = names::ca_secret(CLUSTER);
    let read_authority = async || read_secret(life.world, &cluster.namespace, &name, "ca.crt").await;
    let old = life.retry("the authority is read", &read_authority).await?;
    let request = RotateCa(now().to_string());
    life.until("a new authority signs", async || {
        if read_authority().await? != old {
            return Ok(Ok(()));
        }
        let seen = cluster.snapshot(life.world).await?;
        // The request is repeated if the round's other entry has deleted the cluster that had it.
        if seen.cluster.as_ref().and_then(RotateCa::of).as_ref() != Some(&request) {
            cluster.patch(life.world, &request.patch()).await?;
        }
        Ok(Err(seen.condition(Kind::CertificatesValid).map_or_default(|it| it.message.clone())))
    })
    .await?;
    life.reach_milestone();
    Ok(Effect::Taken)
}
