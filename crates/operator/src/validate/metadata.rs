//! Checks `spec.commonMetadata`, `spec.appSecretTemplate` and the labels of the Services.

use api::{
    PostgresClusterSpec,
    names::user_keys::{check_key, check_label},
};

use super::refusal::SpecRefusal;
use crate::build::secrets::template;

pub(super) fn find_refusals(spec: &PostgresClusterSpec) -> Vec<SpecRefusal> {
    let (common, services) = (&spec.common_metadata, &spec.services);
    let of_secret = spec.app_secret_template.as_deref();
    let labels = [
        ("appSecretTemplate.labels", of_secret.map(|it| &it.labels)),
        ("commonMetadata.labels", Some(&common.labels)),
        ("services.write.labels", Some(&services.write.options.labels)),
        ("services.read.labels", Some(&services.read.options.labels)),
        ("services.proxy.labels", services.proxy.as_ref().map(|it| &it.labels)),
        ("services.proxyRead.labels", services.proxy_read.as_ref().map(|it| &it.labels)),
    ];
    let labels = labels.into_iter().flat_map(|(field, labels)| {
        labels.into_iter().flatten().map(move |(key, value)| (field, key, check_label(key, value)))
    });
    let annotations =
        common.annotations.keys().map(|key| ("commonMetadata.annotations", key, check_key(key)));
    let more = of_secret.into_iter().flat_map(|it| it.annotations.keys());
    labels
        .chain(annotations)
        .chain(more.map(|key| ("appSecretTemplate.annotations", key, check_key(key))))
        .filter_map(|(field, key, checked)| {
            Some(SpecRefusal::Key { field, why: checked.err()?, key: key.clone() })
        })
        .chain(of_secret.and_then(template::find_refusal).map(SpecRefusal::SecretKey))
        .collect()
}
