//! Prints the RBAC rules of the members of a sample cluster with backups, as input for `cargo xtask rights`.

use anyhow::Context as _;
use operator::{
    build::{backup, rbac},
    config::Defaults,
    validate::{choices::EarlierChoices, validate_spec},
};

fn main() -> anyhow::Result<()> {
    let cluster = serde_json::from_value(serde_json::json!({
        "apiVersion": "matriarch.dev/v1alpha1",
        "kind": "PostgresCluster",
        "metadata": {"name": "pg", "namespace": "default", "uid": "pg"},
        "spec": {"storage": {"size": "1Gi"}, "backup": {"repositories": [
            {"name": "main", "s3": {"bucket": "backups", "endpoint": "s3.example", "credentialsSecret": "pg-s3"}},
        ]}},
    }))?;
    let defaults = Defaults {
        images: [(17, "postgres:17".to_owned())].into(),
        major: 17,
        agent_image: "matriarch".to_owned(),
        allow_host_access: false,
        platform: operator::config::Platform::default(),
    };
    let cluster = validate_spec(&cluster, None, &defaults, &EarlierChoices::default())?;
    let mut role = rbac::role(&cluster, &(0..3).map(|ordinal| api::names::pod("pg", ordinal)).collect());
    backup::allow_secrets(&mut role, &cluster);
    println!("{}", serde_json::to_string(&role.rules.context("the Role has no rules")?)?);
    Ok(())
}
