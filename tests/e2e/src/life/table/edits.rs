//! Edits of the manifest. They return at once, because the judges compare the members with the spec.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Allowance, Effect, Entry, EntryKind, Sign};
use crate::life::expected::{Expected, ExpectedSite, WHEN_SHORT};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "parameter",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[Allowance::Switchover],
        shows: &[Sign::Promotion],
        run: |life, dice| Box::pin(edit_one_of(life, dice, parameter_edits)),
    },
    Entry {
        name: "memory",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[Allowance::Switchover],
        shows: &[Sign::PodTerminates, Sign::PodStarts, Sign::Promotion],
        run: |life, dice| Box::pin(edit_one_of(life, dice, memory_edits)),
    },
    Entry {
        name: "pool",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| !pool_edits(expected).is_empty(),
        allows: &[Allowance::Switchover],
        shows: &[Sign::PodTerminates, Sign::PodStarts],
        run: |life, dice| Box::pin(edit_one_of(life, dice, pool_edits)),
    },
    Entry {
        name: "feature",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[Allowance::Switchover],
        shows: &[Sign::Promotion],
        run: |life, dice| Box::pin(edit_one_of(life, dice, feature_edits)),
    },
    Entry {
        name: "undo",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| expected.undo.is_some(),
        allows: &[Allowance::Switchover],
        shows: &[Sign::PodTerminates, Sign::Promotion],
        run: |life, dice| Box::pin(edit_one_of(life, dice, |it| it.undo.iter().cloned().collect())),
    },
];

/// The sites may differ in these fields. The manual asks for every other edit at both.
const FIELDS_OF_ONE_SITE: [&str; 3] = ["instances", "pools", "storage"];

/// Each of these needs a restart. All but the last must not be lower on a standby than on its primary.
const PARAMETERS: [(&str, [&str; 3]); 4] = [
    ("max_connections", ["80", "120", "150"]),
    ("max_locks_per_transaction", ["48", "96", "160"]),
    ("max_worker_processes", ["10", "12", "14"]),
    ("shared_buffers", ["48MB", "64MB", "96MB"]),
];

async fn edit_one_of(life: &Life<'_>, mut dice: Dice, edits: fn(&Expected) -> Vec<Value>) -> Result<Effect> {
    let expected = life.expected();
    let change = dice.pick(edits(&expected)).context("no such edit is possible")?;
    // The manual drops the slots first. Otherwise the spec is refused, and the round's other entry waits.
    if change.get("logicalReplication").is_some_and(|it| it["enabled"] != true) {
        let unsubscribe = async || life.clients.subscriber.unsubscribe(life.world, &life.cluster()).await;
        life.retry("the slot is dropped", unsubscribe).await?;
    }
    let is_shared = FIELDS_OF_ONE_SITE.iter().all(|field| change.get(field).is_none());
    match expected.partner().filter(|_| is_shared) {
        // Both expected manifests change before the first wait, so no other edit comes between them.
        Some(partner) => tokio::try_join!(life.edit_at(partner, &change), life.edit(&change)).map(drop)?,
        None => life.edit(&change).await?,
    }
    Ok(Effect::Taken)
}

fn parameter_edits(expected: &Expected) -> Vec<Value> {
    let present = &expected.spec()["postgres"]["parameters"];
    let settings = PARAMETERS.into_iter().flat_map(|(name, values)| values.map(|value| (name, value)));
    let others = settings.filter(|(name, value)| present[name] != *value);
    others.map(|(name, value)| json!({"postgres": {"parameters": {name: value}}})).collect()
}

fn memory_edits(expected: &Expected) -> Vec<Value> {
    let present = &expected.spec()["resources"]["limits"]["memory"];
    let others = ["640Mi", "768Mi", "896Mi"].into_iter().filter(|limit| present != limit);
    others.map(|limit| json!({"resources": {"limits": {"memory": limit}}})).collect()
}

/// Removes or adds one pool. Its name is its role, so a pool that returns finds its old volume.
fn pool_edits(expected: &Expected) -> Vec<Value> {
    let present = expected.site().pools();
    let toggle = |pool: Value| {
        let mut pools: Vec<Value> = present.iter().filter(|it| it["name"] != pool["name"]).cloned().collect();
        if pools.len() == present.len() {
            if expected.room() == 0 {
                return None;
            }
            pools.push(pool);
        }
        Some(json!({"pools": pools}))
    };
    crate::life::setup::possible_pools(expected.has_partner()).into_iter().filter_map(toggle).collect()
}

/// Each edit turns one feature on if it is off, and off if it is on.
fn feature_edits(expected: &Expected) -> Vec<Value> {
    let spec = expected.spec();
    let libraries = spec["postgres"]["sharedPreloadLibraries"].is_null().then_some(["pg_stat_statements"]);
    let mut edits = vec![
        json!({"durability": {"acrossZones": spec["durability"]["acrossZones"] != true}}),
        json!({"postgres": {"sharedPreloadLibraries": libraries}}),
    ];
    for mode in ["session", "transaction"] {
        let proxy = (spec["proxy"]["mode"] != mode).then(|| json!({"mode": mode, "gracePeriod": "10s"}));
        edits.push(json!({"proxy": proxy}));
    }
    let may_omit = !expected.sites.iter().any(ExpectedSite::must_state_when_short);
    let present = spec["durability"]["whenShort"].as_str();
    let values = WHEN_SHORT.into_iter().filter(|value| *value != present && (may_omit || value.is_some()));
    edits.extend(values.map(|value| json!({"durability": {"whenShort": value}})));
    // Slots do not move to another site.
    if !expected.has_partner() {
        let logical = spec["logicalReplication"].is_null().then(|| json!({"enabled": true}));
        edits.push(json!({"logicalReplication": logical}));
    }
    edits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::life::expected::MOST_MEMBERS;
    use crate::life::setup::draw_first_state;

    #[test]
    fn each_edit_changes_the_spec_and_keeps_the_cluster_small() {
        let parse =
            |spec: &Value| json!(serde_json::from_value::<api::PostgresClusterSpec>(spec.clone()).unwrap());
        for seed in 0..40 {
            let mut dice = Dice::new(seed);
            let mut expected = draw_first_state(&mut dice, seed % 2 == 0);
            for edits in [parameter_edits, memory_edits, pool_edits, feature_edits].repeat(10) {
                let Some(change) = dice.pick(edits(&expected)) else { continue };
                let before = parse(expected.spec());
                expected.sites[0].edit(&change, "block");
                for site in &expected.sites {
                    let is_stated = site.manifest["spec"]["durability"]["whenShort"].is_string();
                    assert!(is_stated || site.electable() != 2, "{change} gives {}", site.manifest);
                }
                assert_ne!(parse(expected.spec()), before, "{change}");
                assert!(expected.sites.iter().map(ExpectedSite::members).sum::<u64>() <= MOST_MEMBERS);
            }
        }
    }
}
