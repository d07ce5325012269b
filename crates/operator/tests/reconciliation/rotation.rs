//! Tests rotations of the certificate authority (K10). The simulated operator may crash after any write, and
//! members may load certificates late.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::{MINIMAL, accepted, cluster, validated};
use base64::Engine as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use operator::{
    build::{
        certificates::{
            self, Certificates,
            rotation::{Acknowledgements, expected_acknowledgement},
        },
        secrets::text,
    },
    dereference::{objects::CertificateSecrets, proxy::ProxySecrets},
    validate::cluster::ValidatedCluster,
};

/// The name of a certificate's issuer, which is unique for each authority.
fn issuer(pem: &str) -> String {
    let body: String = pem
        .lines()
        .take_while(|line| !line.starts_with("-----END"))
        .filter(|line| !line.contains('-'))
        .collect();
    let der = base64::engine::general_purpose::STANDARD.decode(body).unwrap();
    let at = der.windows(6).position(|window| window == b"pg CA ").unwrap();
    String::from_utf8(der[at..at + 14].to_vec()).unwrap()
}

fn trusted(bundle: &str) -> BTreeSet<String> {
    let blocks = bundle.split_inclusive("-----END CERTIFICATE-----\n");
    blocks.filter(|block| block.contains("BEGIN")).map(issuer).collect()
}

/// The certificates that one member has loaded.
#[derive(Clone, Default)]
struct LoadedCertificates(CertificateSecrets);

impl LoadedCertificates {
    fn load(&mut self, published: &CertificateSecrets, which: usize) {
        match which {
            0 => self.0.server.clone_from(&published.server),
            1 => self.0.client.clone_from(&published.client),
            _ => self.0.peer.clone_from(&published.peer),
        }
    }

    fn leaves(&self) -> [&Secret; 3] {
        [&self.0.server, &self.0.client, &self.0.peer].map(|secret| secret.as_ref().unwrap())
    }
}

struct RotationSimulation {
    cluster: ValidatedCluster,
    published: CertificateSecrets,
    members: BTreeMap<String, LoadedCertificates>,
    now: Timestamp,
}

impl RotationSimulation {
    fn new() -> Self {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        let cluster = accepted("");
        let names = ["pg-0", "pg-1", "pg-2"].map(|name| (name.to_owned(), LoadedCertificates::default()));
        let mut world =
            Self { cluster, published: CertificateSecrets::default(), members: names.into(), now };
        world.reconcile();
        world.reload_all();
        world.reconcile();
        assert_eq!(world.progress(), None);
        world
    }

    fn acknowledgements(&self) -> Acknowledgements {
        self.members
            .iter()
            .map(|(name, member)| (name.clone(), expected_acknowledgement(&member.0)))
            .collect()
    }

    fn next(&self) -> Certificates {
        certificates::build(&self.cluster, &self.published, &self.acknowledgements(), self.now).unwrap()
    }

    fn progress(&self) -> Option<String> {
        self.next().rotation.state
    }

    fn reconcile(&mut self) {
        self.reconcile_until_crash(5);
    }

    fn reconcile_until_crash(&mut self, writes: usize) {
        let Certificates { authority, server, peer, client, proxy, bundle: _, rotation: _ } = self.next();
        let there = [
            &mut self.published.authority,
            &mut self.published.server,
            &mut self.published.peer,
            &mut self.published.client,
        ];
        for (there, wanted) in there.into_iter().zip([authority, server, peer, client]).take(writes) {
            *there = Some(wanted);
        }
        if let Some(proxy) = proxy.filter(|_| writes > 4) {
            self.published.proxy = ProxySecrets {
                client: Some(proxy.client),
                server: Some(proxy.server),
                sidecar: Some(proxy.sidecar),
            };
        }
    }

    fn reload_all(&mut self) {
        for member in self.members.values_mut() {
            (0..3).for_each(|which| member.load(&self.published, which));
        }
        self.assert_mutual_trust();
    }

    fn assert_mutual_trust(&self) {
        for (server, shown) in &self.members {
            for (client, asking) in &self.members {
                for (leaf, trust) in shown.leaves().into_iter().zip(asking.leaves()) {
                    let by = issuer(&text(leaf, "tls.crt").unwrap());
                    assert!(
                        trusted(&text(trust, "ca.crt").unwrap()).contains(&by),
                        "{client} refuses {server}: {by}"
                    );
                }
            }
        }
    }

    fn server_issuer(&self) -> String {
        issuer(&text(self.published.server.as_ref().unwrap(), "tls.crt").unwrap())
    }

    fn signer(&self) -> String {
        issuer(&text(self.published.authority.as_ref().unwrap(), "ca.crt").unwrap())
    }

    fn published_at(&self) -> Option<String> {
        let annotations = self.published.authority.as_ref()?.metadata.annotations.as_ref()?;
        annotations.get("matriarch.dev/published-at").cloned()
    }

    fn request_rotation(&mut self, request: &str) {
        self.cluster.rotate_ca = Some(request.to_owned());
    }
}

