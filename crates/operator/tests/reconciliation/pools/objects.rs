//! The objects that pools get.

use api::{Phase, settings::PoolSettings};
use operator::{
    build::secrets::{ClusterAddress, Login, text},
    dereference::claims,
};
use serde_json::json;

use super::{Model, dead, one_of_each};

#[test]
fn adding_pools_changes_neither_the_default_pool_nor_its_counts() {
    let mut it = Model::with_pools(&json!([]));
    let before = it.objects.stateful_set.clone();
    it.edit(&json!({"pools": one_of_each()}));
    it.settle();
    assert_eq!(it.pods(), ["pg-0", "pg-1", "pg-2", "pg--rep-0", "pg--shadow-0", "pg--spare-0"]);
    assert_eq!(it.objects.stateful_set, before, "not even the shadow's larger volume counts");
    assert!(it.deleted.is_empty());
    let status = it.status();
    assert_eq!(
        (status.operator.instances, status.operator.ready_instances, status.operator.phase),
        (Some(3), Some(3), Some(Phase::Healthy))
    );
}

#[test]
fn members_get_their_role_and_their_pools_settings() {
    let mut it = Model::with_pools(&one_of_each());
    it.edit(&json!({"failover": {"priorities": {"pg--spare-0": -5}}}));
    let settings = it.step().settings;
    let plan = |pod: &str| {
        let plan = &settings.members[pod];
        (plan.pool.as_str(), plan.electable, plan.serves_reads, plan.priority)
    };
    assert_eq!(plan("pg-1"), ("default", true, true, 0));
    assert_eq!(plan("pg--spare-0"), ("spare", true, false, -5));
    assert_eq!(plan("pg--rep-0"), ("rep", false, false, 0));
    assert_eq!(plan("pg--shadow-0"), ("shadow", false, false, 0));
    assert_eq!(settings.pools["rep"].parameters["work_mem"], "256MB");
    let shadow =
        PoolSettings { storage_bytes: Some(80 << 30), delay_ms: Some(3_600_000), ..PoolSettings::default() };
    assert_eq!(settings.pools["shadow"], shadow);
    let pod = json!(it.objects.pod("pg--shadow-0").unwrap());
    let environment = pod["spec"]["containers"][0]["env"].as_array().unwrap();
    assert!(environment.contains(&json!({"name": "MATRIARCH_POOL", "value": "shadow"})));
    assert!(environment.contains(&json!({"name": "MATRIARCH_POOL_ROLE", "value": "delayed"})));
    assert_eq!(pod["metadata"]["labels"]["matriarch.dev/pool"], "shadow");
}

#[test]
fn shared_objects_cover_all_pools_and_passive_pools_have_their_own_budget() {
    let desired = Model::with_pools(&one_of_each()).decide();
    let objects = desired.objects.as_ref().unwrap();
    assert_eq!(json!(objects.headless)["spec"]["selector"], json!({"matriarch.dev/cluster": "pg"}));
    let policy = json!(objects.network_policy);
    assert_eq!(
        policy["spec"]["podSelector"]["matchExpressions"][0]["values"],
        json!(["default", "rep", "shadow", "spare"])
    );
    let budget = json!(objects.disruption_budget);
    assert_eq!(budget["spec"]["selector"]["matchExpressions"][0]["values"], json!(["default", "spare"]));
    let own = desired.members.pools.iter().filter(|(_, pool)| pool.disruption_budget.is_some());
    assert_eq!(own.map(|(id, _)| id.name()).collect::<Vec<_>>(), ["rep", "shadow"]);
    let role = json!(objects.role).to_string();
    assert!(["pg--rep-0", "pg--shadow-0", "pg--spare-0"].iter().all(|pod| role.contains(pod)), "{role}");
}

#[test]
fn a_reporting_pool_has_a_service_a_certificate_name_and_keys_in_the_secrets() {
    let mut it = Model::with_pools(&json!([]));
    let issued = it.decide().objects.unwrap().certificates;
    let existing = &mut it.objects.certificates;
    (existing.authority, existing.server) = (Some(issued.authority), Some(issued.server.clone()));
    assert_eq!(it.decide().objects.unwrap().certificates.server.data, issued.server.data);
    it.edit(&json!({"pools": one_of_each()}));
    let objects = it.decide().objects.unwrap();
    assert_ne!(objects.certificates.server.data, issued.server.data, "it has more names");
    let [service] = objects.reporting.try_into().unwrap();
    assert_eq!(service.metadata.name.as_deref(), Some("pg--rep"));
    assert_eq!(
        json!(service)["spec"]["selector"],
        json!({"matriarch.dev/cluster": "pg", "matriarch.dev/pool": "rep"})
    );
    assert_eq!(text(objects.app.as_ref().unwrap(), "pool-rep-host").unwrap(), "pg--rep.shop.svc");
    assert_eq!(text(objects.app.as_ref().unwrap(), "pool-shadow-host"), None);
    let address = ClusterAddress::from_app_secret(objects.app.as_ref().unwrap(), &it.cluster.spec).unwrap();
    let of_role = Login { user: "bi", password: "pw", database: "app" }.entries(&address);
    assert_eq!(of_role["pool-rep-uri"].0, b"postgresql://bi:pw@pg--rep.shop.svc:5432/app?sslmode=require");
}

#[test]
fn each_pool_has_its_own_volume_size() {
    let mut it = Model::with_pools(&one_of_each());
    let size = |it: &Model, pool| {
        claims::request(claims::claim_template(it.set(pool).unwrap()).unwrap()).unwrap().to_string()
    };
    assert_eq!([size(&it, "rep"), size(&it, "shadow")], ["10Gi", "80Gi"]);
    let mut pools = one_of_each();
    pools[2]["storage"]["size"] = json!("90Gi");
    pools.as_array_mut().unwrap().remove(0);
    it.edit(&json!({"pools": pools, "storage": {"size": "20Gi"}}));
    let resized = it.decide().objects.unwrap().resized_claims;
    let resized =
        resized.iter().map(|(claim, size, _)| format!("{} {size}", claim.metadata.name.as_ref().unwrap()));
    let of_pools: Vec<String> = resized.filter(|it| it.contains("--")).collect();
    assert_eq!(
        of_pools,
        ["pgdata-pg--shadow-0 90Gi", "pgdata-pg--spare-0 20Gi"],
        "a removed pool's claims stay"
    );
}

#[test]
fn a_rotation_waits_for_all_pools_but_not_for_a_dead_passive_member() {
    let mut it = Model::with_pools(&one_of_each());
    it.break_pod("pg--spare-0", dead());
    it.break_pod("pg--shadow-0", dead());
    let awaited: Vec<String> = it.observe().facts.certificates.into_keys().collect();
    assert_eq!(awaited, ["pg--rep-0", "pg--spare-0", "pg-0", "pg-1", "pg-2"]);
}
