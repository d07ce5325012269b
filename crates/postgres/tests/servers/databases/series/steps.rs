//! The manifests of a series, and the edits and DDL that it draws.

use std::collections::{BTreeMap, BTreeSet};

use postgres::catalog::databases::{Access, Connect};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    A,
    B,
    C,
    D,
    /// A role of another namespace, which no edit changes.
    Stranger,
    Missing,
    /// `public`.
    Everybody,
}

pub(super) const DECLARED: [Role; 4] = [Role::A, Role::B, Role::C, Role::D];

pub(super) type Schema = &'static str;
pub(super) const PUBLIC: Schema = "public";
const SCHEMAS: [Schema; 4] = [PUBLIC, "s0", "s1", "s2"];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the attributes of a role")]
pub(super) struct RoleManifest {
    pub(super) nologin: bool,
    pub(super) createdb: Option<bool>,
    pub(super) bypassrls: bool,
    pub(super) noinherit: bool,
    /// Each group, and whether it is in `adminOf`.
    pub(super) groups: BTreeMap<Role, bool>,
    /// The parameter `role`.
    pub(super) acts_as: Option<Role>,
    pub(super) has_bad_parameter: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DatabaseManifest {
    pub(super) owner: Role,
    pub(super) connect: Option<Connect>,
    pub(super) schemas: BTreeSet<Schema>,
    pub(super) grants: BTreeMap<Role, (Access, BTreeSet<Schema>)>,
}

#[derive(Debug, Clone)]
pub(super) struct Series {
    /// Whether the resources are outside the cluster's namespace.
    pub(super) is_team: bool,
    /// Each edit, after the application's DDL before it.
    pub(super) steps: Vec<(Vec<Ddl>, Edit)>,
}

#[derive(Debug, Clone)]
pub(super) enum Edit {
    Role(Role, Vec<RoleChange>),
    Database(Vec<DatabaseChange>),
    /// Restores the manifests from before the last edit that has not been taken back.
    TakeBack,
    /// The application renames a schema or drops it, and then the PostgresDatabase is edited.
    Migration {
        schema: Schema,
        new_name: Option<Schema>,
        is_rechecked_first: bool,
        manifest_follows: bool,
    },
}

#[derive(Debug, Clone)]
pub(super) enum RoleChange {
    Login(bool),
    Createdb(Option<bool>),
    Bypassrls(bool),
    Inherit(bool),
    Join {
        group: Role,
        is_admin: bool,
        acts_as_it: bool,
    },
    LeaveFirstGroup,
    BadParameter(bool),
    /// The resource is deleted with `Retain`, and made again.
    NewResource,
}

#[derive(Debug, Clone)]
pub(super) enum DatabaseChange {
    Owner(Role),
    Connect(Option<Connect>),
    Grant(Role, Access, BTreeSet<Schema>),
    Revoke(Role),
    RemoveSchema(Schema),
    NewResource,
}

#[derive(Debug, Clone)]
pub(super) enum Ddl {
    CreateSchema(Schema),
    CreateTable(Schema),
    DropTable(usize),
    MoveTable(usize, Schema),
    SecurityDefiner(bool),
    /// An administrator gives the role a schema of its own.
    OwnSchema(Role),
}

impl RoleManifest {
    /// The operator keeps some fields from a team. On PostgreSQL 15, an owner with `NOINHERIT` cannot create tables
    /// in `public`, so only the role that is never the owner gets that.
    pub(super) fn change(&mut self, role: Role, change: &RoleChange, is_team: bool) {
        match *change {
            RoleChange::Login(login) => self.nologin = !login,
            RoleChange::Createdb(value) => self.createdb = value.map(|value| value && !is_team),
            RoleChange::Bypassrls(value) => self.bypassrls = value && !is_team,
            RoleChange::Inherit(value) => self.noinherit = !value && role == Role::D,
            RoleChange::Join { group, is_admin, acts_as_it } => {
                self.groups.insert(group, is_admin && !is_team);
                self.acts_as = acts_as_it.then_some(group);
            }
            RoleChange::LeaveFirstGroup => drop(self.groups.pop_first()),
            RoleChange::BadParameter(value) => self.has_bad_parameter = value,
            RoleChange::NewResource => {}
        }
    }
}

impl DatabaseManifest {
    pub(super) fn first() -> Self {
        let grants =
            [(Role::B, (Access::Read, ["s0"].into())), (Role::C, (Access::Write, [PUBLIC].into()))].into();
        Self { owner: Role::A, connect: None, schemas: ["s0"].into(), grants }
    }

