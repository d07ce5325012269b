//! Checks that the current CRDs accept every object that a released CRD accepted. Stored objects and
//! manifests must remain valid after an upgrade of the operator.

use serde_json::{Value, json};

use crate::samples::{assert_says, samples, text};

/// CEL rules that were added or changed since a release, but still accept everything that the release
/// accepted. A test cannot tell this from a rule's text, so these rules are listed as exceptions.
const SHOWN_TO_BE_WIDER: &[&str] = &[
    // Two released rules that now apply only once there is data, and not to `status.correctable`.
    // The first also admits a major upgrade, and its cancellation.
    "!has(self.status) || !has(self.status.systemIdentifier) || (!has(oldSelf.spec.version) || !has(self.spec.version) || self.spec.version == oldSelf.spec.version || (has(self.status.pinned) && (self.spec.version == self.status.pinned.version || (self.spec.version > self.status.pinned.version && has(self.spec.update) && has(self.spec.update.major) && self.spec.update.major.to == self.spec.version)))) || (has(self.status.correctable) && 'version' in self.status.correctable)",
    "!has(self.status) || !has(self.status.systemIdentifier) || (self.spec.bootstrap.init.database == oldSelf.spec.bootstrap.init.database && self.spec.bootstrap.init.owner == oldSelf.spec.bootstrap.init.owner && self.spec.bootstrap.init.encoding == oldSelf.spec.bootstrap.init.encoding && self.spec.bootstrap.init.locale == oldSelf.spec.bootstrap.init.locale && self.spec.bootstrap.init.dataChecksums == oldSelf.spec.bootstrap.init.dataChecksums && self.spec.bootstrap.init.walSegmentSize == oldSelf.spec.bootstrap.init.walSegmentSize && (has(self.spec.bootstrap.init.localeProvider) ? has(oldSelf.spec.bootstrap.init.localeProvider) && self.spec.bootstrap.init.localeProvider == oldSelf.spec.bootstrap.init.localeProvider : !has(oldSelf.spec.bootstrap.init.localeProvider)) && (has(self.spec.bootstrap.init.icuLocale) ? has(oldSelf.spec.bootstrap.init.icuLocale) && self.spec.bootstrap.init.icuLocale == oldSelf.spec.bootstrap.init.icuLocale : !has(oldSelf.spec.bootstrap.init.icuLocale)) && (has(self.spec.bootstrap.init.builtinLocale) ? has(oldSelf.spec.bootstrap.init.builtinLocale) && self.spec.bootstrap.init.builtinLocale == oldSelf.spec.bootstrap.init.builtinLocale : !has(oldSelf.spec.bootstrap.init.builtinLocale))) || (has(self.status.correctable) && 'bootstrap' in self.status.correctable)",
    // Replaces the keyword `minimum: 15` on the PostgreSQL version, to give a better error message.
    "self >= 15",
    // A released rule, relaxed to accept 0 instances. It also counts spares, which no release had.
    "self.durability.mode != 'quorum' || self.instances == 0 || self.instances + (has(self.pools) ? self.pools.map(pool, pool.role == 'spare' ? pool.instances : 0).sum() : 0) == 1 || self.durability.acks < self.instances + (has(self.pools) ? self.pools.map(pool, pool.role == 'spare' ? pool.instances : 0).sum() : 0)",
    // Without `text`, which no release had, this is the released `has(self.configMap) != has(self.secret)`.
    "(has(self.configMap) ? 1 : 0) + (has(self.secret) ? 1 : 0) + (has(self.text) ? 1 : 0) == 1",
    // These rules concern only fields that no released version had.
    "!has(self.credentialsKeys) || !has(self.identity)",
    "!has(self.optional) || !self.optional || !has(self.repositoryAsOf)",
    "!has(self.bootstrap.restore) || !has(self.bootstrap.restore.repositoryAsOf) || has(self.bootstrap.restore.cluster) || !has(self.bootstrap.restore.repository) || !has(self.backup) || self.backup.repositories.all(it, it.name != self.bootstrap.restore.repository || !has(it.volume))",
    "!has(self.status) || !has(self.status.systemIdentifier) || (!has(self.spec.site) || !has(oldSelf.spec.site) || self.spec.site.name == oldSelf.spec.site.name)",
    "!has(self.__import__) || !has(self.restore) || (has(self.restore.optional) && self.restore.optional)",
    "!has(self.__import__) || self.init.database != 'postgres'",
    "!has(self.__import__) || !has(self.__import__.databases) || self.__import__.databases.size() == 0 || self.__import__.databases.exists(it, (has(it.__as__) ? it.__as__ : it.name) == self.init.database)",
    "!has(self.autoGrow) || !isQuantity(self.size) || !isQuantity(self.autoGrow.limit) || !quantity(self.autoGrow.limit).isLessThan(quantity(self.size))",
    "!has(self.logicalReplication) || !self.logicalReplication.enabled || self.durability.mode != 'async'",
    "!has(self.localeProvider) || has(self.locale)",
    "!has(self.loadBalancerClass) || self.type == 'LoadBalancer'",
    "!has(self.loadBalancerSourceRanges) || self.type == 'LoadBalancer'",
    "!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'",
    "!has(self.nodePort) || self.type != 'ClusterIP'",
    "!has(self.optional) || !self.optional || !(has(self.target) || has(self.backup) || has(self.clusterUid) || has(self.cluster))",
    "!has(self.bootstrap.restore) || !has(self.bootstrap.restore.optional) || !self.bootstrap.restore.optional || !has(self.bootstrap.restore.repository) || !has(self.backup) || self.backup.repositories.all(it, it.name != self.bootstrap.restore.repository || !has(it.readOnly) || !it.readOnly)",
    "!has(self.icuLocale) || (has(self.localeProvider) && self.localeProvider == 'icu')",
    "!has(self.builtinLocale) || (has(self.localeProvider) && self.localeProvider == 'builtin')",
    "!has(self.bootstrap.restore) || has(self.bootstrap.restore.cluster) || (has(self.bootstrap.restore.repository) && has(self.backup) && self.backup.repositories.exists(it, it.name == self.bootstrap.restore.repository && has(it.encryptionSecret)))",
    "!has(self.spec.pools) || self.spec.pools.all(pool, pool.role != 'reporting' || ((!has(self.spec.services.write.name) || self.spec.services.write.name != self.metadata.name + '--' + pool.name) && (!has(self.spec.services.read.name) || self.spec.services.read.name != self.metadata.name + '--' + pool.name)))",
    "!has(self.status) || !has(self.status.systemIdentifier) || (!has(self.spec.pools) || !has(oldSelf.spec.pools) || self.spec.pools.all(pool, oldSelf.spec.pools.all(old, old.name != pool.name || old.role == pool.role)))",
    "!has(self.pools) || self.pools.all(pool, !has(pool.storage) || !isQuantity(pool.storage.size) || !isQuantity(self.storage.size) || !quantity(pool.storage.size).isLessThan(quantity(self.storage.size)))",
];

