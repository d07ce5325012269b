//! Tests that the API server refuses invalid manifests, and checks the error message that the user sees.
//!
//! Fails if the CRD lacks a validation rule, or if a message does not name the invalid field.

use anyhow::{Context, Result, ensure};
use kube::api::{Patch, PatchParams, PostParams, ValidationDirective};
use serde_json::{Value, json};

use crate::cluster::{FORM_TIMEOUT, clusters, merge};
use crate::snapshot::ClusterSnapshot;
use crate::world::E2eWorld;

/// A merge patch, and words that the refusal must contain.
type Case = (Value, &'static [&'static str]);

/// Returns spec patches that each make a new, minimal cluster invalid.
fn bad_specs() -> Vec<Case> {
    vec![
        (json!({"storage": null}), &["spec.storage", "Required"]),
        (json!({"storage": {"size": "10Mi"}}), &["storage.size", "256Mi", "10Gi"]),
        (json!({"storage": {"size": "ten"}}), &["storage.size", "256Mi or more, such as 10Gi"]),
        (json!({"version": 14}), &["spec.version", "write 15 or later", "restore it into a new cluster"]),
        (json!({"version": 20}), &["spec.version", "19"]),
        (json!({"version": "seventeen"}), &["spec.version", "numeric"]),
        (json!({"instances": -1}), &["spec.instances", "greater than or equal to 0"]),
        (json!({"instances": 17}), &["spec.instances", "16"]),
        (json!({"durability": {"mode": "sync"}}), &["spec.durability.mode", "quorum", "async"]),
        (json!({"durability": {"acks": 3}}), &["durability.acks", "write instances - 1 or less"]),
        (json!({"durability": {"acks": 0}}), &["spec.durability.acks", "1"]),
        (json!({"durability": {"whenShort": "panic"}}), &["whenShort", "continue", "block"]),
        (json!({"instances": 2}), &["whenShort", "continue", "block"]),
        (json!({"durability": {"acks": 2}}), &["whenShort", "continue", "block"]),
        (
            json!({"instances": 1, "pools": [{"name": "spare", "role": "spare"}]}),
            &["whenShort", "continue", "block"],
        ),
        (json!({"failover": {"detection": "100ms"}}), &["failover.detection", "500ms to 60s"]),
        (json!({"failover": {"detection": "2"}}), &["failover.detection", "500ms to 60s, such as 2s"]),
        (
            json!({"failover": {"detection": "9s"}}),
            &["failover.shrinkAfter", "must be longer than failover.detection"],
        ),
        (
            json!({"postgres": {"parameters": {"fsync": "off"}}}),
            &["fsync", "belongs to the operator; remove it"],
        ),
        (
            json!({"postgres": {"parameters": {"synchronous_standby_names": ""}}}),
            &["synchronous_standby_names", "set spec.durability instead"],
        ),
        (
            json!({"postgres": {"parameters": {"ssl_min_protocol_version": "TLSv1.3"}}}),
            &["set spec.postgres.minTlsVersion instead"],
        ),
        (json!({"postgres": {"minTlsVersion": 1.3}}), &["minTlsVersion", "string"]),
        (as_of(&json!({"optional": true})), &["excludes repositoryAsOf"]),
        (as_of(&json!({})), &["repositoryAsOf", "a volume keeps none"]),
        (as_of(&json!({"repositoryAsOf": "yesterday"})), &["repositoryAsOf: write a date"]),
        (json!({"postgres": {"parameters": {"work_mem": "1MB\nfsync = off"}}}), &["work_mem"]),
        (
            json!({"postgres": {"hba": ["everybody"]}}),
            &["postgres.hba", "begins with host", "such as hostssl"],
        ),
        (
            json!({"postgres": {"sharedPreloadLibraries": ["a b"]}}),
            &["sharedPreloadLibraries", "should match"],
        ),
        (
            json!({"services": {"write": {"name": "x"}, "read": {"name": "x"}}}),
            &["write.name and read.name must differ"],
        ),
        (
            json!({"services": {"write": {"name": "bad-pods"}}}),
            &["services.write.name", "choose another name"],
        ),
        (
            json!({"bootstrap": {"init": {"owner": "postgres"}}}),
            &["bootstrap.init.owner", "write for example app"],
        ),
        (
            json!({"bootstrap": {"init": {"database": "template0"}}}),
            &["bootstrap.init.database", "write for example app"],
        ),
        (
            json!({"bootstrap": {"init": {"walSegmentSize": "64Mi"}}}),
            &["bootstrap.init.walSegmentSize", "write for example 16Mi"],
        ),
        (
            json!({"bootstrap": {"init": {"sql": [{}]}}}),
            &["bootstrap.init.sql", "write for example configMap"],
        ),
        (json!({"image": "Not An Image"}), &["image", "such as registry.example/postgres"]),
        (json!({"imagePullPolicy": "Sometimes"}), &["imagePullPolicy", "IfNotPresent"]),
        (json!({"securityContext": {"runAsUser": 0}}), &["runAsUser", "greater than or equal to 1"]),
        (json!({"deletionPolicy": "Keep"}), &["deletionPolicy", "Retain", "Delete"]),
        (json!({"instnces": 5}), &["instnces"]),
    ]
}

