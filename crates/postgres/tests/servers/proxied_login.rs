//! Compares the agent's judgement of a login through the session proxy with a direct login from the same address.

use std::net::Ipv4Addr;

use postgres::Session;
use postgres::catalog::roles::proxied_login::{Attempt, LoginError, Logins, Refusal};
use postgres::command::controldata::read_mock_nonce;
use postgres::settings::HbaLine;
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_postgres::NoTls;

use crate::common::{PgMember, TIMEOUT, TestQueries, each_major};

const PASSWORD: &str = "secret";
const ADMITTED: &str = "00000";

/// All roles share one verifier with a single iteration, because a debug build computes each one slowly.
const ROLES: &str = r#"
    CREATE ROLE staff; CREATE ROLE team IN ROLE staff NOINHERIT;
    CREATE ROLE ann LOGIN IN ROLE team NOINHERIT; CREATE ROLE bob LOGIN; CREATE ROLE root LOGIN SUPERUSER;
    CREATE ROLE "all" LOGIN; CREATE ROLE "+staff" LOGIN; CREATE ROLE "zoë x" LOGIN;
    CREATE ROLE expired LOGIN VALID UNTIL '2001-01-01'; CREATE ROLE lasting LOGIN VALID UNTIL 'infinity';
    CREATE ROLE barred NOLOGIN; CREATE ROLE passwordless LOGIN;
    CREATE ROLE hashed LOGIN PASSWORD 'md500000000000000000000000000000000'"#;
const WITH_PASSWORD: [&str; 9] =
    ["ann", "bob", "root", "all", "+staff", "zoë x", "expired", "lasting", "barred"];

#[derive(Debug, Clone, Copy)]
struct Client {
    /// The last byte of its loopback address.
    host: u8,
    user: &'static str,
    database: &'static str,
    password: &'static str,
}

fn client(host: u8, user: &'static str, database: &'static str) -> Client {
    Client { host, user, database, password: PASSWORD }
}

struct Comparison {
    member: PgMember,
    session: Session,
    logins: Logins,
}

impl Comparison {
    async fn new(member: PgMember) -> Self {
        let session = member.session().await;
        session.sql(ROLES).await;
        let verifier = verifier_with_one_iteration();
        for role in WITH_PASSWORD {
            session.sql(&format!("ALTER ROLE \"{role}\" PASSWORD '{verifier}'")).await;
        }
        for sql in
            ["CREATE DATABASE staff", "CREATE DATABASE bob", "REVOKE CONNECT ON DATABASE bob FROM PUBLIC"]
        {
            session.sql(sql).await;
        }
        session.sql("GRANT CONNECT ON DATABASE bob TO bob, staff").await;
        let nonce = read_mock_nonce(&member.lab.binaries, &member.layout.data(), TIMEOUT).await.unwrap();
        Self { member, session, logins: Logins::new(nonce) }
    }

    async fn set_lines(&mut self, lines: &[&str]) {
        self.member.settings.hba.user_lines = lines.iter().map(|line| HbaLine::new(line).unwrap()).collect();
        postgres::failover::gate::open(&self.member.layout, &self.session, &self.member.settings, TIMEOUT)
            .await
            .unwrap();
    }

    /// Returns the challenge too, if the login gets that far.
    async fn proxied(
        &mut self,
        client: Client,
        tls: bool,
    ) -> Result<(String, Result<(), Refusal>), LoginError> {
        let mut scram = ScramSha256::new(client.password.as_bytes(), ChannelBinding::unsupported());
        let first = String::from_utf8(scram.message().to_vec()).unwrap();
        let attempt = Attempt {
            user: client.user,
            database: client.database,
            address: Ipv4Addr::new(127, 0, 0, client.host).into(),
            tls,
            client_first_bare: first.strip_prefix("n,,").unwrap(),
            client_nonce: first.split_once("r=").unwrap().1,
        };
        let login = match self.logins.begin(&self.session, attempt).await {
            Err(LoginError::Refused(refusal)) => return Ok((String::new(), Err(refusal))),
            login => login?,
        };
        let challenge = login.server_first().to_owned();
        scram.update(challenge.as_bytes()).unwrap();
        let last = String::from_utf8(scram.message().to_vec()).unwrap();
        let (without_proof, proof) = last.split_once(",p=").unwrap();
        let admitted = login.finish(without_proof, without_proof.split_once("r=").unwrap().1, proof);
        Ok((challenge, admitted.map(|admission| scram.finish(admission.server_final.as_bytes()).unwrap())))
    }

    async fn connect(&self, client: Client) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::new(127, 0, 0, client.host), 0).into()).unwrap();
        socket.connect((Ipv4Addr::LOCALHOST, self.member.layout.port()).into()).await.unwrap()
    }

    /// Asserts that both logins end with the same SQLSTATE and message, and returns the SQLSTATE.
    async fn compare(&mut self, client: Client) -> String {
        let mut config = tokio_postgres::Config::new();
        config.user(client.user).dbname(client.database).password(client.password);
        let direct = config.connect_raw(self.connect(client).await, NoTls).await.err();
        let direct = direct.as_ref().map(|error| error.as_db_error().unwrap());
        let proxied = self.proxied(client, false).await.unwrap().1.err();
        assert_eq!(
            proxied.as_ref().map(|refusal| (refusal.sqlstate, refusal.message.as_str())),
            direct.map(|error| (error.code().code(), error.message())),
            "{client:?} with {:?}",
            self.member.settings.hba.user_lines
        );
        proxied.map_or(ADMITTED, |refusal| refusal.sqlstate).to_owned()
    }

    async fn direct_challenge(&self, client: Client) -> String {
        let (mut stream, mut out) = (self.connect(client).await, bytes::BytesMut::new());
        frontend::startup_message([("user", client.user), ("database", client.database)], &mut out).unwrap();
        frontend::sasl_initial_response("SCRAM-SHA-256", b"n,,n=,r=abc", &mut out).unwrap();
        stream.write_all(&out).await.unwrap();
        let mut body = Vec::new();
        for _ in ["the mechanisms", "the challenge"] {
            assert_eq!(stream.read_u8().await.unwrap(), b'R');
            body.resize(stream.read_u32().await.unwrap() as usize - 4, 0);
            stream.read_exact(&mut body).await.unwrap();
        }
        String::from_utf8(body.split_off(4)).unwrap()
    }
}

