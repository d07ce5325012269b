//! The database `team` with two possible owners and a reader: its manifests, their edits, and the judge of the rights.

use anyhow::Result;
use api::{PostgresDatabase, PostgresRole, names};
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::Life;
use super::dice::Dice;
use super::expected::CLUSTER;
use crate::faults::exec;
use crate::steps::{read_secret, set_secret};
use crate::wait;

const DATABASE: &str = "team";
const OWNERS: [&str; 2] = ["team-first", "team-second"];
const READER: &str = "team-reader";
/// Prints what the role could do. The table is made in the first round, and must reach each later owner.
const ATTEMPTS: [&str; 5] = [
    "SELECT 'connects'",
    "CREATE TABLE IF NOT EXISTS work.notes (id serial)",
    "SELECT 'reads' FROM (SELECT count(*) FROM work.notes) AS notes",
    "INSERT INTO work.notes DEFAULT VALUES RETURNING 'writes'",
    "ALTER TABLE work.notes SET (fillfactor = 90); SELECT 'alters'",
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TeamRights {
    is_second_owner: bool,
    is_private: bool,
    /// The reader's `access` in `grants`.
    access: Option<&'static str>,
    /// Whether the reader is a member of the owner.
    is_member: bool,
}

impl TeamRights {
    /// Changes one right, and every second time the owner too.
    pub(crate) fn edited(mut self, dice: &mut Dice) -> Self {
        self.is_second_owner ^= dice.one_in(2);
        match dice.below(4) {
            0 => self.is_private ^= true,
            1 => self.is_member ^= true,
            _ => {
                let others = [None, Some("read"), Some("write")].into_iter().filter(|it| *it != self.access);
                self.access = dice.pick(others).flatten();
            }
        }
        self
    }

    fn owner(self) -> &'static str {
        OWNERS[usize::from(self.is_second_owner)]
    }

    fn expected_of(self, role: &str) -> &'static str {
        match self.access.filter(|_| role == READER) {
            _ if role == self.owner() || (role == READER && self.is_member) => "connects reads writes alters",
            Some("write") => "connects reads writes",
            Some(_) => "connects reads",
            None if self.is_private => "",
            None => "connects",
        }
    }
}

/// Applies the expected manifests at one site.
pub(crate) async fn apply_rights(life: &Life<'_>, site: usize) -> Result<()> {
    let namespace = life.cluster_at(site).namespace;
    let parameters = PatchParams::apply("matriarch-e2e").force();
    let manifest = |kind: &str, name: &str, mut spec: Value| {
        spec["cluster"] = json!({"name": CLUSTER});
        Patch::Apply(
            json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}),
        )
    };
    // Both sites need the same passwords.
    set_secret(life.world, &namespace, DATABASE, &json!({"password": "only-for-tests"})).await?;
    let rights = life.expected().rights;
    for role in OWNERS.into_iter().chain([READER]) {
        let groups = Vec::from_iter((role == READER && rights.is_member).then(|| rights.owner()));
        let spec = json!({"database": DATABASE, "passwordSecret": {"name": DATABASE}, "memberOf": groups});
        let roles = life.world.api::<PostgresRole>(&namespace);
        roles.patch(role, &parameters, &manifest("PostgresRole", role, spec)).await?;
    }
    let grant = rights.access.map(|access| json!({"role": READER, "access": access, "schemas": ["work"]}));
    let spec = json!({
        "owner": rights.owner(),
        "connect": if rights.is_private { "granted" } else { "public" },
        "schemas": [{"name": "work"}],
        "grants": Vec::from_iter(grant),
    });
    let databases = life.world.api::<PostgresDatabase>(&namespace);
    databases.patch(DATABASE, &parameters, &manifest("PostgresDatabase", DATABASE, spec)).await?;
    Ok(())
}

/// Each role logs in with its Secret, and can do exactly what the last manifests say. The owner goes first.
pub(crate) async fn ensure_rights(life: &Life<'_>) -> Result<()> {
    let rights = life.expected().rights;
    let cluster = life.cluster();
    let others = OWNERS.into_iter().chain([READER]).filter(|role| *role != rights.owner());
    for role in [rights.owner()].into_iter().chain(others) {
        life.until(&format!("{role} has the rights of its manifests"), async || {
            let uri = read_secret(life.world, &cluster.namespace, &names::login_secret(role), "uri").await?;
            let mut command = vec!["psql", &uri, "-XqAt"];
            command.extend(ATTEMPTS.into_iter().chain(["SELECT"]).flat_map(|attempt| ["-c", attempt]));
            let leader = cluster.leader(life.world).await?;
            let output = match exec(life.world, &cluster.namespace, &leader, &command).await {
                Err(error) if format!("{error:#}").contains("permission denied for database") => {
                    String::new()
                }
                output => output?,
            };
            let abilities = output.split_whitespace().collect::<Vec<_>>().join(" ");
            wait::when(abilities == rights.expected_of(role), || format!("{abilities:?} with {rights:?}"))
        })
        .await?;
    }
    Ok(())
}