fn at_creation() -> Vec<Case> {
    let mut cases: Vec<Case> = bad_specs().into_iter().map(within_spec).collect();
    cases.push((json!({"metadata": {"name": "has.a.dot"}}), &["metadata.name", "such as orders-db"]));
    cases.push((json!({"metadata": {"name": "n".repeat(41)}}), &["metadata.name", "at most 40 characters"]));
    cases
}

fn within_spec((spec, words): Case) -> Case {
    (json!({"spec": spec}), words)
}

/// Returns spec patches that must be refused for an existing three-member cluster of the default version.
fn bad_spec_changes() -> Vec<Case> {
    vec![
        (json!({"bootstrap": {"init": {"database": "other"}}}), &["bootstrap", "use SQL instead"]),
        (
            json!({"instances": 1, "durability": {"acks": 2}, "failover": {"fence": "0s"}}),
            &["failover.fence", "1s to 60s, such as 3s"],
        ),
    ]
}

/// Tries all cases as dry runs.
pub(crate) async fn refused(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    // The rules on fixed fields read the operator's part of the status, which can lag behind the members' part.
    let are_fixed = |seen: &ClusterSnapshot| {
        let status = seen.cluster.as_ref().and_then(|cluster| cluster.status.as_ref());
        status.is_some_and(|status| {
            status.operator.system_identifier.is_some() && status.operator.correctable.is_empty()
        })
    };
    cluster.wait_until(world, "no field is correctable", FORM_TIMEOUT, are_fixed).await?;
    let objects = clusters(world, &cluster.namespace);
    let mut outcomes = Vec::new();

    let minimal = json!({
        "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
        "metadata": {"name": "bad", "namespace": cluster.namespace}, "spec": {"storage": {"size": "1Gi"}},
    });
    let dry = PostParams { dry_run: true, ..PostParams::default() };
    objects.create(&dry, &serde_json::from_value(minimal.clone())?).await.context("the smallest manifest")?;
    for (change, pieces) in at_creation() {
        let mut manifest = minimal.clone();
        merge(&mut manifest, &change);
        // Validate strictly like kubectl, so that unknown fields are errors. `PostParams` has no option for
        // strict validation, so use server-side apply instead of `create`.
        let name = manifest["metadata"]["name"].as_str().unwrap_or("bad").to_owned();
        let strict = PatchParams {
            dry_run: true,
            field_validation: Some(ValidationDirective::Strict),
            ..PatchParams::apply("matriarch-e2e")
        };
        let outcome = objects.patch(&name, &strict, &Patch::Apply(&manifest)).await;
        outcomes.push(unexpected_outcome(&change, pieces, outcome.map(drop)));
    }
    for (change, pieces) in bad_spec_changes().into_iter().map(within_spec) {
        let dry = PatchParams { dry_run: true, ..PatchParams::default() };
        let outcome = objects.patch(&cluster.name, &dry, &Patch::Merge(&change)).await;
        outcomes.push(unexpected_outcome(&change, pieces, outcome.map(drop)));
    }
    let cases = outcomes.len();
    let wrong: Vec<String> = outcomes.into_iter().flatten().collect();
    ensure!(wrong.is_empty(), "{} of {cases} cases:\n  {}", wrong.len(), wrong.join("\n  "));
    world.say(format!("{cases} manifests refused, each with its message"));
    Ok(())
}

fn unexpected_outcome(change: &Value, pieces: &[&str], outcome: kube::Result<()>) -> Option<String> {
    match outcome {
        Ok(()) => Some(format!("{change} was accepted")),
        Err(kube::Error::Api(status)) if pieces.iter().all(|piece| status.message.contains(piece)) => None,
        Err(error) => Some(format!("{change}: expected {pieces:?} in: {error}")),
    }
}

/// A restore from an earlier state of a backup volume, with this change to `bootstrap.restore`.
fn as_of(change: &Value) -> Value {
    let mut restore = json!({"repository": "local", "repositoryAsOf": "2026-12-24T15:30:00Z"});
    crate::cluster::merge(&mut restore, change);
    let repository = json!({"name": "local", "encryptionSecret": "key", "volume": {"size": "1Gi"}});
    json!({"backup": {"repositories": [repository]}, "bootstrap": {"restore": restore}})
}
