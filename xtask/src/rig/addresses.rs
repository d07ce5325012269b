//! The address plan of the rig, for IPv4 and IPv6.
//!
//! Pods, Services and Node objects get addresses only in the IP families that [`Stack`] selects. The bridge
//! between the nodes always has IPv4 too, because the rig's own programs reach the API server over IPv4.

use serde::{Deserialize, Serialize};

/// The IP families of pods and Services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub(crate) enum Stack {
    #[default]
    Ipv4,
    Ipv6,
    /// Both families, with IPv4 as the primary one.
    Dual,
}

impl Stack {
    pub(crate) fn families(self) -> &'static [Family] {
        match self {
            Self::Ipv4 => &[V4],
            Self::Ipv6 => &[V6],
            Self::Dual => &[V4, V6],
        }
    }

    pub(crate) fn first(self) -> Family {
        if self == Self::Ipv6 { V6 } else { V4 }
    }

    pub(crate) fn on_bridge(self) -> &'static [Family] {
        if self == Self::Ipv4 { self } else { Self::Dual }.families()
    }

    /// Joins one value per IP family with commas, as the command-line flags of Kubernetes expect.
    pub(crate) fn join(self, value: impl Fn(&Family) -> String) -> String {
        self.families().iter().map(value).collect::<Vec<_>>().join(",")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Family {
    /// The `addressType` of an EndpointSlice.
    pub(crate) name: &'static str,
    /// The API server's address on the bridge.
    pub(crate) control: &'static str,
    /// The address of CoreDNS on the bridge.
    pub(crate) dns: &'static str,
    /// The prefix length of the bridge's subnet.
    pub(crate) prefix: u8,
    pub(crate) pods: &'static str,
    pub(crate) services: &'static str,
    /// The cluster IP of the Service `kubernetes`.
    pub(crate) first_service: &'static str,
    /// The cluster IP of the Service `kube-dns`.
    pub(crate) dns_service: &'static str,
    pub(crate) default_route: &'static str,
    /// Settings below `/proc/sys/net` that every network namespace of the rig needs.
    pub(crate) sysctls: &'static [(&'static str, &'static str)],
}

pub(crate) const V4: Family = Family {
    name: "IPv4",
    control: "10.201.0.1",
    dns: "10.201.0.2",
    prefix: 24,
    pods: "10.202.0.0/16",
    services: "10.203.0.0/16",
    first_service: "10.203.0.1",
    dns_service: "10.203.0.10",
    default_route: "0.0.0.0/0",
    sysctls: &[("ipv4/ip_forward", "1")],
};

pub(crate) const V6: Family = Family {
    name: "IPv6",
    control: "fd00:201::1",
    dns: "fd00:201::2",
    prefix: 64,
    pods: "fd00:202::/32",
    services: "fd00:203::/112",
    first_service: "fd00:203::1",
    dns_service: "fd00:203::10",
    default_route: "::/0",
    // `accept_dad` is off: duplicate address detection would make each new address unusable for a second.
    sysctls: &[("ipv6/conf/all/forwarding", "1"), ("ipv6/conf/default/accept_dad", "0")],
};

impl Family {
    /// The address of a node on the bridge.
    pub(crate) fn node(&self, number: u8) -> String {
        let host = 10 + u16::from(number);
        if *self == V4 { format!("10.201.0.{host}") } else { format!("fd00:201::{host}") }
    }

    /// The pod CIDR of a node.
    pub(crate) fn pods_of(&self, number: u8) -> String {
        if *self == V4 { format!("10.202.{number}.0/24") } else { format!("fd00:202:{number}::/64") }
    }
}
