//! Checks that the standby site could take over, and that its members have every row.

use anyhow::Result;
use api::health::Kind;

use super::rows::ensure_members_have_rows;
use crate::life::Life;
use crate::snapshot::ClusterSnapshot;

const UNWANTED: [Kind; 4] = [Kind::Degraded, Kind::Reconciling, Kind::Stalled, Kind::SiteConflict];

/// Does nothing without `--sites`.
pub(super) async fn ensure_follows(life: &Life<'_>) -> Result<()> {
    let expected = life.expected();
    let Some(partner) = expected.partner() else { return Ok(()) };
    for site in [partner, expected.active] {
        let cluster = life.cluster_at(site);
        let members = usize::try_from(expected.sites[site].members())?;
        life.until(&format!("{} is ready for a takeover", cluster.namespace), async || {
            let seen = cluster.snapshot(life.world).await?;
            Ok(lack(&seen, site == partner, members).map_or(Ok(()), Err))
        })
        .await?;
    }
    // A promotion that reaches no repository keeps these rows too, which `site-disaster` relies on.
    let archived = life.clients.archived_until.get();
    ensure_members_have_rows(life.world, &life.cluster_at(partner), &life.clients, archived).await
}

fn lack(seen: &ClusterSnapshot, is_standby: bool, members: usize) -> Option<String> {
    let Some(object) = seen.cluster.as_ref().filter(|it| it.is_standby_site() == is_standby) else {
        return Some("it is missing, or has the other role".to_owned());
    };
    if seen.status().is_none_or(|status| status.operator.observed_generation != object.metadata.generation) {
        return Some("the operator has not seen the last edit".to_owned());
    }
    let is_true = |type_: &Kind| seen.condition(*type_).is_some_and(|it| it.status == "True");
    let missing = [Kind::Ready, Kind::StandbySiteCurrent].into_iter().find(|it| !is_true(it));
    if let Some(type_) = missing.or_else(|| UNWANTED.into_iter().find(is_true)) {
        return Some(format!("{type_}: {:?}", seen.condition(type_).map(|it| &it.message)));
    }
    let is_whole = seen.pods().count() == members && seen.pods().all(|pod| pod.ready && !pod.terminating);
    (!is_whole || seen.write.endpoints.is_empty() != is_standby).then(|| seen.to_string())
}
