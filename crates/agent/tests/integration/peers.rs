//! Tests the channel over which members announce their state to each other. Each member has its own loopback
//! address (127.0.0.x), and all use the same port. The connections use real TLS certificates.

#![expect(clippy::unwrap_used, reason = "test helpers may panic, too")]

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::peers::{ArchiveOffer, Channel, ChannelOptions, MemberNotes};
use ha::{
    Announcement, Boot, Condition, Epoch, HistoryEntry, Incarnation, Kept, Lsn, MemberId, MemberName,
    Timeline,
};
use pki::{Authority, IssuedCertificate, Leaf};
use postgres::upgrade::ArchiveDigest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use wire::{AskError, MemberClient, Question, RecordReply};

struct PeerCluster {
    authority: Authority,
    port: u16,
}

fn name(ordinal: u8) -> MemberName {
    MemberName(format!("pg-{ordinal}"))
}

fn address(ordinal: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 10 + ordinal))
}

fn announcement(ordinal: u8, boot: u64) -> Announcement {
    Announcement {
        member: MemberId { name: name(ordinal), incarnation: Incarnation(u64::from(ordinal)) },
        pod_uid: format!("uid-{ordinal}"),
        boot: Boot(boot),
        address: address(ordinal).to_string(),
        sent_at: ha::Instant(0),
        record_epoch: Epoch(1),
        record_generation: 0,
        condition: Condition::Standby,
        leads: None,
        promotion_moved_at: None,
        backlog: false,
        sealing: false,
        timeline: None,
        sealed_below: Epoch(0),
        report: None,
        suspects: None,
        released: false,
        terminating: false,
        terminates_soon: false,
        streams_from: None,
        flushed: None,
        rewind_source: false,
        wal_begins: None,
        echoes: BTreeMap::new(),
        pending_restart: None,
        observed_generation: None,
        parameters_refused: None,
        version: None,
        certificates: None,
        node: None,
        zone: None,
        older_life: false,
        volume: ha::VolumeNews::default(),
        passive: false,
        ready_slots: [].into(),
        wants_clone_since: None,
        allowed_clones: None,
        system_identifier: None,
        upgrade: ha::UpgradeNews::default(),
        site: ha::site::SiteNews::default(),
    }
}

fn authority() -> Authority {
    Authority::create("pg", jiff::Timestamp::now()).unwrap()
}

impl PeerCluster {
    fn new() -> Self {
        let port = loopback::port().unwrap();
        Self { authority: authority(), port }
    }

    fn leaf(&self) -> IssuedCertificate {
        peer_leaf(&self.authority)
    }

    fn bundle(&self) -> pki::Bundle {
        pki::Bundle::from_pem(self.authority.certificate_pem()).unwrap()
    }

    fn pair(&self) -> (Channel, Channel) {
        (self.member(0, 1, &[0, 1]), self.member(1, 2, &[0, 1]))
    }

    /// A member that listens, but has no certificates, announcement or peers yet.
    fn unconfigured_member(&self, ordinal: u8, boot: u64) -> Channel {
        let options = ChannelOptions {
            listen: SocketAddr::new(address(ordinal), self.port),
            member: name(ordinal),
            boot: Boot(boot),
            cluster: "pg".into(),
            namespace: "shop".into(),
            port: self.port,
            live_port: None,
        };
        Channel::bind(options).unwrap()
    }

    fn member(&self, ordinal: u8, boot: u64, peers: &[u8]) -> Channel {
        let channel = self.unconfigured_member(ordinal, boot);
        let leaf = self.leaf();
        channel.set_tls(self.authority.certificate_pem(), leaf.certificate_pem(), leaf.key_pem()).unwrap();
        channel.announce(announcement(ordinal, boot));
        channel.set_peers(peers.iter().map(|peer| (name(*peer), address(*peer))).collect());
        channel
    }
}

fn peer_leaf(authority: &Authority) -> IssuedCertificate {
    let names = pki::names::peer_names("pg", "shop");
    authority.issue(&Leaf::peer("peer:shop/pg", names), jiff::Timestamp::now()).unwrap()
}

async fn connect_as_peer(cluster: &PeerCluster, to: u8) -> TlsStream<TcpStream> {
    let leaf = cluster.leaf();
    let client = pki::peer_client_config(&cluster.bundle(), leaf.certificate_pem(), leaf.key_pem()).unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
    let tcp = TcpStream::connect((address(to), cluster.port)).await.unwrap();
    let host = api::names::member_host("pg", "shop", &name(to).0).try_into().unwrap();
    connector.connect(host, tcp).await.unwrap()
}

