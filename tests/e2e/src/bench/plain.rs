//! The floor of the failover benchmark: three servers with quorum commit and TLS, but no election, fencing or route.
//! The client promotes a standby (`tests/client/src/promotion.rs`). Afterwards the old primary is cloned anew.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::names::labels::{ROLE, ROLE_MASTER};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams};
use serde_json::{Value, json};

use super::foreign_objects::{create_one, manifests, secrets};
use super::load::BackgroundLoad;
use super::objects::WatchedObjects;
use super::system::{LeaderView, MEMBERS, System};
use crate::client::ClientPod;
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::{Expected, Fault, Victim, exec, exec_within};
use crate::snapshot::MemberPod;
use crate::wait;
use crate::world::{E2eWorld, merge_patch};

const OBJECTS: &str = include_str!("../../peers/plain/objects.yaml");
const NAME: &str = "pg";
const PGDATA: &str = "/var/lib/postgresql/data/pgdata";
const INITDB: &str =
    "initdb --username=app --pwfile=/etc/app/password --locale=C.UTF-8 --data-checksums --wal-segsize=4";
const START: &str =
    "pg_ctl start --timeout=600 --log=/tmp/log --options=--config-file=/etc/plain/postgresql.conf";

/// A clone of a busy database takes minutes.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Plain(Cluster);

impl System for Plain {
    async fn form(world: &E2eWorld, _settings: &Value, under: Option<BackgroundLoad>) -> Result<Self> {
        let this = Self(Cluster {
            namespace: world.namespace("plain").await?,
            name: NAME.to_owned(),
            applied: Instant::now(),
            write_service: NAME.to_owned(),
            read_service: NAME.to_owned(),
        });
        for mut object in secrets(&this.0)?.into_iter().chain(manifests(OBJECTS)?) {
            if let (Some(Value::String(file)), Some(load)) =
                (object.pointer_mut("/data/postgresql.conf"), under)
            {
                for (name, value) in load.parameters().as_object().into_iter().flatten() {
                    writeln!(file, "{name} = '{}'", value.as_str().unwrap_or_default())?;
                }
            }
            create_one(world, &this.0.namespace, object).await?;
        }
        wait::until("the pods run", FORM_TIMEOUT, async || {
            let ready = this.members(world).await?.iter().filter(|it| it.ready).count();
            wait::when(ready == MEMBERS, || format!("{ready} do"))
        })
        .await?;
        let members = this.members(world).await?;
        let (primary, standbys) = members.split_first().context("there are no pods")?;
        this.run(world, &primary.name, INITDB).await?;
        this.run(world, &primary.name, START).await?;
        this.label(world, primary, Some(ROLE_MASTER)).await?;
        for standby in standbys {
            this.clone_primary(world, primary, standby).await?;
        }
        this.sql(world, primary, "CREATE DATABASE app").await?;
        Ok(this)
    }

    async fn remove(self, world: &E2eWorld) -> Result<()> {
        world.api::<StatefulSet>(&self.0.namespace).delete(NAME, &DeleteParams::background()).await?;
        world.remove_namespace(&self.0.namespace).await
    }

    fn cluster(&self) -> &Cluster {
        &self.0
    }

    fn supports(fault: Fault) -> bool {
        matches!(fault, Fault::Switchover | Fault::Postmaster)
    }

    /// No object shows the promotion.
    fn expected(_fault: Fault) -> Expected {
        Expected::Pause
    }

    async fn standbys_to_promote(&self, world: &E2eWorld) -> Result<Vec<String>> {
        Ok(self
            .members(world)
            .await?
            .into_iter()
            .filter(|it| it.role.is_none())
            .filter_map(|it| it.ip)
            .collect())
    }

    async fn wait_until_whole(&self, world: &E2eWorld, timeout: Duration) -> Result<Victim> {
        const STREAMS: &str = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        let primary = self.labelled_primary(world).await?;
        wait::until("both standbys stream", timeout, async || {
            let count = self.sql(world, &primary, STREAMS).await?;
            wait::when(count.parse() == Ok(MEMBERS - 1), || format!("{count} do"))
        })
        .await?;
        self.current_leader(world).await
    }