    pub(super) fn change(&mut self, change: &DatabaseChange, is_team: bool) {
        match change {
            DatabaseChange::Owner(Role::Stranger) if is_team => {}
            DatabaseChange::Owner(owner) => self.owner = *owner,
            DatabaseChange::Connect(connect) => self.connect = *connect,
            DatabaseChange::Grant(role, access, schemas) => {
                self.schemas.extend(schemas.iter().filter(|schema| **schema != PUBLIC));
                self.grants.insert(*role, (*access, schemas.clone()));
            }
            DatabaseChange::Revoke(role) => drop(self.grants.remove(role)),
            DatabaseChange::RemoveSchema(schema) => self.replace_schema(schema, None),
            DatabaseChange::NewResource => {}
        }
    }

    pub(super) fn replace_schema(&mut self, schema: Schema, new_name: Option<Schema>) {
        let lists = self.grants.values_mut().map(|(_, schemas)| schemas).chain([&mut self.schemas]);
        for list in lists {
            if list.remove(schema) {
                list.extend(new_name);
            }
        }
        self.grants.retain(|_, (_, schemas)| !schemas.is_empty());
    }
}

pub(super) fn series() -> impl Strategy<Value = Series> {
    let step = (vec(ddl(), 0..3), edit());
    (any::<bool>(), vec(step, 1..=10)).prop_map(|(is_team, steps)| Series { is_team, steps })
}

/// Mostly one of `usual`.
fn role(usual: &'static [Role], rare: &'static [Role]) -> impl Strategy<Value = Role> {
    prop_oneof![4 => select(usual), 1 => select(rare)]
}

fn own_schema() -> impl Strategy<Value = Schema> {
    select(&SCHEMAS[1..])
}

fn edit() -> impl Strategy<Value = Edit> {
    let migration = (own_schema(), prop::option::of(own_schema()), any::<bool>(), any::<bool>());
    prop_oneof![
        4 => (select(&DECLARED), vec(role_change(), 1..4)).prop_map(|(role, all)| Edit::Role(role, all)),
        6 => vec(database_change(), 1..4).prop_map(Edit::Database),
        3 => Just(Edit::TakeBack),
        2 => migration.prop_map(|(schema, new_name, is_rechecked_first, manifest_follows)| {
            Edit::Migration { schema, new_name, is_rechecked_first, manifest_follows }
        }),
    ]
}

fn role_change() -> impl Strategy<Value = RoleChange> {
    let group = role(&DECLARED, &[Role::Stranger, Role::Missing]);
    let join = (group, prop::bool::weighted(0.3), prop::bool::weighted(0.3));
    prop_oneof![
        2 => any::<bool>().prop_map(RoleChange::Login),
        1 => any::<Option<bool>>().prop_map(RoleChange::Createdb),
        2 => any::<bool>().prop_map(RoleChange::Bypassrls),
        2 => any::<bool>().prop_map(RoleChange::Inherit),
        5 => join.prop_map(|(group, is_admin, acts_as_it)| RoleChange::Join { group, is_admin, acts_as_it }),
        2 => Just(RoleChange::LeaveFirstGroup),
        1 => any::<bool>().prop_map(RoleChange::BadParameter),
        1 => Just(RoleChange::NewResource),
    ]
}

fn database_change() -> impl Strategy<Value = DatabaseChange> {
    let grantee = || role(&DECLARED, &[Role::Everybody, Role::Stranger, Role::Missing]);
    let grant = (grantee(), select(&[Access::Read, Access::Write]), btree_set(select(&SCHEMAS), 1..3));
    let owner = role(&[Role::A, Role::B, Role::C], &[Role::Stranger, Role::Missing]);
    prop_oneof![
        3 => grantee().prop_map(DatabaseChange::Revoke),
        4 => grant.prop_map(|(role, access, schemas)| DatabaseChange::Grant(role, access, schemas)),
        4 => owner.prop_map(DatabaseChange::Owner),
        3 => select(&[None, Some(Connect::Granted), Some(Connect::Public)]).prop_map(DatabaseChange::Connect),
        1 => own_schema().prop_map(DatabaseChange::RemoveSchema),
        1 => Just(DatabaseChange::NewResource),
    ]
}

fn ddl() -> impl Strategy<Value = Ddl> {
    prop_oneof![
        6 => select(&SCHEMAS).prop_map(Ddl::CreateTable),
        3 => own_schema().prop_map(Ddl::CreateSchema),
        2 => (0..8_usize).prop_map(Ddl::DropTable),
        6 => (0..8_usize, select(&SCHEMAS)).prop_map(|(table, schema)| Ddl::MoveTable(table, schema)),
        2 => prop::bool::weighted(0.3).prop_map(Ddl::SecurityDefiner),
        1 => select(&DECLARED).prop_map(Ddl::OwnSchema),
    ]
}