async fn eventually(what: &str, done: impl Fn() -> bool) -> Duration {
    let began = Instant::now();
    while !done() {
        assert!(began.elapsed() < Duration::from_secs(8), "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    began.elapsed()
}

fn hears(channel: &Channel, ordinal: u8, test: impl Fn(&ha::Peer) -> bool) -> bool {
    channel.heard().get(&name(ordinal)).is_some_and(test)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_hear_and_confirm_each_other() {
    let cluster = PeerCluster::new();
    let (zero, one) = cluster.pair();
    eventually("both hear", || hears(&zero, 1, |_| true) && hears(&one, 0, |_| true)).await;
    eventually("confirmed", || hears(&zero, 1, |peer| peer.confirmed_at.is_some())).await;
    let confirmed = |channel: &Channel, of| channel.heard()[&name(of)].confirmed_at;
    let before = confirmed(&zero, 1);
    eventually("it goes on", || confirmed(&zero, 1) > before).await;
    let peer = &zero.heard()[&name(1)];
    assert!(peer.confirmed_at.unwrap() <= peer.heard_at);
    assert_eq!(peer.announcement.boot, Boot(2));
    assert!(!zero.heard().contains_key(&name(0)), "nobody hears itself");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notes_reach_the_peers_and_can_be_withdrawn() {
    let cluster = PeerCluster::new();
    let (zero, one) = cluster.pair();
    let kept = api::KeptWal { path: "/data/diverged/1".into(), bytes: 16_777_216 };
    one.note(MemberNotes { diverged_wal: vec![kept.clone()], ..MemberNotes::default() });
    let seen =
        |channel: &Channel| channel.notes().get(&name(1)).map_or_default(|notes| notes.diverged_wal.clone());
    eventually("the note is there", || seen(&zero) == [kept.clone()]).await;
    assert!(hears(&zero, 1, |peer| peer.announcement.boot == Boot(2)), "beside the announcement");
    one.note(MemberNotes::default());
    eventually("the note is gone", || seen(&zero).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_wake_the_driver_immediately_and_heartbeats_do_not() {
    let cluster = PeerCluster::new();
    let all = [0, 1, 2];
    let zero = cluster.member(0, 1, &all);
    let (one, two) = (cluster.member(1, 1, &all), cluster.member(2, 1, &all));
    let everybody = |channel: &Channel| channel.heard().len() == 2;
    eventually("all hear all", || everybody(&zero) && everybody(&one) && everybody(&two)).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    while tokio::time::timeout(Duration::from_millis(1), one.changed()).await.is_ok() {}
    let idle = tokio::time::timeout(Duration::from_millis(700), one.changed()).await;
    assert!(idle.is_err(), "heartbeats alone wake nobody");

    let mut total = Duration::ZERO;
    for epoch in 1..=20 {
        tokio::time::sleep(Duration::from_millis(37)).await;
        let began = Instant::now();
        zero.announce(Announcement { released: true, sealed_below: Epoch(epoch), ..announcement(0, 1) });
        tokio::time::timeout(Duration::from_secs(2), one.changed()).await.unwrap();
        total += began.elapsed();
        assert!(hears(&one, 0, |peer| peer.announcement.sealed_below == Epoch(epoch)));
    }
    assert!(total / 20 < Duration::from_millis(50), "{:?} on average", total / 20);
}

/// There are two strangers. The first acts like a member, but its certificate comes from another certificate
/// authority. The second connects without TLS (K10).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_can_neither_send_nor_receive_announcements() {
    let cluster = PeerCluster::new();
    let zero = cluster.member(0, 1, &[0, 1]);
    let theirs = authority();
    let stranger = cluster.unconfigured_member(1, 6);
    let leaf = peer_leaf(&theirs);
    // The stranger trusts both authorities, but the cluster does not trust the stranger's certificate.
    let all_authorities = cluster.authority.certificate_pem().to_owned() + theirs.certificate_pem();
    stranger.set_tls(&all_authorities, leaf.certificate_pem(), leaf.key_pem()).unwrap();
    stranger.announce(announcement(1, 6));
    stranger.set_peers([(name(0), address(0))].into());

    let mut plain = TcpStream::connect((address(0), cluster.port)).await.unwrap();
    let said = serde_json::to_vec(&announcement(2, 9)).unwrap();
    plain.write_u32(u32::try_from(said.len()).unwrap()).await.unwrap();
    let _ = plain.write_all(&said).await;
    let ended = tokio::time::timeout(Duration::from_secs(4), plain.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "the connection is closed");

    tokio::time::sleep(Duration::from_millis(1200)).await;
    assert!(zero.heard().is_empty() && stranger.heard().is_empty());
}

/// A client that asks members questions without being a member, as the operator does.
fn client(trusted: &Authority, certificate: &IssuedCertificate) -> MemberClient {
    MemberClient::new(trusted.certificate_pem(), certificate.certificate_pem(), certificate.key_pem())
        .unwrap()
}

async fn ask(cluster: &PeerCluster, client: &MemberClient, ordinal: u8) -> Result<Option<Kept>, AskError> {
    let host = api::names::member_host("pg", "shop", &name(ordinal).0);
    let at = SocketAddr::new(address(ordinal), cluster.port);
    client.ask(&host, at, Question::LostRecord).await.map(|RecordReply { kept }| kept)
}

fn kept(ordinal: u8) -> Kept {
    let mut record = ha::Record::uninitialised("cluster");
    (record.epoch, record.generation) = (Epoch(3), 9);
    // Parsing this number as an `f64` would round it.
    record.system_identifier = Some(7_710_892_149_182_922_774);
    let entry = |epoch| HistoryEntry {
        epoch: Epoch(epoch),
        timeline: Timeline(7),
        fork_lsn: Some(Lsn(u64::MAX)),
        parent: None,
    };
    record.history = (0..64).map(entry).collect();
    let member = MemberId { name: name(ordinal), incarnation: Incarnation(u64::from(ordinal)) };
    Kept {
        member,
        cluster_uid: "cluster".into(),
        record: Some(record),
        boot: ha::Boot(1),
        older_life: false,
        sealed_below: None,
    }
}

/// If the Lease has been deleted, the operator asks each member for its stored record. The member's driver
/// sets the answer in advance, and the answer expires after 2 s (§2).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authenticated_client_may_ask_about_a_lost_record() {
    let cluster = PeerCluster::new();
    let (zero, one) = cluster.pair();
    let operator = client(&cluster.authority, &cluster.leaf());
    assert_eq!(ask(&cluster, &operator, 0).await.unwrap(), None, "no answer was set yet");
    zero.set_lost_record_answer(Some(kept(0)), agent::clock::now());
    one.set_lost_record_answer(None, agent::clock::now());
    assert_eq!(ask(&cluster, &operator, 0).await.unwrap(), Some(kept(0)));
    assert_eq!(ask(&cluster, &operator, 0).await.unwrap(), Some(kept(0)), "as often as it is asked");
    assert_eq!(ask(&cluster, &operator, 1).await.unwrap(), None);
    zero.set_lost_record_answer(None, agent::clock::now());
    assert_eq!(ask(&cluster, &operator, 0).await.unwrap(), None, "the record is there again");

    zero.set_lost_record_answer(Some(kept(0)), agent::clock::now());
    tokio::time::sleep(Duration::from_millis(2100)).await;
    assert_eq!(ask(&cluster, &operator, 0).await.unwrap(), None, "the answer has expired");
    eventually("members talk as before", || hears(&zero, 1, |_| true) && hears(&one, 0, |_| true)).await;
    assert_eq!(zero.heard().len(), 1, "the operator is not listed as a peer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_tells_its_newest_record_without_calling_it_lost() {
    let cluster = PeerCluster::new();
    let zero = cluster.member(0, 1, &[]);
    let operator = client(&cluster.authority, &cluster.leaf());
    let (host, at) =
        (api::names::member_host("pg", "shop", "pg-0"), SocketAddr::new(address(0), cluster.port));
    zero.set_newest_record_answer(kept(0), agent::clock::now());
    assert_eq!(operator.ask(&host, at, Question::NewestRecord).await.unwrap().kept, Some(kept(0)));
    assert_eq!(ask(&cluster, &operator, 0).await.unwrap(), None);
}

/// A member answers only clients of its own cluster, and a client accepts answers only from members (K10).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn questions_need_peer_certificates_on_both_ends() {
    let cluster = PeerCluster::new();
    let zero = cluster.member(0, 1, &[]);
    zero.set_lost_record_answer(Some(kept(0)), agent::clock::now());
    let (stranger, ours) = (authority(), cluster.leaf());
    let refused = ask(&cluster, &client(&cluster.authority, &peer_leaf(&stranger)), 0).await;
    assert!(matches!(refused, Err(AskError::Handshake(_) | AskError::Answer(_))), "{refused:?}");
    let refused = ask(&cluster, &client(&stranger, &ours), 0).await;
    assert!(matches!(refused, Err(AskError::Handshake(_))), "{refused:?}");
    let leaf = cluster.authority.issue(&Leaf::client("replication"), jiff::Timestamp::now()).unwrap();
    let refused = ask(&cluster, &client(&cluster.authority, &leaf), 0).await;
    assert!(matches!(refused, Err(AskError::Handshake(_) | AskError::Answer(_))), "no peer: {refused:?}");
    let nobody = ask(&cluster, &client(&cluster.authority, &ours), 1).await;
    assert!(matches!(nobody, Err(AskError::Connect(_))), "{nobody:?}");
}

/// The older agent in this test expects only announcements, so it closes the connection on a question.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn asking_a_silent_or_older_agent_fails_in_time() {
    let cluster = PeerCluster::new();
    let _silent = TcpListener::bind((address(0), cluster.port)).unwrap();
    let operator = client(&cluster.authority, &cluster.leaf());
    let began = Instant::now();
    let silent = ask(&cluster, &operator, 0).await;
    assert!(matches!(silent, Err(AskError::Timeout)), "{silent:?}");
    assert!(began.elapsed() < wire::ANSWER_TIMEOUT + Duration::from_millis(500), "{:?}", began.elapsed());

    let leaf = cluster.leaf();
    let server = pki::peer_server_config(&cluster.bundle(), leaf.certificate_pem(), leaf.key_pem()).unwrap();
    let older = tokio::net::TcpListener::bind((address(1), cluster.port)).await.unwrap();
    tokio::spawn(async move {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server));
        let mut stream = acceptor.accept(older.accept().await.unwrap().0).await.unwrap();
        let mut buffer = Vec::new();
        let said = wire::frame::read(&mut stream, &mut buffer).await.unwrap();
        serde_json::from_slice::<Announcement>(said).unwrap_err();
    });
    let older = ask(&cluster, &operator, 1).await;
    assert!(matches!(older, Err(AskError::Answer(_))), "{older:?}");
}

/// The strangers here are idle TCP connections, which any pod can open without a certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_strangers_neither_end_a_members_connection_nor_keep_a_new_member_out() {
    let cluster = PeerCluster::new();
    let zero = cluster.member(0, 1, &[0, 2]);
    let mut one = connect_as_peer(&cluster, 0).await;
    let mut said = 0;
    let mut speak = async || {
        said += 1;
        let announcement = Announcement { sent_at: ha::Instant(said), ..announcement(1, 1) };
        one.write_all(&wire::frame::encode(&announcement).unwrap()).await.unwrap();
        one.flush().await.unwrap();
        eventually("it is heard", || hears(&zero, 1, |it| it.announcement.sent_at == ha::Instant(said)))
            .await;
    };
    speak().await;
    let mut strangers = Vec::new();
    for _ in 0..200 {
        strangers.push(TcpStream::connect((address(0), cluster.port)).await.unwrap());
    }
    speak().await;
    let _two = cluster.member(2, 1, &[0, 2]);
    let took = eventually("a new member is heard", || hears(&zero, 2, |_| true)).await;
    assert!(took < Duration::from_secs(1), "{took:?}");
    speak().await;
}

