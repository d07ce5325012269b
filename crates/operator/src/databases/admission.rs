//! Decides which resources are forwarded to the leader: checks their namespaces and names, and shares the
//! limited room in the list fairly between namespaces.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use api::{
    PostgresCluster,
    databases::{Applied, Kind, Namespaces},
    health::Reason,
    names,
};
use kube::ResourceExt as _;

use super::resource::{Resource, ResourceRefusal};

/// How many deleted resources of namespaces that the cluster does not allow are forwarded at a time. They may
/// still have to drop what they made while their namespace was allowed.
const MOST_NOT_ALLOWED: usize = 16;
/// The room for one request in the list. All requests together must fit into a Secret of 1 MiB.
const SLOT_BYTES: usize = 3072;
/// The most resources whose namespace the list names.
const MOST_NAMED: usize = 4 * Applied::MOST;

pub(super) fn is_allowed(cluster: &PostgresCluster, resource: &Resource) -> bool {
    !resource.foreign
        || cluster.spec.database_namespaces.iter().any(|allowed| allowed == resource.namespace())
}

/// The namespace to which `spec.databaseAssignments` gives the name that `resource` requests.
pub(super) fn assignee<'a>(cluster: &'a PostgresCluster, resource: &Resource) -> Option<&'a str> {
    let assignment = cluster.spec.database_assignments.iter().find(|it| match resource.kind {
        Kind::Role => it.roles.contains(&resource.name),
        Kind::Database => it.databases.contains(&resource.name),
    });
    assignment.map(|assignment| assignment.namespace.as_str())
}

/// The refusals by UID. Resources of each kind must be sorted oldest first. A deleted resource is refused only
/// for lack of room, because it drops nothing but its own object.
pub(super) fn refusals(
    cluster: &PostgresCluster,
    resources: &[Resource],
) -> HashMap<String, ResourceRefusal> {
    let (mut requested, mut refusals) = (RequestedNames::default(), HashMap::new());
    for resource in resources {
        if let Err(refusal) = requested.check(cluster, resource).and_then(|()| check_readable(resource))
            && !resource.is_deleted()
        {
            refusals.insert(resource.uid().to_owned(), refusal);
        }
    }
    let candidates = resources.iter().filter(|resource| !refusals.contains_key(resource.uid()));
    let (mut used, mut not_allowed) = (0, 0);
    for resource in in_fair_order(cluster, candidates) {
        used += slots(resource);
        not_allowed += usize::from(!is_allowed(cluster, resource));
        if used > Applied::MOST || not_allowed > MOST_NOT_ALLOWED {
            refusals.insert(resource.uid().to_owned(), no_room(cluster, resource));
        }
    }
    refusals
}

fn check_readable(resource: &Resource) -> Result<(), ResourceRefusal> {
    crate::unreadable::refusal(&resource.metadata).map(ResourceRefusal::of_invalid_spec).map_or(Ok(()), Err)
}

/// The namespaces for the list. They include those of all resources that are not in `refusals`.
pub(super) fn namespaces(
    cluster: &PostgresCluster,
    resources: &[Resource],
    refusals: &HashMap<String, ResourceRefusal>,
) -> Namespaces {
    let mut named = in_fair_order(cluster, resources.iter());
    named.sort_by_key(|resource| refusals.contains_key(resource.uid()));
    let left_out = named.iter().skip(MOST_NAMED).filter(|resource| is_allowed(cluster, resource));
    let incomplete_in: BTreeSet<String> = left_out.map(|it| it.namespace().to_owned()).collect();
    let named = named.into_iter().take(MOST_NAMED);
    let allowances = cluster.spec.database_allowances.iter();
    Namespaces {
        cluster: cluster.namespace().unwrap_or_default(),
        allowed: cluster.spec.database_namespaces.iter().cloned().collect(),
        of_resources: named.map(|it| (it.uid().to_owned(), it.namespace().to_owned())).collect(),
        incomplete: !incomplete_in.is_empty(),
        incomplete_in,
        allowances: allowances
            .map(|it| (it.namespace.clone(), it.extensions.iter().cloned().collect()))
            .collect(),
    }
}

