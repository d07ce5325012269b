//! Predicts which edits are refused, and keeps the manifests that are in effect. It knows nothing of what a role can
//! do with them: PostgreSQL judges that.

use std::collections::{BTreeMap, BTreeSet};

use postgres::catalog::databases::{Connect, DatabasesError, OwnerObstacle};
use tokio_postgres::error::SqlState;

use super::steps::{DECLARED, DatabaseManifest, PUBLIC, Role, RoleManifest, Schema};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    MissingRole,
    ForeignGroup,
    PrivilegedGroup,
    CircularGroup,
    WideRightWithMember,
    Parameter,
    OwnerOfOtherNamespace,
    PrivilegedOwner,
    SecurityDefiner,
    OwnerHasObjects,
    /// This and the next one only report: the edit is applied.
    CannotConnect,
    LostGrant,
}

impl Refusal {
    pub(super) const COUNT: usize = Self::LostGrant as usize + 1;

    /// `None` for an error that no series should meet.
    pub(super) fn of(error: &DatabasesError) -> Option<Self> {
        Some(match error {
            DatabasesError::MissingRole { .. } => Self::MissingRole,
            DatabasesError::ForeignGroup(_) => Self::ForeignGroup,
            DatabasesError::Privileged(_) => Self::PrivilegedGroup,
            DatabasesError::Sql(it) if it.code() == Some(&SqlState::INVALID_GRANT_OPERATION) => {
                Self::CircularGroup
            }
            DatabasesError::WideRightWithMember { .. } => Self::WideRightWithMember,
            DatabasesError::RefusedParameter { .. } => Self::Parameter,
            DatabasesError::OwnerNotChanged { obstacle, .. } => match obstacle {
                OwnerObstacle::OtherNamespace(_) => Self::OwnerOfOtherNamespace,
                OwnerObstacle::Privileged(_) => Self::PrivilegedOwner,
                OwnerObstacle::SecurityDefiner(_) => Self::SecurityDefiner,
                OwnerObstacle::OwnsObjects(_) => Self::OwnerHasObjects,
                OwnerObstacle::TooManyObjects => return None,
            },
            DatabasesError::CannotConnect { .. } => Self::CannotConnect,
            DatabasesError::LostGrant { .. } => Self::LostGrant,
            _ => return None,
        })
    }
}

/// What the application has in its database. All of it belongs to the database's owner, except `own_schemas`.
#[derive(Debug, Clone, Default)]
pub(super) struct Objects {
    pub(super) schemas: BTreeSet<Schema>,
    /// The schema of each table, by its number.
    pub(super) tables: BTreeMap<usize, Schema>,
    pub(super) has_security_definer: bool,
    /// By the role for which each was made, its present owner.
    pub(super) own_schemas: BTreeMap<Role, Role>,
}

#[derive(Debug, Clone)]
pub(super) struct Model {
    pub(super) is_team: bool,
    pub(super) roles: BTreeMap<Role, RoleManifest>,
    /// `connect` is `None` while an earlier edit decides who may connect.
    pub(super) database: DatabaseManifest,
    /// The roles that were granted `CONNECT`. `None` while everybody may connect.
    pub(super) admitted: Option<BTreeSet<Role>>,
    /// Whether the manifest in effect admits everybody, which other teams need.
    pub(super) admits_teams: bool,
    /// Whether the other team's role was granted `CONNECT`, which outlasts `connect: granted`.
    pub(super) stranger_has_connect: bool,
    pub(super) objects: Objects,
}

fn those_that_hold<const N: usize>(reasons: [(Refusal, bool); N]) -> BTreeSet<Refusal> {
    reasons.into_iter().filter_map(|(reason, holds)| holds.then_some(reason)).collect()
}

impl Model {
    pub(super) fn new(is_team: bool) -> Self {
        Self {
            is_team,
            roles: DECLARED.map(|role| (role, RoleManifest::default())).into(),
            database: DatabaseManifest::first(),
            admitted: None,
            admits_teams: false,
            stranger_has_connect: false,
            objects: Objects { schemas: [PUBLIC].into(), ..Objects::default() },
        }
    }

    /// Returns all reasons to refuse `wanted`, of which the product must give one.
    pub(super) fn apply_role(&mut self, role: Role, wanted: &RoleManifest) -> BTreeSet<Refusal> {
        let names = |group| wanted.groups.contains_key(&group);
        let has_member = self.roles.values().any(|other| other.groups.contains_key(&role));
        let is_privileged =
            |group: &Role| if *group == role { wanted.bypassrls } else { self.is_privileged(*group) };
        let reasons = those_that_hold([
            (Refusal::MissingRole, !self.is_team && names(Role::Missing)),
            (Refusal::ForeignGroup, self.is_team && (names(Role::Missing) || names(Role::Stranger))),
            (Refusal::PrivilegedGroup, wanted.groups.keys().any(is_privileged)),
            (Refusal::CircularGroup, wanted.groups.keys().any(|group| self.is_member(*group, role))),
            (Refusal::WideRightWithMember, wanted.bypassrls && has_member),
            (Refusal::Parameter, wanted.has_bad_parameter || wanted.acts_as.is_some_and(|it| !names(it))),
        ]);
        let effective = self.roles.get_mut(&role).unwrap();
        if reasons.is_empty() {
            effective.clone_from(wanted);
            return reasons;
        }
        effective.nologin |= wanted.nologin;
        effective.noinherit |= wanted.noinherit;
        effective.bypassrls &= wanted.bypassrls;
        effective.createdb = effective.createdb.min(wanted.createdb);
        effective.groups.retain(|group, is_admin| {
            *is_admin &= wanted.groups.get(group) == Some(&true);
            names(*group)
        });
        effective.acts_as = effective.acts_as.filter(|group| names(*group));
        reasons
    }