/// Even an authenticated member must not be able to make the agent allocate unlimited memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_message_ends_the_connection() {
    let cluster = PeerCluster::new();
    let zero = cluster.member(0, 1, &[]);
    let mut stream = connect_as_peer(&cluster, 0).await;
    stream.write_u32(1 << 30).await.unwrap();
    stream.flush().await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(2), stream.read(&mut [0; 8])).await;
    assert!(ended.is_ok(), "the connection is closed");
    assert!(zero.heard().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_a_member_that_dies_is_refused_and_heard_again_when_it_is_back() {
    let cluster = PeerCluster::new();
    let zero = cluster.member(0, 1, &[0, 1]);
    // The member gets its own runtime, so that all its tasks can end at once, as when a process dies.
    let start_member = |boot: u64| {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let channel = runtime.block_on(async { cluster.member(1, boot, &[0, 1]) });
        (runtime, channel)
    };
    let (runtime, channel) = tokio::task::block_in_place(|| start_member(5));
    eventually("heard", || hears(&zero, 1, |peer| peer.confirmed_at.is_some() && !peer.refused)).await;
    drop(channel);
    runtime.shutdown_background();
    let took = eventually("refused", || hears(&zero, 1, |peer| peer.refused)).await;
    assert!(took < Duration::from_secs(1), "{took:?}");

    let (runtime, channel) = tokio::task::block_in_place(|| start_member(6));
    let back =
        |peer: &ha::Peer| peer.announcement.boot == Boot(6) && !peer.refused && peer.confirmed_at.is_some();
    let took = eventually("heard again", || hears(&zero, 1, back)).await;
    assert!(took < Duration::from_millis(2500), "{took:?}");
    eventually("and hears", || hears(&channel, 0, |_| true)).await;
    drop(channel);
    runtime.shutdown_background();
}

/// With its back-off alone, the member would dial about once a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_dials_again_whenever_a_peer_connects() {
    let cluster = PeerCluster::new();
    let listener = tokio::net::TcpListener::bind((address(1), cluster.port)).await.unwrap();
    let _zero = cluster.member(0, 1, &[0, 1]);
    let mut dials = 0;
    for _ in 0..100 {
        let mut stream = connect_as_peer(&cluster, 0).await;
        stream.write_all(&wire::frame::encode(&announcement(1, 1)).unwrap()).await.unwrap();
        stream.flush().await.unwrap();
        // The accepted connection is closed, so each attempt of the member fails.
        dials += u32::from(tokio::time::timeout(Duration::from_millis(50), listener.accept()).await.is_ok());
        if dials == 20 {
            return;
        }
    }
    panic!("only {dials} dials");
}