/// The same for the fields of stores and restore targets.
const WIDER_FOR_STORES: [&str; 7] = [
    // These replace patterns, to give better error messages. The third also takes names of objects.
    "self.matches('^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$')",
    "self.matches('^[A-Za-z0-9][A-Za-z0-9._-]*$')",
    "self.matches('^([0-9]{8}-[0-9]{6}F(_[0-9]{8}-[0-9]{6}[DI])?|[a-z0-9]([-.a-z0-9]*[a-z0-9])?)$')",
    // Replaces the format `date-time`, and takes every past time that a released operator could parse.
    "self.matches('^[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ]([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.,][0-9]{1,9})?([Zz]|[-+]([01][0-9]|2[0-3])(:?[0-5][0-9])?)$') && timestamp(self.substring(0, 10) + 'T00:00:00Z') < timestamp('9999-01-01T00:00:00Z')",
    // A released store has a `credentialsSecret` that is not empty, and none of the other fields.
    "(self.credentialsSecret != '') != has(self.identity)",
    "has(self.stsEndpoint) == (has(self.identity) && self.identity == 'webIdentity')",
    "!has(self.identity) || !has(self.plainHttp) || !self.plainHttp",
];

/// This rule refuses manifests that relied on the former default, on purpose. No stored object breaks it, because
/// every released schema filled the field in.
const DEMANDS_A_CHOICE: &str = "has(self.durability.whenShort) || self.durability.mode != 'quorum' || self.instances == 0 || self.instances + (has(self.pools) ? self.pools.map(pool, pool.role == 'spare' ? pool.instances : 0).sum() : 0) != self.durability.acks + 1";

/// Released patterns, each with today's pattern that accepts all that it accepted.
const WIDER_PATTERNS: [[&str; 2]; 1] = [["^[a-z_][a-z0-9_-]*$", "^[A-Za-z0-9_][A-Za-z0-9_.@-]*$"]];

