//! The settings of a site.

use api::Repository;
use api::site::Site;

use crate::configuration::cluster_config::ClusterConfig;

/// The part of the settings that the tasks rely on. They restart when it changes.
#[derive(PartialEq)]
pub(crate) struct SiteConfig {
    pub(crate) spec: Site,
    pub(crate) group: String,
    pub(crate) stores: Vec<Repository>,
    pub(crate) version: i32,
}

impl SiteConfig {
    pub(crate) fn of(config: &ClusterConfig) -> Option<Self> {
        let settings = config.settings.as_ref()?;
        let spec = settings.site.as_deref()?.clone();
        Some(Self {
            group: spec.group_of(&settings.cluster.namespace, &settings.cluster.name),
            stores: settings.backup.iter().flat_map(api::Backup::site_stores).cloned().collect(),
            version: settings.version,
            spec,
        })
    }
}