/// Lets the namespaces take turns, so that only those with the most resources lack room. Within a namespace,
/// deleted resources come first, because they leave soon. Namespaces that are not allowed come last.
fn in_fair_order<'a>(
    cluster: &PostgresCluster,
    resources: impl Iterator<Item = &'a Resource>,
) -> Vec<&'a Resource> {
    let mut resources: Vec<_> = resources.collect();
    resources.sort_by_key(|it| (!it.is_deleted(), it.metadata.creation_timestamp.clone()));
    let mut used = BTreeMap::<&str, usize>::new();
    let with_turn = resources.into_iter().map(|resource| {
        let turn = used.entry(resource.namespace()).or_default();
        *turn += slots(resource);
        ((!is_allowed(cluster, resource), *turn), resource)
    });
    let mut ordered: Vec<_> = with_turn.collect();
    ordered.sort_by_key(|(turn, _)| *turn);
    ordered.into_iter().map(|(_, resource)| resource).collect()
}

/// A request has the fields of the spec, each role's name at most once more, a mark and a verifier.
fn slots(resource: &Resource) -> usize {
    (2 * resource.spec_bytes + 512).div_ceil(SLOT_BYTES)
}

fn no_room(cluster: &PostgresCluster, resource: &Resource) -> ResourceRefusal {
    let (name, kind) = (cluster.name_any(), resource.kind.name());
    if resource.is_deleted() {
        let message = format!("the cluster {name} drops this {kind} after those of other deleted resources");
        return ResourceRefusal::new(Reason::Waiting, message);
    }
    let message = format!(
        "the cluster {name} has room for {} roles and databases from resources, and this namespace has used its share; delete \
         some, which drops the data of those with deletionPolicy Delete, or make this {kind} by SQL",
        Applied::MOST
    );
    ResourceRefusal::new(Reason::Refused, message)
}

/// Maps each requested name to the resource that requested it first.
#[derive(Debug, Default)]
struct RequestedNames<'a>(HashMap<(&'a str, Kind, &'a str), &'a Resource>);

impl<'a> RequestedNames<'a> {
    /// Records the name that the resource requests. Refuses the resource if the cluster does not allow its
    /// namespace, or if the name is invalid, reserved or taken.
    fn check(&mut self, cluster: &PostgresCluster, resource: &'a Resource) -> Result<(), ResourceRefusal> {
        let refused = |message| Err(ResourceRefusal::new(Reason::Refused, message));
        let (kind, name, namespace) = (resource.kind, resource.name.as_str(), resource.namespace());
        let cluster_name = cluster.name_any();
        if !is_allowed(cluster, resource) {
            let message = format!(
                "the cluster {cluster_name} does not allow the namespace {namespace}; add it to spec.databaseNamespaces there"
            );
            return Err(ResourceRefusal::new(Reason::NamespaceNotAllowed, message));
        }
        if let Some(why) = kind.refusal(name) {
            return Err(ResourceRefusal::of_invalid_spec(why));
        }
        if kind == Kind::Role && name == cluster.spec.bootstrap.init.owner {
            return Err(ResourceRefusal::of_invalid_spec(format!(
                "the role {name:?} was created with the cluster, and its password is in the Secret {}; choose another name",
                names::app_secret(&cluster_name)
            )));
        }
        if let Some(other) = assignee(cluster, resource).filter(|it| *it != namespace) {
            return refused(format!(
                "spec.databaseAssignments of the cluster {cluster_name} gives the {} {name:?} to the namespace {other}; choose \
                 another name",
                kind.name()
            ));
        }
        // The leader decides between namespaces. The oldest resource need not be the right one: the object's
        // own namespace may just have created its resource again.
        let first = *self.0.entry((namespace, kind, name)).or_insert(resource);
        if first.uid() == resource.uid() {
            return Ok(());
        }
        let (other, kind) = (format!("{}/{}", first.namespace(), first.object_name()), kind.name());
        refused(format!(
            "{other} requests the {kind} {name:?} already; delete one of the two, and the other keeps the {kind}"
        ))
    }
}