#[test]
fn k10_the_phases_of_a_rotation_on_demand() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    world.request_rotation("now");
    let made = world.next();
    assert!(made.rotation.completed.unwrap().contains("was made"));
    assert_eq!(trusted(&made.bundle), [old.clone()].into(), "stored before it is published");
    world.reconcile();
    let published = world.next();
    assert_eq!(trusted(&published.bundle).len(), 2);
    assert_eq!(text(&published.server, "tls.crt"), text(world.published.server.as_ref().unwrap(), "tls.crt"));
    world.reconcile();
    world.now += SignedDuration::from_hours(1);
    assert!(world.progress().unwrap().contains("waiting until pg-0, pg-1, pg-2 trusts it"));

    world.reload_all();
    world.reconcile();
    world.now += SignedDuration::from_hours(1);
    world.reconcile();
    assert_ne!(world.signer(), old);
    assert!(world.progress().unwrap().contains("waiting until pg-0, pg-1, pg-2 uses them"));
    world.reconcile();
    assert_eq!(trusted(&world.next().bundle).len(), 2, "the old leaves are still in use");

    world.reload_all();
    let last = world.next();
    assert!(last.rotation.completed.unwrap().contains("no longer trusted"));
    assert_eq!(trusted(&last.bundle), [world.signer()].into());
    world.reconcile();
    world.reload_all();
    assert_eq!(world.progress(), None);
    let settled = world.next();
    assert!(!settled.authority.data.unwrap().contains_key("next.key"));
    world.reconcile();
    assert_eq!(world.next().server, world.published.server.clone().unwrap(), "a request counts only once");
}

#[test]
fn k10_a_member_that_never_acknowledges_blocks_the_rotation_and_is_named() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    let silent = world.members["pg-1"].clone();
    world.request_rotation("now");
    for _ in 0..20 {
        world.reconcile();
        world.now += SignedDuration::from_hours(1);
        world.reload_all();
        world.members.insert("pg-1".into(), silent.clone());
        world.assert_mutual_trust();
    }
    assert_eq!(world.signer(), old);
    assert!(world.progress().unwrap().contains("waiting until pg-1 trusts it"));
    assert_eq!(world.server_issuer(), old);
}

#[test]
fn k10_a_rotation_skips_a_listed_silent_member_which_can_return_later() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    let away = world.members["pg-1"].clone();
    let mut annotated = cluster(MINIMAL);
    let without = (api::names::labels::ROTATE_CA_WITHOUT.to_owned(), "pg-1, pg-2".to_owned());
    annotated.metadata.annotations.get_or_insert_default().extend([without]);
    world.cluster = validated(&annotated).unwrap();
    world.request_rotation("now");
    let mut completed = BTreeSet::new();
    for _ in 0..12 {
        completed.extend(world.next().rotation.completed);
        world.reconcile();
        world.now += SignedDuration::from_hours(1);
        // pg-1 is absent, so hide it from `reload_all`. pg-2 is present, so it takes part in the rotation
        // although the annotation lists it.
        world.members.remove("pg-1");
        world.reload_all();
        world.members.insert("pg-1".into(), away.clone());
    }
    assert_ne!(world.signer(), old);
    assert_eq!((trusted(&world.next().bundle), world.progress()), ([world.signer()].into(), None));
    assert!(completed.iter().any(|done| done.contains("every member but pg-1 trusts")), "{completed:?}");
    // The absent member returns and reads its Secrets.
    world.reload_all();
}

#[test]
fn k10_clients_have_time_to_read_the_new_authority() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    world.request_rotation("now");
    world.reconcile();
    world.reconcile();
    // Clients get two minutes to read the new authority. The two minutes begin when every member trusts the
    // authority, not when the authority is created.
    world.now += SignedDuration::from_hours(1);
    world.reload_all();
    assert_eq!(world.published_at(), None);
    world.reconcile();
    let from = world.published_at();
    assert_eq!(from.as_deref(), Some("2026-01-01T01:00:00Z"));
    world.now += SignedDuration::from_secs(119);
    assert!(world.progress().unwrap().contains("from the Secret pg-app"));
    world.reconcile();
    assert_eq!((world.signer(), world.published_at()), (old.clone(), from));
    world.now += SignedDuration::from_secs(1);
    world.reconcile();
    assert_ne!(world.signer(), old);
    world.reload_all();
    world.reconcile();
    assert_eq!(world.published_at(), None, "the next rotation counts anew");
}

#[test]
fn k10_clients_have_time_to_read_the_authority_that_replaces_a_lost_one() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    world.published.authority = None;
    world.reconcile();
    world.reload_all();
    world.reconcile();
    let from = world.published_at().unwrap();
    world.reload_all();
    world.now += SignedDuration::from_secs(119);
    assert!(world.progress().unwrap().contains("from the Secret pg-app"));
    world.reconcile();

    assert_eq!((world.server_issuer(), world.published_at()), (old.clone(), Some(from)));
    assert_eq!(trusted(&world.next().bundle).len(), 2);
    world.now += SignedDuration::from_secs(1);
    world.reconcile();
    assert_ne!(world.server_issuer(), old);
    world.reload_all();
    world.reconcile();
    world.reload_all();
    world.reconcile();
    assert_eq!((world.progress(), world.published_at()), (None, None));
}