    async fn current_leader(&self, world: &E2eWorld) -> Result<Victim> {
        let victim = Victim::of(&self.0, &self.labelled_primary(world).await?)?;
        Ok(Victim { pgdata: PGDATA.to_owned(), objects: None, ..victim })
    }

    async fn wait_until_healed(&self, world: &E2eWorld, client: &ClientPod, timeout: Duration) -> Result<()> {
        let (old, mut promoted) = (self.labelled_primary(world).await?, None);
        for member in self.members(world).await?.into_iter().filter(|it| it.role.is_none()) {
            if self.sql(world, &member, "SELECT pg_is_in_recovery()").await? == "f" {
                promoted = Some(member);
            }
        }
        let promoted = promoted.context("no standby was promoted")?;
        self.label(world, &old, None).await?;
        self.label(world, &promoted, Some(ROLE_MASTER)).await?;
        self.clone_primary(world, &promoted, &old).await?;
        self.wait_until_whole(world, timeout).await?;
        wait::until("the Service leads to the primary", timeout, async || {
            let reached = client.ask(world, &self.0.write_host()).await?;
            wait::when(reached.server == promoted.ip, || format!("{reached:?}"))
        })
        .await
    }

    fn view(&self, objects: &WatchedObjects) -> Result<LeaderView> {
        let leader = objects.pods(ROLE, ROLE_MASTER).first().map(|pod| pod.name_any());
        let roles = leader.iter().map(|name| (name.clone(), ROLE_MASTER.to_owned())).collect();
        Ok(LeaderView { routed: leader.clone(), leader, term: 0, open: true, roles })
    }

    /// Like our leader, the primary first writes a checkpoint, so that the last one is short.
    async fn switch_over(&self, world: &E2eWorld, leader: &Victim) -> Result<()> {
        self.run(world, &leader.pod, "psql --host=/tmp --command=CHECKPOINT postgres").await?;
        self.run(world, &leader.pod, "pg_ctl stop --mode=fast").await
    }
}

impl Plain {
    async fn members(&self, world: &E2eWorld) -> Result<Vec<MemberPod>> {
        let selector = ListParams::default().labels("application=plain");
        Ok(world.api::<Pod>(&self.0.namespace).list(&selector).await?.iter().map(MemberPod::from).collect())
    }

    async fn labelled_primary(&self, world: &E2eWorld) -> Result<MemberPod> {
        self.members(world).await?.into_iter().find(|it| it.role.is_some()).context("no pod is labelled")
    }

    async fn label(&self, world: &E2eWorld, member: &MemberPod, role: Option<&str>) -> Result<()> {
        let change = json!({"metadata": {"labels": {ROLE: role}}});
        Ok(merge_patch(&world.api::<Pod>(&self.0.namespace), &member.name, &change).await.map(drop)?)
    }

    async fn clone_primary(&self, world: &E2eWorld, primary: &MemberPod, standby: &MemberPod) -> Result<()> {
        let address = primary.ip.as_ref().context("the primary has no address")?;
        let copy = format!(
            "pg_basebackup -R --host={address} --pgdata={PGDATA} --checkpoint=fast --sync-method=syncfs"
        );
        // Nobody reaps a killed postmaster, so its lock would seem to be in use.
        for command in [&format!("rm -rf {PGDATA} /tmp/.s.PGSQL.5432.lock"), &copy, START] {
            self.run(world, &standby.name, command).await?;
        }
        Ok(())
    }

    async fn run(&self, world: &E2eWorld, pod: &str, command: &str) -> Result<()> {
        let command: Vec<_> = command.split(' ').collect();
        exec_within(world, &self.0.namespace, pod, &command, COMMAND_TIMEOUT).await.map(drop)
    }

    async fn sql(&self, world: &E2eWorld, member: &MemberPod, statement: &str) -> Result<String> {
        let psql = ["psql", "--host=/tmp", "-XAtc", statement, "postgres"];
        Ok(exec(world, &self.0.namespace, &member.name, &psql).await?.trim().to_owned())
    }
}