fn verifier_with_one_iteration() -> String {
    use base64::Engine as _;
    use ring::{digest, hmac};
    let sign = |key: &[u8], text: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
    let salted = sign(PASSWORD.as_bytes(), b"salt\0\0\0\x01");
    let stored = digest::digest(&digest::SHA256, sign(salted.as_ref(), b"Client Key").as_ref());
    let [salt, stored, server] = [b"salt", stored.as_ref(), sign(salted.as_ref(), b"Server Key").as_ref()]
        .map(|part| base64::engine::general_purpose::STANDARD.encode(part));
    format!("SCRAM-SHA-256$1:{salt}${stored}:{server}")
}

each_major!(a_line_of_pg_hba_admits_the_same_clients_through_the_proxy_as_directly, async |lab| {
    let mut both = Comparison::new(PgMember::primary(&lab, 1).await).await;
    let mut clients = ["ann", "root", "all", "+staff", "zoë x"].map(|user| client(2, user, "staff")).to_vec();
    clients.extend([client(2, "bob", "bob"), client(3, "bob", "postgres"), client(4, "ann", "postgres")]);
    for (selectors, matching) in [
        ("host all all 127.0.0.2/31", 7),
        ("hostnossl all all 127.0.0.4 255.255.255.4", 1),
        ("hostssl all all all", 0),
        ("hostnogssenc all +staff 0.0.0.0/0", 2),
        ("host all all ::/0", 0),
        ("host all \"all\",\"+staff\" all", 2),
        ("host \"all\",replication all all", 0),
        ("host sameuser all all", 1),
        ("host samerole all all", 2),
        ("host postgres,staff \"zoë x\", bob all", 2),
    ] {
        for (method, rest) in [("md5", "reject"), ("reject", "scram-sha-256")] {
            both.set_lines(&[&format!("{selectors} {method}"), &format!("host all all all {rest}")]).await;
            let mut matched = 0;
            for client in &clients {
                matched += usize::from((both.compare(*client).await == ADMITTED) == (method == "md5"));
            }
            assert_eq!(matched, matching, "{selectors} {method}");
        }
    }
    both.set_lines(&["hostnossl all ann all md5", "hostssl all bob all reject"]).await;
    assert_eq!(both.compare(client(2, "root", "staff")).await, "28000");
    for (user, is_admitted) in [("root", true), ("bob", false)] {
        assert_eq!(both.proxied(client(2, user, "staff"), true).await.unwrap().1.is_ok(), is_admitted);
    }

    // PostgreSQL may admit these clients, but the agent cannot tell.
    for line in ["all password", "all md5 clientcert=verify-ca", "samenet md5", "localhost md5"] {
        both.set_lines(&[&format!("hostssl all ann {line}")]).await;
        let refusal = both.proxied(client(1, "ann", "staff"), true).await.unwrap().1.unwrap_err();
        assert!(refusal.needs_direct_connection && refusal.sqlstate == "28000", "{line}: {refusal:?}");
    }

    // The server keeps its former rules if the file has an error, so the file must admit nobody.
    both.member.settings.hba.user_lines =
        ["host all all all md5", "host all bob all nonsense"].map(|line| HbaLine::new(line).unwrap()).into();
    both.member.settings.write_hba(&both.member.layout).await.unwrap();
    assert!(matches!(both.proxied(client(1, "ann", "staff"), false).await, Err(LoginError::RulesNotInForce)));
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(
        both.proxied(client(1, "ann", "staff"), false).await.unwrap().1.unwrap_err().sqlstate,
        "57P03"
    );
});

each_major!(a_role_gets_the_same_challenge_and_answer_through_the_proxy_as_directly, async |lab| {
    let mut both = Comparison::new(PgMember::primary(&lab, 1).await).await;
    both.member.settings.hba.superuser_over_network = false;
    both.set_lines(&["host all all all scram-sha-256"]).await;
    for (user, database, expected) in [
        ("bob", "bob", ADMITTED),
        ("lasting", "staff", ADMITTED),
        ("root", "bob", ADMITTED),
        ("ann", "bob", "42501"),
        ("barred", "missing", "28000"),
        ("bob", "missing", "3D000"),
        ("root", "template0", "55000"),
        ("expired", "staff", "28P01"),
        ("passwordless", "staff", "28P01"),
        ("hashed", "staff", "28P01"),
        ("nobody", "staff", "28P01"),
    ] {
        let client = client(2, user, database);
        assert_eq!(both.compare(client).await, expected, "{client:?}");
        assert_eq!(both.compare(Client { password: "wrong", ..client }).await, "28P01", "{client:?}");
        let (proxied, direct) =
            (both.proxied(client, false).await.unwrap().0, both.direct_challenge(client).await);
        let salt_and_iterations = |challenge: &str| challenge.split_once(",s=").unwrap().1.to_owned();
        assert_eq!(salt_and_iterations(&proxied), salt_and_iterations(&direct), "{client:?}");
    }
    assert_eq!(both.compare(client(2, "postgres", "postgres")).await, "28000");
});
