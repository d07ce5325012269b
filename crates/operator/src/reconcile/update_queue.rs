//! Lets only a few clusters at a time roll out a new default image, so that a bad one stops early.
//!
//! Each place is stored with its cluster's image, in one write. This queue only collects what the reconciliations
//! read, and grants nothing until it has heard of every readable cluster.

mod places;
mod standing;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use jiff::Timestamp;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, ResourceExt as _, api::ListParams};
use kubernetes::ErrorClass;
use parking_lot::Mutex;

use crate::config::Defaults;
use crate::dereference::{ObservedCluster, choices::Turn};
use crate::watches::Root;
use places::{ClusterId, Places};
use standing::Standing;

const TICK: Duration = Duration::from_secs(1);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const LIST_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct UpdateQueue(Arc<Mutex<Places>>);

impl UpdateQueue {
    /// `None` if the number is 0, which means no limit.
    pub fn with_places(count: usize) -> Option<Self> {
        (count > 0).then(|| Self(Arc::new(Mutex::new(Places::new(count)))))
    }

    pub(crate) fn ask(&self, observed: &ObservedCluster, defaults: &Defaults) -> Turn {
        let standing = Standing::of(observed, defaults);
        self.0.lock().ask(id_of(&observed.cluster), standing, observed.now)
    }

    /// The clusters of one controller whose turn has come. `cache` shows which have been deleted.
    pub(crate) fn wakeups(
        &self,
        clusters: Api<Root>,
        cache: Store<Root>,
    ) -> impl Stream<Item = ObjectRef<Root>> + use<> {
        self.0.lock().await_list();
        let (queue, namespace) = (self.clone(), clusters.namespace().map(str::to_owned));
        let ticks = stream::unfold((queue.clone(), Some(clusters)), |(queue, unlisted)| async move {
            if let Some(clusters) = unlisted {
                let listed = list(&clusters).await;
                queue.0.lock().expect(listed, Timestamp::now());
            }
            tokio::time::sleep(TICK).await;
            Some(((), (queue, None)))
        });
        ticks.flat_map(move |()| {
            let is_watched = |id: &ClusterId| namespace.as_ref().is_none_or(|it| *it == id.namespace);
            let mut places = queue.0.lock();
            let cached = cache.state();
            let living: HashSet<_> = cached.iter().filter_map(|it| living_id(it)).collect();
            places.retain(|id| !is_watched(id) || living.contains(id));
            let due = places.take_wakeups(is_watched, Timestamp::now());
            stream::iter(due.into_iter().map(|id| ObjectRef::new(&id.name).within(&id.namespace)))
        })
    }
}

async fn list(clusters: &Api<Root>) -> Vec<ClusterId> {
    loop {
        match kubernetes::bounded(
            "list postgresclusters",
            LIST_TIMEOUT,
            clusters.list(&ListParams::default()),
        )
        .await
        {
            Ok(list) => return list.iter().filter_map(living_id).collect(),
            // Such a namespace rolls out nothing, and must not hold up the others.
            Err(error) if error.class() == ErrorClass::Denied => return Vec::new(),
            // The controller's own watch logs the cause.
            Err(_) => tokio::time::sleep(LIST_PAUSE).await,
        }
    }
}

fn living_id(cluster: &Root) -> Option<ClusterId> {
    cluster.0.as_ref().ok().filter(|it| it.metadata.deletion_timestamp.is_none()).map(id_of)
}

fn id_of(cluster: &api::PostgresCluster) -> ClusterId {
    ClusterId {
        namespace: cluster.namespace().unwrap_or_default(),
        name: cluster.name_any(),
        uid: cluster.uid().unwrap_or_default(),
    }
}
