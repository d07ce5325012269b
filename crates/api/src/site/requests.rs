//! The requests that change which site is active. They name the cluster, because both sites count epochs.

use serde::{Deserialize, Serialize};

use crate::names::labels;
use crate::requests::{Request, RequestError, json_request, parse_object, write_object};

/// Asks the active site to let its partner take over. No commit is lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SiteSwitchover {
    /// The cluster's `status.site.clusterUid`.
    pub cluster_uid: String,
    /// The cluster's `status.epoch` at the time of the request.
    pub epoch: u64,
}

json_request!(SiteSwitchover, "site-switchover", labels::SITE_SWITCHOVER);

/// Makes the standby site active without its partner. The commits that are not archived yet are lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SitePromote {
    /// The cluster's `status.site.clusterUid`.
    pub cluster_uid: String,
    /// The cluster's `status.epoch` at the time of the request.
    pub epoch: u64,
    /// Must be true.
    pub allow_data_loss: bool,
    /// Whether the request runs although the partner accepted writes within the last minute, or a
    /// repository cannot be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_partner: bool,
    /// Whether the site takes over with the WAL that it has, although a repository holds more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_wait: bool,
}

impl Request for SitePromote {
    const NAME: &'static str = "site-promote";
    const ANNOTATION: &'static str = labels::SITE_PROMOTE;

    fn parse(text: &str) -> Result<Self, RequestError> {
        let request: Self = parse_object(text)?;
        request.allow_data_loss.then_some(request).ok_or(RequestError::DataLossNotAllowed)
    }

    fn write(&self) -> String {
        write_object(self)
    }
}
