//! One cluster of two members with an API server and a client of its own.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use api::names;
use ha::Record;

use crate::api_server::ApiServer;
use crate::member::Member;
use crate::objects::{self, CLUSTER, TestSettings};
use crate::scratch::Scratch;
use crate::state;
use crate::steps::Steps;
use crate::writer::Writer;

/// The cluster. Dropping it ends every process of it.
pub(crate) struct TestCluster {
    pub(crate) number: u8,
    pub(crate) members: Vec<Member>,
    pub(crate) api: ApiServer,
    pub(crate) steps: Steps,
    pub(crate) writer: Writer,
    major: u16,
    addresses: BTreeMap<String, Ipv4Addr>,
    root: Scratch,
}

impl TestCluster {
    /// Two empty volumes, nothing started. Each cluster has a network of its own on the loopback.
    pub(crate) async fn new(number: u8, binaries: &Path, major: u16) -> Self {
        let root = Scratch::new_in(&std::env::temp_dir(), "w").unwrap();
        let at = |host: u8| Ipv4Addr::new(127, 1, number, host);
        let api = ApiServer::start((at(10), 8001).into()).await;
        let addresses: BTreeMap<String, Ipv4Addr> =
            [0, 1].map(|it| (names::pod(CLUSTER, it), at(u8::try_from(it).unwrap() + 1))).into();
        objects::create_all(&api, major, &addresses);
        let members = addresses
            .iter()
            .map(|(name, address)| Member::new(root.path(), name, *address, &api.at.to_string(), binaries))
            .collect();
        let steps = Steps::listen(root.path(), api.clone());
        let writer = Writer::start(api.clone());
        Self { number, members, api, steps, writer, major, addresses, root }
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// Prints how a scenario ended, after a failure with the members' logs. Returns whether it succeeded.
    pub(crate) fn report(&self, scenario: &str, success: &str, outcome: &anyhow::Result<()>) -> bool {
        match outcome {
            Ok(()) => println!("{scenario}: {success}"),
            Err(error) => {
                println!("{scenario}: FAILED: {error:#}");
                for member in &self.members {
                    println!("{} said last:\n{}", member.name, member.log(true));
                }
            }
        }
        outcome.is_ok()
    }

    pub(crate) fn member(&self, name: &str) -> &Member {
        self.members.iter().find(|it| it.name == name).unwrap()
    }

    pub(crate) fn record(&self) -> Option<Record> {
        state::record(self.api.get("leases", &names::lease(CLUSTER))?)
    }

    /// Writes the members' settings, as the operator does.
    pub(crate) fn apply_settings(&self, settings: TestSettings<'_>) {
        objects::put_settings(&self.api, self.major, &self.addresses, settings);
    }
}
