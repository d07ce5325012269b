//! Mistakes that prevent the first primary: each is reported in a condition, and one edit corrects it.

use anyhow::Result;
use api::conditions::types;
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM, HEAL};
use crate::wait;
use crate::world::World;

/// A case: name of the cluster, mistake in its spec, condition that reports it, words of the message, and the
/// correction.
type Case = (&'static str, Value, &'static str, &'static [&'static str], Value);

fn cases() -> Vec<Case> {
    let init = |init: Value| json!({"bootstrap": {"init": init}});
    let buffers = |value: &str| json!({"postgres": {"parameters": {"shared_buffers": value}}});
    let libraries = |names: &[&str]| json!({"postgres": {"sharedPreloadLibraries": names}});
    vec![
        (
            "major",
            json!({"image": "rig.test/pg:18"}),
            types::READY,
            &["the image has PostgreSQL 18", "set version: 18"],
            json!({"version": 18}),
        ),
        (
            "unit",
            buffers("256Mi"),
            types::SPEC_VALID,
            &["shared_buffers", "256Mi", "correct spec.postgres.parameters"],
            buffers("64MB"),
        ),
        (
            "library",
            libraries(&["not_there"]),
            types::SPEC_VALID,
            &["could not access file", "not_there"],
            libraries(&["pg_stat_statements"]),
        ),
        (
            "locale",
            init(json!({"locale": "en_US.UTF-8"})),
            types::READY,
            &["invalid locale name", "en_US.UTF-8", "correct spec.bootstrap.init"],
            init(json!({"locale": "C.UTF-8"})),
        ),
        (
            "sql",
            init(json!({"sql": [{"configMap": {"name": "not-there", "key": "a"}}]})),
            types::READY,
            // The operator needs the right to read ConfigMaps for this message.
            &["there is no ConfigMap not-there", "spec.bootstrap.init.sql"],
            init(json!({"sql": null})),
        ),
    ]
}

/// Creates all clusters at once, and one whose database is called `postgres`.
///
/// Fails if an error appears only in a pod's log, or a correction is refused or not applied by the members.
pub(crate) async fn corrected(world: &World) -> Result<()> {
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
        let what = format!("{} is told what is wrong", cluster.name);
        let (message, _) = wait::until(&what, HEAL, async || {
            let told = cluster.look(world).await?.condition(condition);
            Ok(match told {
                Some((status, _, message))
                    if status == "False" && words.iter().all(|word| message.contains(word)) =>
                {
                    Ok(message)
                }
                other => Err(format!("{other:?}")),
            })
        })
        .await?;
        world.say(format!("{}: {message}", cluster.name));
        cluster.patch(world, &json!({"spec": right})).await?;
    }
    plain.whole(world, 1, FORM).await?;
    for (cluster, ..) in &clusters {
        cluster.whole(world, 1, FORM).await?;
    }
    world.remove_namespace(&namespace).await
}