    /// Returns all reasons to refuse `wanted`, of which the product must give one.
    pub(super) fn apply_database(&mut self, wanted: &DatabaseManifest) -> BTreeSet<Refusal> {
        let former = self.database.owner;
        let mut reasons = self.owner_refusals(wanted.owner);
        if wanted.owner == Role::Missing || wanted.grants.contains_key(&Role::Missing) {
            reasons.insert(Refusal::MissingRole);
        }
        if reasons.is_empty() || wanted.owner == former {
            self.objects.schemas.extend(&wanted.schemas);
        }
        let closes =
            wanted.connect == Some(Connect::Granted) && !wanted.grants.contains_key(&Role::Everybody);
        let admits_everybody =
            wanted.connect == Some(Connect::Public) || wanted.grants.contains_key(&Role::Everybody);
        self.admits_teams &= admits_everybody;
        if !reasons.is_empty() {
            self.withdraw(wanted, closes);
            return reasons;
        }
        self.database.clone_from(wanted);
        for owner in self.objects.own_schemas.values_mut().filter(|owner| **owner == former) {
            *owner = wanted.owner;
        }
        if wanted.connect.is_some() {
            self.admitted = closes.then(|| wanted.grants.keys().copied().collect());
        } else if let Some(admitted) = &mut self.admitted {
            let has_merged = |role| former != wanted.owner && [former, wanted.owner].contains(&role);
            admitted.retain(|role| wanted.grants.contains_key(role) && !has_merged(*role));
        }
        self.admits_teams |= admits_everybody && self.admitted.is_none();
        self.stranger_has_connect = wanted.grants.contains_key(&Role::Stranger)
            && wanted.owner != Role::Stranger
            && (self.stranger_has_connect || wanted.connect == Some(Connect::Granted));
        let can_log_in =
            |role: &Role| *role == Role::Stranger || self.roles.get(role).is_some_and(|it| !it.nologin);
        let is_locked_out = wanted.grants.keys().any(|role| can_log_in(role) && !self.can_connect(*role));
        those_that_hold([(Refusal::CannotConnect, is_locked_out)])
    }

    fn withdraw(&mut self, wanted: &DatabaseManifest, closes: bool) {
        let grants = &mut self.database.grants;
        grants.retain(|role, (access, schemas)| {
            if *role == wanted.owner {
                return true;
            }
            let Some((wanted_access, wanted_schemas)) = wanted.grants.get(role) else { return false };
            *access = (*access).min(*wanted_access);
            schemas.retain(|schema| wanted_schemas.contains(schema));
            true
        });
        self.stranger_has_connect = grants.contains_key(&Role::Stranger)
            && (self.stranger_has_connect || (closes && self.admitted.is_none()));
        match &mut self.admitted {
            Some(admitted) => admitted.retain(|role| grants.contains_key(role)),
            None => self.admitted = closes.then(|| grants.keys().copied().collect()),
        }
        self.database.connect = None;
    }

    fn owner_refusals(&self, new: Role) -> BTreeSet<Refusal> {
        let former = self.database.owner;
        let objects = &self.objects;
        let owns_schema = |role| objects.own_schemas.values().any(|owner| *owner == role);
        let has_objects = objects.schemas.len() > 1
            || !objects.tables.is_empty()
            || objects.has_security_definer
            || owns_schema(former);
        if new == former || !has_objects {
            return BTreeSet::new();
        }
        those_that_hold([
            (Refusal::OwnerOfOtherNamespace, [former, new].contains(&Role::Stranger)),
            (Refusal::PrivilegedOwner, self.is_privileged(former) || self.is_privileged(new)),
            (Refusal::SecurityDefiner, objects.has_security_definer),
            (Refusal::OwnerHasObjects, owns_schema(new)),
        ])
    }

    /// Whether `pg_hba.conf` lets the role of the other team into the database. No role is its group.
    pub(super) fn admits_stranger(&self) -> bool {
        let grant = self.database.grants.get(&Role::Stranger);
        self.admits_teams
            || self.database.owner == Role::Stranger
            || grant.is_some_and(|(_, schemas)| !schemas.is_empty())
            || self.stranger_has_connect
    }

    fn is_privileged(&self, role: Role) -> bool {
        self.roles.get(&role).is_some_and(|role| role.bypassrls)
    }

    /// The groups in effect have no cycle, so this ends.
    fn is_member(&self, role: Role, group: Role) -> bool {
        let groups = self.roles.get(&role).into_iter().flat_map(|it| it.groups.keys());
        role == group || groups.into_iter().any(|direct| self.is_member(*direct, group))
    }

    fn can_connect(&self, role: Role) -> bool {
        let inheriting = self.roles.get(&role).filter(|it| !it.noinherit);
        role == self.database.owner
            || self.admitted.as_ref().is_none_or(|admitted| admitted.contains(&role))
            || inheriting.is_some_and(|it| it.groups.keys().any(|group| self.can_connect(*group)))
    }
}