/// Upper limits, which may be raised.
const MOST: [&str; 4] = ["maximum", "maxLength", "maxItems", "maxProperties"];
/// Lower limits, which may be lowered.
const LEAST: [&str; 4] = ["minimum", "minLength", "minItems", "minProperties"];
/// Constraints that may be removed, but neither added nor changed.
const EXACT: [&str; 10] = [
    "pattern",
    "format",
    "multipleOf",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "uniqueItems",
    "allOf",
    "anyOf",
    "oneOf",
    "not",
];
/// Keywords that must not change, because they decide how the API server stores and merges a field.
const FIXED: [&str; 7] = [
    "type",
    "nullable",
    "x-kubernetes-int-or-string",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-list-type",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-map-type",
];

/// Turns a schema that accepts any scalar into an int-or-string schema. Widening a released int-or-string
/// field to any scalar is compatible, so the comparison must not report it as a change.
fn without_other_scalars(schema: &Value) -> Value {
    let mut schema = schema.clone();
    // The schema for any scalar has these contradictory limits, which exclude lists and objects.
    let bounds = [("minItems", 1), ("maxItems", 0), ("minProperties", 1), ("maxProperties", 0)];
    let takes_scalars =
        schema["type"].is_null() && bounds.iter().all(|(bound, value)| schema[bound] == *value);
    if let Some(keywords) = schema.as_object_mut().filter(|_| takes_scalars) {
        keywords.retain(|keyword, _| bounds.iter().all(|(bound, _)| bound != keyword));
        keywords.remove("x-kubernetes-preserve-unknown-fields");
        keywords.insert("x-kubernetes-int-or-string".to_owned(), true.into());
    }
    schema
}

/// Lists each way in which the schema `today` accepts or stores less than the schema `released`.
fn narrowed(path: &str, released: &Value, today: &Value) -> Vec<String> {
    let was_int_or_string = released["x-kubernetes-int-or-string"] == true;
    let today = &if was_int_or_string { without_other_scalars(today) } else { today.clone() };
    let mut found = Vec::new();
    let mut differs = |what: &str| {
        found.push(format!("{path}: {what} was {} and is {}", released[what], today[what]));
    };
    for what in FIXED.into_iter().filter(|what| released[what] != today[what]) {
        differs(what);
    }
    for what in EXACT.into_iter().filter(|what| !today[what].is_null() && released[what] != today[what]) {
        if !WIDER_PATTERNS.iter().any(|[old, new]| released[what] == *old && today[what] == *new) {
            differs(what);
        }
    }
    let limit = |schema: &Value, what: &str, none: f64| schema[what].as_f64().unwrap_or(none);
    // The longest time that the operator can parse has nanoseconds and an offset.
    let implied = if released["format"] == "date-time" { 35.0 } else { f64::INFINITY };
    for what in MOST {
        let implied = if what == "maxLength" { implied } else { f64::INFINITY };
        if limit(today, what, f64::INFINITY) < limit(released, what, implied) {
            differs(what);
        }
    }
    for what in LEAST {
        if limit(today, what, f64::NEG_INFINITY) > limit(released, what, f64::NEG_INFINITY) {
            differs(what);
        }
    }
    let items = |schema: &Value, what: &str| schema[what].as_array().cloned().unwrap_or_default();
    let (before, now) = (items(released, "enum"), items(today, "enum"));
    if !now.is_empty() && (before.is_empty() || before.iter().any(|value| !now.contains(value))) {
        differs("enum");
    }
    let before = items(released, "required");
    for name in items(today, "required").iter().filter(|name| !before.contains(name)) {
        found.push(format!("{path}: {name} is required"));
    }
    let before = items(released, "x-kubernetes-validations");
    for rule in items(today, "x-kubernetes-validations").iter().map(|rule| &rule["rule"]) {
        let reviewed = rule.as_str().is_some_and(|rule| {
            SHOWN_TO_BE_WIDER.contains(&rule) || WIDER_FOR_STORES.contains(&rule) || rule == DEMANDS_A_CHOICE
        });
        if !reviewed && before.iter().all(|known| known["rule"] != *rule) {
            found.push(format!("{path}: a new rule may refuse what was taken: {rule}"));
        }
    }
    for (name, schema) in released["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        match today["properties"].get(name) {
            Some(today) => found.extend(narrowed(&path, schema, today)),
            None => found.push(format!("{path} is gone")),
        }
    }
    for inner in ["items", "additionalProperties"] {
        match (&released[inner], &today[inner]) {
            (Value::Null, Value::Null) => {}
            (released, today) if released.is_object() && today.is_object() => {
                found.extend(narrowed(&format!("{path}[]"), released, today));
            }
            (released, today) if released == today => {}
            (released, today) => found.push(format!("{path}: {inner} was {released} and is {today}")),
        }
    }
    found
}

