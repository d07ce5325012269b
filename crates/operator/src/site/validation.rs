//! Refuses the specs with which two sites could not follow each other.

use kube::ResourceExt as _;

use crate::dereference::ObservedCluster;
use crate::validate::refusal::SpecRefusal;

pub(crate) fn check(observed: &ObservedCluster) -> Result<(), SpecRefusal> {
    find_mistake(observed).map_or(Ok(()), |why| Err(SpecRefusal::Site(why)))
}

fn find_mistake(observed: &ObservedCluster) -> Option<String> {
    let (spec, record) = (&observed.cluster.spec, observed.objects.known_record());
    let is_standby = record.map_or_else(|| observed.cluster.is_standby_site(), ha::Record::is_standby_site);
    if spec.site.is_none() {
        let is_unconfirmed =
            record.and_then(|it| it.site.as_ref()).is_some_and(|site| site.progress.is_unconfirmed());
        return (is_standby || is_unconfirmed).then(|| "site: can only be removed while this site accepts writes; write it again, and switch over to this site first".to_owned());
    }
    let wanted = spec.site.as_ref()?.group_of(&observed.cluster.namespace()?, &observed.cluster.name_any());
    if let Some(group) = record.and_then(|it| it.site.as_ref()?.group.as_ref()).filter(|it| **it != wanted) {
        return Some(format!(
            "site.group: this site has met its partner in the group {group}, and would not hear of it in another; write that group again"
        ));
    }
    if is_standby && spec.update.major.is_some() {
        return Some("update.major: a standby site cannot be upgraded; remove the field, upgrade the active site, and then create this site anew with that version, which destroys its copy of the data".to_owned());
    }
    let stores: Vec<_> = spec.backup.iter().flat_map(api::Backup::site_stores).collect();
    if stores.is_empty() {
        return Some("site: sites exchange WAL through object storage; add the same s3, azure or gcs repository to spec.backup at both".to_owned());
    }
    let unnamed = stores.iter().find(|store| store.encryption_secret.is_none())?;
    Some(format!(
        "site: the repository {} must name its encryptionSecret, or each site would generate a key of its own; in a running cluster name the generated Secret, and copy it to the partner",
        unnamed.name
    ))
}
