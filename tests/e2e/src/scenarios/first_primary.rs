//! Tests mistakes in the spec that keep a new cluster from starting its first primary. A condition must
//! report each mistake, and a single edit of the spec must correct it.

use anyhow::{Context, Result};
use api::health::Kind;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::world::E2eWorld;

/// The fields are: cluster name, faulty spec, type of the condition that reports the mistake, words that the
/// condition's message must contain, and the patch that corrects the spec.
type Case = (&'static str, Value, Kind, &'static [&'static str], Value);

fn cases() -> Vec<Case> {
    let init = |init: Value| json!({"bootstrap": {"init": init}});
    let buffers = |value: &str| json!({"postgres": {"parameters": {"shared_buffers": value}}});
    let libraries = |names: &[&str]| json!({"postgres": {"sharedPreloadLibraries": names}});
    vec![
        (
            "major",
            json!({"image": "rig.test/pg:18"}),
            Kind::Ready,
            &["the image has PostgreSQL 18", "set version: 18"],
            json!({"version": 18}),
        ),
        (
            "unit",
            buffers("256Mi"),
            Kind::SpecValid,
            &["shared_buffers", "256Mi", "correct spec.postgres.parameters"],
            buffers("64MB"),
        ),
        (
            "library",
            libraries(&["not_there"]),
            Kind::SpecValid,
            &["could not access file", "not_there"],
            libraries(&["pg_stat_statements"]),
        ),
        (
            "locale",
            init(json!({"locale": "de_DE.UTF-8"})),
            Kind::Ready,
            &["invalid locale name", "de_DE.UTF-8", "correct spec.bootstrap.init"],
            init(json!({"locale": "C.UTF-8"})),
        ),
        (
            "sql",
            init(json!({"sql": [{"configMap": {"name": "not-there", "key": "a"}}]})),
            Kind::Ready,
            // The operator can produce this message only if it has permission to read ConfigMaps.
            &["there is no ConfigMap not-there", "spec.bootstrap.init.sql"],
            init(json!({"sql": null})),
        ),
    ]
}

/// Creates one cluster per case, all at once. One more cluster asks for the database `postgres`, which always
/// exists. That is no mistake, so this cluster must start without a correction.
///
/// Fails if an error appears only in a pod's log, or if a correction is refused or never takes effect.
pub(crate) async fn corrected(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("corrections").await?;
    let made = async |name: &str, spec: &Value| {
        let change = json!({"metadata": {"name": name}, "spec": spec});
        Cluster::from_example(world, &namespace, "single-instance.yaml", &change).await
    };
    let plain = made("pg", &json!({"bootstrap": {"init": {"database": "postgres"}}})).await?;
    let mut clusters = Vec::new();
    for (name, wrong, condition, words, right) in cases() {
        clusters.push((made(name, &wrong).await?, condition, words, right));
    }
    for (cluster, condition, words, right) in &clusters {
        let explains =
            |it: &Condition| it.status == "False" && words.iter().all(|word| it.message.contains(word));
        let reported = cluster.wait_for_condition(world, *condition, explains).await;
        let reported = reported.with_context(|| format!("{} does not report its mistake", cluster.name))?;
        world.say(format!("{}: {}", cluster.name, reported.message));
        cluster.patch(world, &json!({"spec": right})).await?;
    }
    plain.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    for (cluster, ..) in &clusters {
        cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    }
    world.remove_namespace(&namespace).await
}