fn schema<'a>(definition: &'a Value, version: &Value) -> &'a Value {
    let versions = definition["spec"]["versions"].as_array().expect("versions");
    let served = versions.iter().find(|there| there["name"] == *version && there["served"] == true);
    &served.expect("a released version is served for ever")["schema"]["openAPIV3Schema"]
}

#[test]
fn the_definition_takes_what_released_ones_took() {
    let today: Vec<Value> = api::crds().iter().map(|crd| serde_json::to_value(crd).unwrap()).collect();
    for sample in samples("crds") {
        let released: Value = serde_yaml::from_str(&text(&sample)).unwrap();
        let today = today.iter().find(|crd| crd["metadata"]["name"] == released["metadata"]["name"]).unwrap();
        for what in ["group", "names", "scope"] {
            assert_says(&sample, &released["spec"][what], &today["spec"][what]);
        }
        for version in released["spec"]["versions"].as_array().unwrap() {
            let found = narrowed("", schema(&released, &version["name"]), schema(today, &version["name"]));
            assert!(found.is_empty(), "{}:\n{}", sample.display(), found.join("\n"));
            let same = |there: &&Value| there["name"] == version["name"];
            let today = today["spec"]["versions"].as_array().unwrap().iter().find(same).unwrap();
            assert_says(&sample, &version["subresources"], &today["subresources"]);
        }
    }
}

#[test]
fn the_schema_leaves_when_short_to_the_user() {
    let today = serde_json::to_value(<api::PostgresCluster as kube::CustomResourceExt>::crd()).unwrap();
    let durability = &schema(&today, &json!(api::VERSION))["properties"]["spec"]["properties"]["durability"];
    assert_eq!(durability["default"], json!({"mode": "quorum", "acks": 1, "maxLag": "16Mi"}));
    assert_eq!(durability["properties"]["whenShort"].get("default"), None);
}

#[test]
fn a_narrower_schema_is_detected() {
    let released = json!({
        "type": "object",
        "required": ["size"],
        "properties": {
            "size": {"type": "string", "maxLength": 20},
            "acks": {"type": "integer", "minimum": 1, "maximum": 15},
            "mode": {"type": "string", "enum": ["quorum", "async"]},
            "hosts": {"type": "array", "items": {"type": "string", "pattern": "^[a-z]+$"}},
            "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        },
    });
    assert_eq!(narrowed("", &released, &released), [""; 0]);
    let of = |place: &str, value: Value| {
        let mut today = released.clone();
        let (parent, name) = place.rsplit_once('/').unwrap();
        let parent = today.pointer_mut(parent).unwrap().as_object_mut().unwrap();
        if value.is_null() {
            parent.remove(name);
        } else {
            parent.insert(name.to_owned(), value);
        }
        narrowed("", &released, &today).len()
    };
    for (place, value) in [
        ("/required", json!(["size", "acks"])),
        ("/properties/size", Value::Null),
        ("/properties/size/type", json!("integer")),
        ("/properties/size/maxLength", json!(19)),
        ("/properties/size/minLength", json!(1)),
        ("/properties/acks/minimum", json!(2)),
        ("/properties/mode/enum", json!(["quorum", "other"])),
        ("/properties/hosts/enum", json!(["a"])),
        ("/properties/hosts/items/pattern", json!("^[a-y]+$")),
        ("/properties/labels/additionalProperties", Value::Null),
        ("/properties/labels/additionalProperties/maxLength", json!(9)),
        ("/properties/size/x-kubernetes-validations", json!([{"rule": "self != ''"}])),
    ] {
        assert_eq!(of(place, value.clone()), 1, "{place}: {value}");
    }
    for (place, value) in [
        ("/required", Value::Null),
        ("/properties/new", json!({"type": "string", "maxLength": 1})),
        ("/properties/size/maxLength", Value::Null),
        ("/properties/acks/maximum", json!(16)),
        ("/properties/mode/enum", json!(["quorum", "async", "other"])),
        ("/properties/hosts/items/pattern", Value::Null),
    ] {
        assert_eq!(of(place, value.clone()), 0, "{place}: {value}");
    }
}