/// Members first trust both authorities, then get new certificates, then trust only the new authority.
/// Announcements must arrive after every step (K10).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_announcements_continue_during_a_certificate_rotation() {
    let cluster = PeerCluster::new();
    let (zero, one) = cluster.pair();
    let next = authority();
    let both = cluster.authority.certificate_pem().to_owned() + next.certificate_pem();
    let (old, new) = (cluster.leaf(), peer_leaf(&next));
    let steps: [(&str, &IssuedCertificate); 3] =
        [(&both, &old), (&both, &new), (next.certificate_pem(), &new)];
    for (bundle, leaf) in steps {
        for channel in [&zero, &one] {
            channel.set_tls(bundle, leaf.certificate_pem(), leaf.key_pem()).unwrap();
        }
        let (before, began) = (agent::clock::now(), Instant::now());
        let fresh = |peer: &ha::Peer| peer.confirmed_at > Some(before);
        eventually("confirmed anew", || hears(&zero, 1, fresh) && hears(&one, 0, fresh)).await;
        assert!(began.elapsed() < Duration::from_secs(2));
    }
    assert!(zero.set_tls("rubbish", new.certificate_pem(), new.key_pem()).is_err());
    assert!(zero.set_tls(&both, new.certificate_pem(), old.key_pem()).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_gets_the_whole_catalog_archive_of_the_system_that_it_asks_for() {
    let (leader, standby) = PeerCluster::new().pair();
    let directory = tempfile::tempdir().unwrap();
    let (from, copy) = (name(0), directory.path().join("copy"));
    let offer = |system_identifier: u64, content: &str, bytes| {
        let path = directory.path().join(system_identifier.to_string());
        std::fs::write(&path, content).unwrap();
        let digest = ArchiveDigest { bytes, sha256: format!("of {system_identifier}") };
        leader.offer_archive(Some(ArchiveOffer { system_identifier, path, digest }));
    };
    let content = "catalog".repeat(100_000);

    offer(1, "earlier", 7);
    let (digest, ()) = tokio::join!(standby.fetch_archive(&from, 2, &copy), async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        offer(2, &content, 700_000);
    });
    assert_eq!(digest.unwrap().sha256, "of 2");
    assert_eq!(std::fs::read_to_string(&copy).unwrap(), content);

    offer(3, "cut short", 700_000);
    assert!(standby.fetch_archive(&from, 3, &copy).await.is_err());
}
