//! Java sends the name of its time zone at each login, and Debian 13 has dropped the old names.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::{Value, json};

use super::programs::{DriverPod, container};
use super::{PROGRAMS_TIMEOUT, outcomes};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::exec;
use crate::steps::{expect_condition, sql_on};
use crate::world::E2eWorld;

const OLD_NAMES: [&str; 5] = ["US/Eastern", "Asia/Calcutta", "Europe/Kiev", "America/Buenos_Aires", "CET"];
/// An alias must have the rules of its zone, in summer and in winter.
const LOCAL_TIMES: &str = "SELECT string_agg(to_char(at AT TIME ZONE zone, 'HH24:MI'), ' ' ORDER BY zone, at) \
    FROM unnest('{2027-01-15 12:00Z, 2027-07-15 12:00Z}'::timestamptz[]) at, \
    unnest('{Asia/Calcutta, US/Eastern}'::text[]) zone";

/// Fails if pgjdbc cannot log in from a JVM whose zone has an old name, directly or through the proxy.
pub(crate) async fn connect_with_old_names(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("time-zones").await?;
    let spec = json!({"instances": 2, "durability": {"whenShort": "block"}, "proxy": {}});
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    expect_condition(world, &cluster, Kind::ProxyReady, "True", "").await?;

    let containers: Vec<_> = OLD_NAMES.iter().enumerate().map(|(index, zone)| java_in(index, zone)).collect();
    let pod = DriverPod::start(world, &cluster, "java", &containers).await?;
    pod.wait_until_ended(PROGRAMS_TIMEOUT).await?;
    for (index, zone) in OLD_NAMES.iter().enumerate() {
        let lines = pod.log(&format!("java-{index}")).await?;
        ensure!(outcomes(&lines).get(&("pgjdbc", "keys")) == Some(&"ok"), "in {zone}: {lines}");
    }
    for member in ["pg-0", "pg-1"] {
        let times = sql_on(world, &cluster, member, LOCAL_TIMES).await?;
        ensure!(times == "17:30 17:30 07:00 08:00", "{member} has the local times {times}");
    }
    let list_packages = "ls /var/lib/dpkg/info/tzdata*.list";
    let package = exec(world, &namespace, "pg-0", &["sh", "-c", list_packages]).await?;
    ensure!(!package.contains("legacy"), "the image has the old names itself, so this proves nothing");
    pod.delete().await?;
    world.remove_namespace(&namespace).await
}

/// Every second JVM connects through the proxy.
fn java_in(index: usize, zone: &str) -> Value {
    const SCRIPT: &str = r#"mkdir /tmp/app && cp /app/* /tmp/app && cp "/app/$1" /tmp/app/host \
        && SECRET=/tmp/app java "-Duser.timezone=$0" -cp '/opt/drivers/java:/opt/drivers/java/*' Drivers keys"#;
    let host_key = if index.is_multiple_of(2) { "host" } else { "proxy-host" };
    let mut java = container(&format!("java-{index}"), &[zone, host_key], &json!([]));
    java["command"] = json!(["sh", "-c", SCRIPT]);
    java
}