#[test]
fn k10_a_clock_that_was_ahead_does_not_stop_a_rotation() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    world.request_rotation("now");
    world.reconcile();
    world.reconcile();
    world.reload_all();
    world.now += SignedDuration::from_hours(24);
    world.reconcile();
    world.now -= SignedDuration::from_hours(23);
    world.reconcile();
    world.now += SignedDuration::from_secs(120);
    world.reconcile();
    assert_ne!(world.signer(), old);
}

#[test]
fn k10_a_successor_that_is_the_current_one_counts_as_none() {
    let mut world = RotationSimulation::new();
    let old = world.signer();
    let data = world.published.authority.as_mut().unwrap().data.as_mut().unwrap();
    for (of, to) in [("ca.crt", "next.crt"), ("ca.key", "next.key")] {
        let same = data[of].clone();
        data.insert(to.to_owned(), same);
    }
    assert_eq!(world.progress(), None);
    world.reconcile();
    assert!(!world.published.authority.as_ref().unwrap().data.as_ref().unwrap().contains_key("next.key"));
    assert_eq!(world.signer(), old);
}

#[test]
fn k10_a_rotation_begins_at_two_thirds_of_the_authoritys_lifetime() {
    let mut world = RotationSimulation::new();
    world.now += SignedDuration::from_hours(24 * 365 * 7);
    assert!(world.next().rotation.completed.unwrap().contains("was made"));
}

#[test]
fn k10_members_trust_each_other_under_any_order_of_crashes_and_reloads() {
    for seed in 0..10_u64 {
        let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let mut roll = |sides: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            usize::try_from(state % sides).unwrap()
        };
        let mut world = RotationSimulation::new();
        let old = world.signer();
        world.request_rotation("now");
        if roll(4) == 0 {
            world.published.authority = None;
        }
        for _ in 0..60 {
            world.now += SignedDuration::from_secs(30);
            if roll(2) == 0 {
                world.reconcile_until_crash(roll(5));
            } else {
                let name = format!("pg-{}", roll(3));
                let published = world.published.clone();
                world.members.get_mut(&name).unwrap().load(&published, roll(3));
            }
            world.assert_mutual_trust();
        }
        for _ in 0..14 {
            world.now += SignedDuration::from_secs(60);
            world.reconcile();
            world.reload_all();
        }
        assert_eq!(world.progress(), None, "seed {seed}");
        assert_ne!(world.signer(), old);
        assert_eq!(trusted(&world.next().bundle), [world.signer()].into(), "seed {seed}");
    }
}

#[test]
fn k10_proxies_have_time_to_read_a_new_authority_and_then_their_new_certificates() {
    let mut world = RotationSimulation::new();
    world.cluster = accepted("  proxy: {}");
    world.reconcile();
    let old = world.signer();
    let of_proxy =
        |world: &RotationSimulation, key| text(world.published.proxy.client.as_ref().unwrap(), key).unwrap();
    world.now += SignedDuration::from_hours(1);
    world.request_rotation("now");
    for _ in 0..4 {
        world.reconcile_until_crash(4);
        world.reload_all();
        world.now += SignedDuration::from_hours(1);
    }
    assert_eq!(world.signer(), old, "the proxies' Secret lacks the new authority");
    assert_eq!(world.published_at(), None, "waiting for it writes nothing");
    world.reconcile();
    world.reconcile();
    assert_eq!(trusted(&of_proxy(&world, "postgres-ca.crt")).len(), 2);
    world.now += SignedDuration::from_secs(120);
    world.reconcile();
    assert_ne!(world.signer(), old);
    assert_eq!(issuer(&of_proxy(&world, "tls.crt")), world.signer());

    world.reload_all();
    world.now += SignedDuration::from_secs(119);
    assert!(world.progress().unwrap().contains("proxies have until"));
    assert!(trusted(&world.next().bundle).contains(&old), "a proxy may still show its old certificate");
    world.now += SignedDuration::from_secs(1);
    world.reconcile();
    assert_eq!(trusted(&of_proxy(&world, "ca.crt")), [world.signer()].into());
}

#[test]
fn an_earlier_request_that_is_put_back_begins_no_rotation() {
    let mut world = RotationSimulation::new();
    for (request, rotates) in [("in git", true), ("by hand", true), ("in git", false), ("new", true)] {
        let before = world.signer();
        world.request_rotation(request);
        for _ in 0..8 {
            world.reconcile();
            world.now += SignedDuration::from_hours(1);
            world.reload_all();
        }
        assert_eq!(world.signer() != before, rotates, "{request}");
    }
}
