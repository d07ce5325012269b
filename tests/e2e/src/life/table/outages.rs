//! Faults that last for a drawn time. Each shows by a probe that what it has broken does not answer.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names::paths;

use crate::faults::{self, MemberDisk, Victim, exec};
use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Effect, Entry, EntryKind};
use crate::policies::Denial;

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "node-power",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(hurt_node(life, dice, Supply::Power)),
    },
    Entry {
        name: "node-network",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(hurt_node(life, dice, Supply::Network)),
    },
    Entry {
        name: "volume-hangs",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(hang_volume(life, dice)),
    },
    Entry {
        name: "volume-slows",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(slow_down_volume(life, dice)),
    },
    Entry {
        name: "store-refuses",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(block_stores(life, dice, Denial::Reject)),
    },
    Entry {
        name: "store-silent",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(block_stores(life, dice, Denial::Drop)),
    },
    Entry {
        name: "dns-silent",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(silence_dns(life, dice)),
    },
    Entry {
        name: "api-stops",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(stop_api(life, dice)),
    },
];

/// The faults that can keep the members from every repository.
pub(super) const HIDE_STORES: [&str; 3] = ["store-refuses", "store-silent", "dns-silent"];

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
enum Supply {
    Power,
    Network,
}

/// Lets the fault last for one of these times, and fails if `probe` succeeds in spite of it.
async fn hold<T>(
    life: &Life<'_>,
    mut dice: Dice,
    seconds: [u64; 3],
    probe: impl Future<Output = Result<T>>,
) -> Result<Effect> {
    let time = Duration::from_secs(dice.pick(seconds).unwrap_or_default());
    life.say(format!("the fault lasts for {time:?}"));
    let end = tokio::time::Instant::now() + time;
    let answer = tokio::time::timeout(PROBE_TIMEOUT, Box::pin(probe)).await;
    ensure!(!matches!(answer, Ok(Ok(_))), "the fault has no effect: its probe has succeeded");
    tokio::time::sleep_until(end).await;
    Ok(Effect::Taken)
}

/// Runs a command in any member that is ready.
async fn probe_from_member(life: &Life<'_>, command: &[&str]) -> Result<String> {
    let seen = life.snapshot().await?;
    let member = seen.pods().find(|pod| pod.ready).context("no member is ready")?;
    exec(life.world, &life.cluster().namespace, &member.name, command).await
}

/// Prefers the primary's node, and then that of any member.
async fn hurt_node(life: &Life<'_>, mut dice: Dice, supply: Supply) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let may_fail = |node: &String| *node != life.spared_node;
    let of_primary = seen.leader_pod().ok().and_then(|pod| pod.node.clone()).filter(may_fail);
    let of_member = dice.pick(seen.pods().filter_map(|pod| pod.node.clone()).filter(may_fail));
    let Some(node) = of_primary.filter(|_| dice.one_in(2)).or(of_member) else {
        return Ok(Effect::Missed("no member runs on a node that may fail".to_owned()));
    };
    life.say(format!("{node} loses its {supply:?}"));
    match supply {
        Supply::Power => faults::cut_power(life.world, &node).await?,
        Supply::Network => faults::cut(life.world, &node).await?,
    }
    let kubelet = format!("/api/v1/nodes/{node}/proxy/healthz");
    // The longest time outlasts the 30 s for which an election waits for all members under `whenShort: continue`.
    hold(life, dice, [4, 12, 35], life.world.get(&kubelet)).await
}

/// Applies `hinder` to the volume of the leader or of any member.
async fn hinder_volume(
    life: &Life<'_>,
    dice: &mut Dice,
    hinder: impl AsyncFn(MemberDisk) -> Result<()>,
) -> Result<Result<Victim, Effect>> {
    let seen = life.snapshot().await?;
    let any = dice.pick(seen.pods().filter(|pod| pod.container.is_some()));
    let member = seen.leader_pod().ok().filter(|_| dice.one_in(2)).or(any);
    let hindering = async {
        let victim = Victim::of(&life.cluster(), member.context("no member runs")?)?;
        faults::pin_claim(life.world, &victim).await?;
        hinder(MemberDisk::of(life.world, &victim).await?).await?;
        anyhow::Ok(victim)
    };
    // The round's operation may just have removed the member or its volume.
    Ok(Box::pin(hindering).await.map_err(|error| Effect::Missed(format!("{error:#}"))))
}

async fn hang_volume(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let victim = match hinder_volume(life, &mut dice, async |disk| disk.hang(life.world).await).await? {
        Ok(victim) => victim,
        Err(missed) => return Ok(missed),
    };
    life.say(format!("the volume of {} hangs", victim.pod));
    let write = exec(life.world, &victim.namespace, &victim.pod, &["chmod", "u+r", paths::PGDATA]);
    // One time ends before `failover.volumeTimeout`, one about then, and one after the failover.
    hold(life, dice, [6, 21, 30], write).await
}

async fn slow_down_volume(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    const MIB_PER_SECOND: u32 = 4;
    /// Takes five seconds at that rate. The file has no name, so nothing is left.
    const WRITE: &str =
        r#"exec 3>"$0/../slow"; rm "$0/../slow"; dd if=/dev/zero of=/dev/fd/3 bs=1M count=20 oflag=dsync"#;
    let slow_down = async |disk: MemberDisk| disk.slow_down(life.world, MIB_PER_SECOND).await;
    let victim = match hinder_volume(life, &mut dice, slow_down).await? {
        Ok(victim) => victim,
        Err(missed) => return Ok(missed),
    };
    life.say(format!("the volume of {} is slow", victim.pod));
    let write = exec(life.world, &victim.namespace, &victim.pod, &["sh", "-c", WRITE, paths::PGDATA]);
    hold(life, dice, [15, 30, 45], write).await
}

/// Blocks one store, or sometimes all.
async fn block_stores(life: &Life<'_>, mut dice: Dice, denial: Denial) -> Result<Effect> {
    let stores = life.expected().stores;
    let drawn = dice.pick(&stores).context("there is no store")?;
    let blocks_all = dice.one_in(3);
    for store in stores.iter().filter(|store| blocks_all || store.namespace == drawn.namespace) {
        life.say(format!("the store of {} is blocked", store.repository));
        faults::block_store(life.world, &store.namespace, denial).await?;
    }
    let connect = format!(": < /dev/tcp/s3.{}.svc/7070", drawn.namespace);
    hold(life, dice, [8, 20, 45], probe_from_member(life, &["timeout", "2", "bash", "-c", &connect])).await
}

async fn silence_dns(life: &Life<'_>, dice: Dice) -> Result<Effect> {
    faults::silence_dns(life.world).await?;
    let host = life.cluster().write_host();
    hold(life, dice, [8, 20, 35], probe_from_member(life, &["timeout", "2", "getent", "hosts", &host])).await
}

async fn stop_api(life: &Life<'_>, dice: Dice) -> Result<Effect> {
    faults::stop_api(life.world).await?;
    // After 15 s, a command of the plugin would end without knowing whether its request was stored.
    hold(life, dice, [4, 8, 12], life.world.get("/version")).await
}
