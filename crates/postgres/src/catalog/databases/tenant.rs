//! The rules between the Kubernetes namespaces that share a cluster: which of them may take an existing role
//! or database, and whose roles a database may name.

use std::collections::BTreeSet;
use std::fmt;

/// The namespace of a resource, and what the cluster allows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tenant {
    pub namespace: String,
    /// The namespace of the cluster. A role that the registry does not list counts as its role.
    pub cluster_namespace: String,
    /// Tells the cluster from its copies and from its other site, which have the same registry.
    pub cluster_identity: String,
    /// The other namespaces that the cluster allows.
    pub allowed_namespaces: BTreeSet<String>,
    /// Whether the cluster's spec assigns the requested name to this namespace.
    pub assigned: bool,
    /// Whether another namespace requests the same name, or may do so because it cannot be read.
    pub contested: bool,
    /// Of the roles that the resource names, those for which its namespace has a PostgresRole.
    pub own_roles: BTreeSet<String>,
}

impl Tenant {
    pub(super) fn is_clusters(&self) -> bool {
        self.namespace == self.cluster_namespace
    }

    /// Whether the resource may take an existing object that the registry gives to the namespace `home`. The
    /// cluster's namespace also takes the objects of namespaces that are not allowed, because a cluster that
    /// was restored elsewhere has the objects of the original's namespace.
    pub(super) fn may_take(&self, home: Option<&str>) -> bool {
        let is_protected = home.is_some_and(|home| self.allowed_namespaces.contains(home));
        self.assigned || home == Some(self.namespace.as_str()) || (self.is_clusters() && !is_protected)
    }
}

/// The field of a PostgresDatabase that names a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleField {
    Owner,
    Grant,
}

/// A role as a PostgresDatabase names it.
#[derive(Debug, Clone, Copy)]
pub struct RoleReference<'a> {
    pub field: RoleField,
    pub role: &'a str,
    /// The namespace that the manifest names for the role, or else that of the database.
    pub expected: &'a str,
    /// Whether the role already has the rights that the manifest asks for.
    pub applied: bool,
    /// Whether the database's namespace has a PostgresRole of this name.
    pub has_own_role: bool,
}

impl RoleReference<'_> {
    /// Decides about a role of the namespace `home`, for a database in `namespace`. Returns `None` if that is
    /// the role that the manifest means.
    pub fn judge(self, namespace: &str, home: &str) -> Option<UnexpectedRole> {
        let verdict = if home == self.expected {
            return None;
        } else if self.has_own_role && home != namespace {
            Verdict::Mistaken
        } else if self.applied {
            Verdict::Kept
        } else {
            Verdict::Refused
        };
        let home = Some(home.to_owned());
        Some(UnexpectedRole { field: self.field, role: self.role.to_owned(), home, verdict })
    }

    /// Decides about a role whose resource was gone before the registry stored namespaces. The role may be
    /// the namespace's own, so it loses no rights. It gets new ones only if the manifest names a namespace.
    pub(super) fn judge_without_home(self, namespace: &str) -> Option<UnexpectedRole> {
        let verdict = if self.applied { Verdict::Kept } else { Verdict::Refused };
        let role = UnexpectedRole { field: self.field, role: self.role.to_owned(), home: None, verdict };
        (self.expected == namespace).then_some(role)
    }
}

/// What happens to the rights of an [`UnexpectedRole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The role keeps the rights that it has, because somebody may depend on them.
    Kept,
    /// The role gets no new rights.
    Refused,
    /// The manifest means its namespace's own PostgresRole, which was refused. The role loses its rights.
    Mistaken,
}

/// A role that belongs to another namespace than the manifest of a database says. `Display` gives the advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnexpectedRole {
    pub field: RoleField,
    pub role: String,
    /// `None` if the registry does not know the namespace.
    pub home: Option<String>,
    pub verdict: Verdict,
}

impl fmt::Display for UnexpectedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { field, role, home, verdict } = self;
        let (result, otherwise) = match verdict {
            Verdict::Kept => ("and keeps the rights that it has", "name another role"),
            Verdict::Refused => ("and gets no new rights", "name another role"),
            Verdict::Mistaken => (
                "not to the PostgresRole in this namespace, and must have no rights here",
                "make that PostgresRole anew with another name, and name it here",
            ),
        };
        let (field, key, place) = match field {
            RoleField::Owner => ("spec.owner", "ownerNamespace", "beside it"),
            RoleField::Grant => ("spec.grants", "namespace", "in its entry"),
        };
        let Some(home) = home else {
            return write!(
                f,
                "{field}: the role {role:?} belongs to no known namespace, {result}; give it a PostgresRole, and have it \
                 assigned to that namespace in spec.databaseAssignments of the PostgresCluster"
            );
        };
        let confirm = format!("write `{key}: {home}` {place}");
        write!(
            f,
            "{field}: the role {role:?} belongs to the namespace {home}, {result}; if you mean that role, {confirm}, \
             otherwise {otherwise}"
        )
    }
}
