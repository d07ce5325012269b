//! Tests that the agent can start without the API server, using files that released versions left behind.

use std::net::Ipv4Addr;

use pki::{Authority, Leaf};

use super::certificates::{TlsIdentity, parse_identity};
use super::credentials::parse_credentials;
use super::*;
use crate::configuration::parameters::Parameters;
use crate::peers::ChannelOptions;
use crate::samples::{assert_kept, read, samples, text};

fn channel() -> Channel {
    let options = ChannelOptions {
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        member: ha::MemberName("orders-0".to_owned()),
        boot: ha::Boot(1),
        cluster: "orders".to_owned(),
        namespace: "shop".to_owned(),
        port: 0,
        live_port: None,
    };
    Channel::bind(options).unwrap()
}

/// Finds the `kept` directory (an agent's saved settings) on the sample volume of each released version.
fn kept_directories() -> Vec<PathBuf> {
    let volumes = samples("volumes").into_iter().map(|volume| volume.join("matriarch/kept"));
    let found: Vec<_> = volumes.filter(|kept| kept.is_dir()).collect();
    assert!(!found.is_empty());
    found
}

async fn load_copies(places: &ConfigPaths) -> ClusterConfig {
    let watcher = ClusterConfigWatch {
        known: watch::Sender::default(),
        places: places.clone(),
        pool: None,
        pod: "pg-0".to_owned(),
    };
    watcher.load_copies(&channel()).await;
    watcher.get()
}

#[tokio::test]
async fn kept_settings_and_certificates_are_used() {
    let now = jiff::Timestamp::now();
    let authority = Authority::create("orders", now).unwrap();
    let issued = authority.issue(&Leaf::client("any"), now).unwrap();
    for released in kept_directories() {
        let directory = tempfile::tempdir().unwrap();
        let places =
            ConfigPaths { memory: directory.path().join("tls"), kept: directory.path().join("kept") };
        for path in [&places.kept, &places.memory.join("server"), &places.memory.join("client")] {
            std::fs::create_dir_all(path).unwrap();
        }
        std::fs::copy(released.join("settings.json"), places.kept_path("settings.json")).unwrap();
        // Later versions keep no certificates on the volume.
        if !released.join("peer.json").exists() {
            let known = load_copies(&places).await;
            assert!(known.settings.is_some() && known.settings_refused.is_none());
            continue;
        }
        for kind in CertificateKind::ALL {
            let name = format!("{}.json", kind.name());
            let sample = released.join(&name);
            let mut identity: TlsIdentity = assert_kept(&sample, &text(&sample));
            // The samples hold no private keys, so use a newly issued certificate and key.
            identity.certificate = issued.certificate_pem().to_owned();
            identity.key = issued.key_pem().to_owned();
            identity.authority = authority.certificate_pem().to_owned();
            std::fs::write(places.kept_path(&name), serde_json::to_vec(&identity).unwrap()).unwrap();
        }
        // The first start moves the certificates to the in-memory volume. The second start finds them there.
        for _ in 0..2 {
            let known = load_copies(&places).await;
            assert!(known.settings.is_some() && known.settings_refused.is_none());
            assert!(known.server_ready && known.client_ready && known.acknowledgement.is_some());
            let left: Vec<_> =
                std::fs::read_dir(&places.kept).unwrap().map(|it| it.unwrap().file_name()).collect();
            assert_eq!(left, ["settings.json"], "no key stays on the data volume");
        }
    }
}

#[tokio::test]
async fn a_key_that_could_not_be_copied_stays_where_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let places = ConfigPaths { memory: directory.path().join("missing"), kept: directory.path().to_owned() };
    std::fs::write(places.kept_path("peer.json"), "half").unwrap();
    load_copies(&places).await;
    assert!(places.kept_path("peer.json").exists());
}

#[test]
fn kept_parameters_are_used() {
    for released in kept_directories() {
        let state = Parameters::load(released.join("parameters.json")).get();
        for (name, value) in [("parameters.json", &state.accepted), ("parameters.proved.json", &state.proved)]
        {
            let sample = released.join(name);
            assert_eq!(*value, Some(assert_kept(&sample, &text(&sample))), "{}", sample.display());
        }
    }
}

#[test]
fn secrets_of_a_released_operator_are_read() {
    for cluster in samples("clusters") {
        let secret = |name: &str| read::<Secret>(&cluster.join(format!("secret-{name}.json")));
        for kind in CertificateKind::ALL {
            assert!(parse_identity(&secret(&format!("{}-tls", kind.name()))).is_some());
        }
        let (app, superuser) =
            (parse_credentials(&secret("app")).unwrap(), parse_credentials(&secret("superuser")).unwrap());
        assert!(app.database.is_some() && superuser.user == "postgres" && app.password == superuser.password);
    }
}
