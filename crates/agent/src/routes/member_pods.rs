//! Watches the members' pods by name, for their addresses, UIDs and labels (K17).
//!
//! The agent connects to its peers at these addresses and never uses DNS (K5). It ignores the address of a
//! pod that has ended. While the API server is unavailable, the agent keeps the last known addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha::MemberName;
use k8s_openapi::api::core::v1::Pod;
use kubernetes::pods::PodFacts;
use kubernetes::watch::{Lookup, Watch, WatchClient};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::configuration::object_changes::ObjectChanges;
use crate::peers::Channel;

pub(crate) struct MemberPods {
    client: WatchClient,
    namespace: String,
    channel: Channel,
    watched: BTreeMap<String, AbortOnDropHandle<()>>,
    facts: watch::Sender<BTreeMap<String, PodFacts>>,
}

impl MemberPods {
    pub(crate) fn new(client: WatchClient, namespace: &str, channel: Channel) -> Self {
        let facts = watch::Sender::new(BTreeMap::new());
        Self { client, namespace: namespace.to_owned(), channel, watched: BTreeMap::new(), facts }
    }

    pub(crate) fn facts(&self) -> BTreeMap<String, PodFacts> {
        self.facts.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<String, PodFacts>> {
        self.facts.subscribe()
    }

    pub(crate) fn watch_exactly(&mut self, pods: &BTreeSet<String>) {
        let before = self.watched.len();
        self.watched.retain(|name, _| pods.contains(name));
        let mut changed = self.watched.len() != before;
        for name in pods {
            if self.watched.contains_key(name) {
                continue;
            }
            let watch = Watch::<Pod>::named(self.client.clone(), &self.namespace, name);
            let task = tokio::spawn(follow_pod(watch, name.clone(), self.facts.clone()));
            self.watched.insert(name.clone(), AbortOnDropHandle::new(task));
            changed = true;
        }
        if changed {
            self.facts.send_if_modified(|facts| {
                let before = facts.len();
                facts.retain(|name, _| pods.contains(name));
                facts.len() != before
            });
        }
    }

    pub(crate) fn update_peer_addresses(&self) {
        self.channel.set_peers(self.addresses());
    }

    pub(crate) fn addresses(&self) -> BTreeMap<MemberName, IpAddr> {
        self.facts
            .borrow()
            .values()
            .filter(|pod| !pod.finished)
            .filter_map(|pod| Some((MemberName(pod.name.clone()), *pod.addresses.first()?)))
            .collect()
    }
}

async fn follow_pod(watch: Watch<Pod>, name: String, facts: watch::Sender<BTreeMap<String, PodFacts>>) {
    let mut changes = ObjectChanges::new(watch, &name);
    while let Some(lookup) = changes.next().await {
        match lookup {
            Lookup::Known(pod) => {
                if let Some(pod) = PodFacts::of(&pod) {
                    facts.send_if_modified(|facts| {
                        facts.insert(name.clone(), pod.clone()).as_ref() != Some(&pod)
                    });
                }
            }
            Lookup::Missing => {
                facts.send_if_modified(|facts| facts.remove(&name).is_some());
            }
            Lookup::Unknown => {}
        }
    }
}
