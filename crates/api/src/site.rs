//! Standby sites: `spec.site`, `status.site`, their requests, and what the members are told.

mod promotion;
mod requests;
mod status;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::Duration;
use crate::duration::cel_between;

pub use promotion::describe_time;
pub use requests::{SitePromote, SiteSwitchover};
pub use status::{
    AbandonedCommits, PromotionStep, SitePromotion, SiteRole, SiteState, SiteStatus, SiteWarning,
    SiteWarningReason,
};

const NAME: &str = "^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$";

/// Makes this cluster one of two sites of a database. They exchange WAL through the object stores of `spec.backup`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.name != self.partner").message("site.partner: write the name of the other site"))]
pub struct Site {
    /// The name of this site, such as `east`. It is fixed once there is data.
    #[schemars(length(max = 63), regex(pattern = NAME))]
    pub name: String,
    /// The name of the other site.
    #[schemars(length(max = 63), regex(pattern = NAME))]
    pub partner: String,
    /// Names the database, and must be equal at both sites. When left out, it is `<namespace>.<cluster>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 127), regex(pattern = NAME))]
    pub group: Option<String>,
    /// Lets this site run `bootstrap` if the group has no database yet. Set it at one site only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub creates_data: bool,
    /// How long written WAL may wait until it is archived. It bounds what the loss of the active site costs.
    #[serde(default = "default_archive_timeout")]
    #[x_kube(validation = Rule::new(cel_between("1s", "60s")).message("site.archiveTimeout: write a duration from 1s to 60s, such as 10s"))]
    pub archive_timeout: Duration,
}

fn default_archive_timeout() -> Duration {
    Duration::from_secs(10)
}

impl Site {
    /// `group`, or its default for a cluster of this name.
    pub fn group_of(&self, namespace: &str, cluster: &str) -> String {
        self.group.clone().unwrap_or_else(|| format!("{namespace}.{cluster}"))
    }
}

/// Tells the members that `spec.site` was removed, and that they keep it only to look for a successor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteRemoval {
    /// The object stores that the spec still lists. The settings also keep those that it has dropped.
    pub remaining_repositories: Vec<String>,
    /// The object stores that the site had at the removal. Only these are kept against the spec.
    #[serde(default)]
    pub kept_repositories: Vec<String>,
}

/// A request that the operator passes on to the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", tag = "kind")]
pub enum SiteOrder {
    /// See [`SiteSwitchover`].
    Switchover {
        /// It is void in any other epoch.
        epoch: u64,
    },
    /// See [`SitePromote`].
    Promote {
        /// It is void in any other epoch.
        epoch: u64,
        /// Whether it runs although the partner accepts writes.
        stop_partner: bool,
        /// Whether the members stop fetching what is archived. Agents before revision 5 ignore it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        skip_wait: bool,
    },
}

impl crate::Backup {
    /// The repositories that both sites can reach.
    pub fn site_stores(&self) -> impl Iterator<Item = &crate::Repository> {
        self.written().filter(|repository| repository.volume.is_none())
    }
}

impl crate::PostgresCluster {
    /// Whether the members last reported that the partner site is the active one.
    pub fn is_standby_site(&self) -> bool {
        self.site_status().is_some_and(|site| site.role == SiteRole::Standby)
    }

    /// What the members last reported about both sites.
    pub fn site_status(&self) -> Option<&SiteStatus> {
        self.status.as_ref()?.site.as_deref()
    }
}
