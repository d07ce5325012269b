//! Runs one series on real roles and a real database, and compares the result with a new set of them.

use std::collections::{BTreeMap, BTreeSet};

use postgres::Session;
use postgres::catalog::databases::{Access, Attribute, DatabasesError, Grant, RoleSpec, ensure_role};
use tokio::sync::OnceCell;

use super::super::resources::{DatabaseResource, make_role, new_role};
use super::super::team_access::follow_catalogs;
use super::model::{Model, Refusal};
use super::probe::{LATER, abilities};
use super::steps::{
    DECLARED, DatabaseChange, DatabaseManifest, Ddl, Edit, PUBLIC, Role, RoleChange, RoleManifest, Schema,
    Series,
};
use crate::common::{PgMember, TestQueries as _};

const STRANGERS_NAMESPACE: &str = "team-b";

/// The prefix of the names of one set of roles and its database.
#[derive(Clone, Copy)]
pub(super) struct SqlNames(&'static str);

const EDITED: SqlNames = SqlNames("edited_");
const FRESH: SqlNames = SqlNames("fresh_");

impl SqlNames {
    pub(super) fn role(self, role: Role) -> String {
        match role {
            Role::Everybody => "public".to_owned(),
            _ => format!("{}{role:?}", self.0).to_lowercase(),
        }
    }

    pub(super) fn database(self) -> String {
        format!("{}database", self.0)
    }

    /// A role without rights, which others try to add to their groups.
    pub(super) fn newcomer(self) -> String {
        format!("{}newcomer", self.0)
    }

    pub(super) fn neutral(self, text: &str) -> String {
        text.replace(self.0, "")
    }
}

/// Returns the refusals that the series has met, or how it differs from the prediction or from a new cluster.
pub(super) async fn check(
    one: &PgMember,
    session: &Session,
    series: &Series,
) -> Result<Vec<Refusal>, String> {
    let outcome = Box::pin(compare(one, session, series)).await;
    for names in [EDITED, FRESH] {
        session.sql(&format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", names.database())).await;
        let roles = DECLARED.into_iter().chain([Role::Stranger]).map(|role| names.role(role));
        let roles: Vec<_> = roles.chain([names.newcomer()]).collect();
        session.sql(&format!("DROP ROLE IF EXISTS {}", roles.join(", "))).await;
    }
    session.sql("COMMENT ON ROLE matriarch_resources IS NULL").await;
    outcome
}

async fn compare(one: &PgMember, session: &Session, series: &Series) -> Result<Vec<Refusal>, String> {
    let mut edited = Deployment::start(one, session, EDITED, Model::new(series.is_team)).await?;
    for schema in [PUBLIC, "s0"] {
        edited.run_ddl(&Ddl::CreateTable(schema)).await;
    }
    for (ddl, edit) in &series.steps {
        for statement in ddl {
            edited.run_ddl(statement).await;
        }
        edited.edit(edit).await?;
    }
    // What a migration has changed stays until the next edit of the database.
    if edited.has_moved_table {
        edited.edit(&Edit::Database(Vec::new())).await?;
    }
    for role in DECLARED {
        edited.apply_role(role).await?;
    }
    let fresh = Deployment::like(one, session, &edited.model).await?;
    follow_catalogs(one, session).await;
    let (actual, expected) = (edited.abilities().await, fresh.abilities().await);
    if actual.contains("Stranger: is refused with 28000") == edited.model.admits_stranger() {
        return Err(format!("the other team is admitted unlike {:?}", edited.model));
    }
    if actual == expected {
        return Ok(edited.refusals);
    }
    Err(format!(
        "only after the edits: {:?}\nonly in a new cluster: {:?}",
        &actual - &expected,
        &expected - &actual
    ))
}

/// The resources as the user has last written them.
#[derive(Clone)]
struct Manifests {
    roles: BTreeMap<Role, RoleManifest>,
    database: DatabaseManifest,
}

/// The number of a resource among those that have declared its object, and its generation.
#[derive(Clone, Copy, Default)]
struct Version {
    resource: u8,
    generation: i64,
}

struct Deployment<'a> {
    one: &'a PgMember,
    session: &'a Session,
    /// A session in the database. Sessions are kept, because a new one spends most of its time on filling caches.
    inside: OnceCell<Session>,
    names: SqlNames,
    model: Model,
    manifests: Manifests,
    earlier: Vec<Manifests>,
    role_versions: BTreeMap<Role, Version>,
    database_version: Version,
    is_database_ready: bool,
    has_moved_table: bool,
    tables_made: usize,
    refusals: Vec<Refusal>,
}

impl<'a> Deployment<'a> {
    /// Applies the manifests that are in effect in `model`.
    async fn start(
        one: &'a PgMember,
        session: &'a Session,
        names: SqlNames,
        model: Model,
    ) -> Result<Self, String> {
        make_role(session, STRANGERS_NAMESPACE, &names.role(Role::Stranger)).await;
        session.sql(&format!("CREATE ROLE {}", names.newcomer())).await;
        let mut started = Self {
            one,
            session,
            inside: OnceCell::new(),
            names,
            manifests: Manifests { roles: model.roles.clone(), database: model.database.clone() },
            model: Model { database: model.database, ..Model::new(model.is_team) },
            earlier: Vec::new(),
            role_versions: DECLARED.map(|role| (role, Version::default())).into(),
            database_version: Version::default(),
            is_database_ready: false,
            has_moved_table: false,
            tables_made: 0,
            refusals: Vec::new(),
        };
        // A member is refused until its group exists.
        let mut waiting = BTreeSet::from(DECLARED);
        while let Some(role) = waiting
            .iter()
            .copied()
            .find(|role| started.manifests.roles[role].groups.keys().all(|group| !waiting.contains(group)))
        {
            started.apply_role(role).await?;
            waiting.remove(&role);
        }
        started.apply_database().await?;
        Ok(started)
    }

    /// A new cluster with the manifests and objects of `model`.
    async fn like(one: &'a PgMember, session: &'a Session, model: &Model) -> Result<Self, String> {
        let mut declared = model.clone();
        declared.database.schemas =
            model.objects.schemas.iter().copied().filter(|it| *it != PUBLIC).collect();
        declared.database.grants.retain(|_, (_, schemas)| !schemas.is_empty());
        let mut fresh = Self::start(one, session, FRESH, declared).await?;
        if !fresh.refusals.is_empty() {
            return Err(format!("a new cluster refuses the manifests in effect: {:?}", fresh.refusals));
        }
        let mut sql = Vec::new();
        if let Some(admitted) = model.admitted.as_ref().filter(|_| model.database.connect.is_none()) {
            let database = FRESH.database();
            sql.push(format!("REVOKE CONNECT ON DATABASE {database} FROM PUBLIC"));
            sql.extend(
                admitted
                    .iter()
                    .map(|it| format!("GRANT CONNECT ON DATABASE {database} TO {}", FRESH.role(*it))),
            );
        }
        if model.stranger_has_connect {
            sql.push(format!(
                "GRANT CONNECT ON DATABASE {} TO {}",
                FRESH.database(),
                FRESH.role(Role::Stranger)
            ));
        }
        if model.admits_teams {
            sql.push(format!("GRANT CONNECT ON DATABASE {} TO matriarch_teams", FRESH.database()));
        } else {
            sql.push(format!("REVOKE CONNECT ON DATABASE {} FROM matriarch_teams", FRESH.database()));
        }
        for (role, owner) in &model.objects.own_schemas {
            sql.push(format!("CREATE SCHEMA own_{role:?} AUTHORIZATION {}", FRESH.role(*owner)));
        }
        sql.push(format!("SET LOCAL ROLE {}", FRESH.role(model.database.owner)));
        sql.extend(
            model
                .objects
                .tables
                .iter()
                .map(|(number, it)| format!("CREATE TABLE {it}.t{number} (id serial)")),
        );
        fresh.run_inside(&sql.join("; ")).await;
        fresh.model.objects = model.objects.clone();
        Ok(fresh)
    }

    async fn abilities(&self) -> BTreeSet<String> {
        let objects = &self.model.objects;
        let later: Vec<_> =
            objects.schemas.iter().map(|it| format!("CREATE TABLE {it}.{LATER} (id serial)")).collect();
        self.run_as_owner(&later.join("; ")).await;
        abilities(self.one, self.names, objects).await
    }

    async fn edit(&mut self, edit: &Edit) -> Result<(), String> {
        let before = self.manifests.clone();
        let is_team = self.model.is_team;
        let mut edits_database = false;
        match edit {
            Edit::Role(role, changes) => {
                for change in changes {
                    self.manifests.roles.get_mut(role).unwrap().change(*role, change, is_team);
                    self.role_versions.get_mut(role).unwrap().resource +=
                        u8::from(matches!(change, RoleChange::NewResource));
                }
            }
            Edit::Database(changes) => {
                for change in changes {
                    self.manifests.database.change(change, is_team);
                    self.database_version.resource += u8::from(matches!(change, DatabaseChange::NewResource));
                }
                edits_database = true;
            }
            Edit::TakeBack => self.manifests = self.earlier.pop().unwrap_or_else(|| before.clone()),
            Edit::Migration { schema, new_name, is_rechecked_first, manifest_follows } => {
                let is_migrated = self.migrate(schema, *new_name, *is_rechecked_first).await?;
                if is_migrated && *manifest_follows {
                    self.manifests.database.replace_schema(schema, *new_name);
                }
                edits_database = true;
            }
        }
        for (role, version) in &mut self.role_versions {
            version.generation += i64::from(self.manifests.roles[role] != before.roles[role]);
        }
        if edits_database || self.manifests.database != before.database {
            self.database_version.generation += 1;
            self.has_moved_table = false;
        }
        if !matches!(edit, Edit::TakeBack) {
            self.earlier.push(before);
        }
        // One role's edit can end the refusal of another, which the agent tries again.
        for _ in DECLARED {
            let effective = self.model.roles.clone();
            for role in DECLARED {
                let is_edited = matches!(edit, Edit::Role(edited, _) if *edited == role);
                if is_edited || effective[&role] != self.manifests.roles[&role] {
                    self.apply_role(role).await?;
                }
            }
            if self.model.roles == effective || self.model.roles == self.manifests.roles {
                break;
            }
        }
        self.apply_database().await
    }

    /// Renames or drops a schema. Returns false if that is impossible.
    async fn migrate(
        &mut self,
        schema: Schema,
        new_name: Option<Schema>,
        is_rechecked: bool,
    ) -> Result<bool, String> {
        let objects = &mut self.model.objects;
        if new_name.is_some_and(|name| objects.schemas.contains(name)) || !objects.schemas.remove(schema) {
            return Ok(false);
        }
        objects.schemas.extend(new_name);
        objects
            .tables
            .retain(|_, place| *place != schema || new_name.inspect(|name| *place = name).is_some());
        let mut loses_rights = false;
        for (role, (_, schemas)) in &mut self.model.database.grants {
            if schemas.remove(schema) {
                schemas.extend(new_name);
                loses_rights |= *role != self.model.database.owner;
            }
        }
        let rename = new_name.map(|name| format!("ALTER SCHEMA {schema} RENAME TO {name}"));
        self.run_as_owner(&rename.unwrap_or_else(|| format!("DROP SCHEMA {schema} CASCADE"))).await;
        if is_rechecked && self.is_database_ready {
            self.model.objects.schemas.extend(&self.manifests.database.schemas);
            let outcome = self.database_resource().apply_from(self.one, self.session).await;
            self.judge(
                "the recheck",
                outcome.err(),
                &loses_rights.then_some(Refusal::LostGrant).into_iter().collect(),
            )?;
        }
        Ok(true)
    }

    async fn run_ddl(&mut self, ddl: &Ddl) {
        let objects = &mut self.model.objects;
        let table = |index: usize| {
            let index = index.checked_rem(objects.tables.len())?;
            objects.tables.iter().nth(index).map(|(number, schema)| (*number, *schema))
        };
        let sql = match *ddl {
            Ddl::CreateSchema(schema) if !objects.schemas.contains(schema) => {
                objects.schemas.insert(schema);
                format!("CREATE SCHEMA {schema}")
            }
            Ddl::CreateTable(schema) if objects.schemas.contains(schema) => {
                self.tables_made += 1;
                objects.tables.insert(self.tables_made, schema);
                format!("CREATE TABLE {schema}.t{} (id serial)", self.tables_made)
            }
            Ddl::DropTable(index) => {
                let Some((number, schema)) = table(index) else { return };
                objects.tables.remove(&number);
                format!("DROP TABLE {schema}.t{number}")
            }
            Ddl::MoveTable(index, to) if objects.schemas.contains(to) => {
                let Some((number, from)) = table(index) else { return };
                objects.tables.insert(number, to);
                self.has_moved_table = true;
                format!("ALTER TABLE {from}.t{number} SET SCHEMA {to}; {}", self.grants_for(to, number))
            }
            Ddl::SecurityDefiner(exists) if exists != objects.has_security_definer => {
                objects.has_security_definer = exists;
                let create = "CREATE FUNCTION public.f() RETURNS int SECURITY DEFINER RETURN 1";
                if exists { create } else { "DROP FUNCTION public.f" }.to_owned()
            }
            Ddl::OwnSchema(role) if !objects.own_schemas.contains_key(&role) => {
                objects.own_schemas.insert(role, role);
                format!(
                    "SET LOCAL ROLE NONE; CREATE SCHEMA own_{role:?} AUTHORIZATION {}",
                    self.names.role(role)
                )
            }
            _ => return,
        };
        self.run_as_owner(&sql).await;
    }

    /// PostgreSQL applies no default privileges to a table that enters a schema, so a migration grants them.
    fn grants_for(&self, schema: Schema, number: usize) -> String {
        let grants = self.model.database.grants.iter().filter(|(_, (_, schemas))| schemas.contains(schema));
        let statements = grants.map(|(role, (access, _))| {
            let (table, role) = (format!("{schema}.t{number}"), self.names.role(*role));
            let (rights, usage) = if *access == Access::Write { (", INSERT, UPDATE, DELETE", ", USAGE") } else { ("", "") };
            format!("GRANT SELECT{rights} ON {table} TO {role}; GRANT SELECT{usage} ON SEQUENCE {table}_id_seq TO {role}")
        });
        statements.collect::<Vec<_>>().join("; ")
    }

    async fn run_as_owner(&self, sql: &str) {
        self.run_inside(&format!("SET LOCAL ROLE {}; {sql}", self.names.role(self.model.database.owner)))
            .await;
    }

    async fn run_inside(&self, sql: &str) {
        let database = self.names.database();
        self.inside.get_or_init(|| self.one.session_in(&database)).await.sql(sql).await;
    }

    async fn apply_role(&mut self, role: Role) -> Result<(), String> {
        let predicted = self.model.apply_role(role, &self.manifests.roles[&role]);
        let outcome = ensure_role(self.session, &self.role_resource(role)).await;
        self.judge(&format!("the role {role:?}"), outcome.err(), &predicted)
    }

    async fn apply_database(&mut self) -> Result<(), String> {
        let predicted = self.model.apply_database(&self.manifests.database);
        self.is_database_ready = predicted.is_empty();
        let outcome = self.database_resource().apply_from(self.one, self.session).await;
        self.judge("the database", outcome.err(), &predicted)
    }

    fn judge(
        &mut self,
        what: &str,
        error: Option<DatabasesError>,
        predicted: &BTreeSet<Refusal>,
    ) -> Result<(), String> {
        let refusal = error.as_ref().and_then(Refusal::of).filter(|refusal| predicted.contains(refusal));
        self.refusals.extend(refusal);
        if refusal.is_some() || (error.is_none() && predicted.is_empty()) {
            return Ok(());
        }
        Err(format!(
            "{what} gives {:?}, and {predicted:?} was predicted",
            error.map(|error| error.to_string())
        ))
    }

    fn namespace(&self) -> &'static str {
        if self.model.is_team { "team-a" } else { "shop" }
    }

    fn role_resource(&self, role: Role) -> RoleSpec {
        let (manifest, version) = (&self.manifests.roles[&role], self.role_versions[&role]);
        let mut spec = new_role(self.namespace(), &self.names.role(role));
        spec.claim.uid = format!("{} {}", spec.claim.uid, version.resource);
        spec.claim.generation = Some(version.generation + 1);
        spec.login = !manifest.nologin;
        spec.member_of = manifest.groups.keys().map(|group| self.names.role(*group)).collect();
        let options = &mut spec.options;
        let administered = manifest.groups.iter().filter(|(_, is_admin)| **is_admin);
        options.admin_of = administered.map(|(group, _)| self.names.role(*group)).collect();
        options.createdb = manifest.createdb == Some(true);
        options.denied.extend((manifest.createdb == Some(false)).then_some(Attribute::Createdb));
        options.bypassrls = manifest.bypassrls;
        options.noinherit = manifest.noinherit;
        options.parameters.extend(manifest.acts_as.map(|group| ("role".to_owned(), self.names.role(group))));
        options
            .parameters
            .extend(manifest.has_bad_parameter.then(|| ("app.tenant".to_owned(), "a".to_owned())));
        spec
    }

    fn database_resource(&self) -> DatabaseResource {
        let manifest = &self.manifests.database;
        let namespace_of = |role| match role {
            Role::Stranger => Some(STRANGERS_NAMESPACE.to_owned()),
            _ => None,
        };
        let owner = self.names.role(manifest.owner);
        let mut resource = DatabaseResource::new(self.namespace(), &self.names.database(), &owner);
        let claim = &mut resource.spec.claim;
        claim.uid = format!("{} {}", claim.uid, self.database_version.resource);
        claim.generation = Some(self.database_version.generation + 1);
        resource.spec.owner_namespace = namespace_of(manifest.owner);
        resource.contents.connect = manifest.connect;
        resource.contents.schemas = manifest.schemas.iter().map(|schema| (*schema).to_owned()).collect();
        for (role, (access, schemas)) in &manifest.grants {
            let schemas = schemas.iter().map(|schema| (*schema).to_owned()).collect();
            let grant = Grant { access: *access, namespace: namespace_of(*role), schemas };
            resource.contents.grants.insert(self.names.role(*role), grant);
        }
        resource
    }
}
