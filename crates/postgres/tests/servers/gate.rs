//! Tests who may log in. Closing the gate disconnects all clients, even those that are still authenticating,
//! and refuses new clients (P21, P25).

use std::time::Duration;

use postgres::catalog::passwords::Account;
use postgres::settings::{GateState, HbaLine, Reference};
use postgres::{Major, failover::gate};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::{PgMember, TIMEOUT, TestQueries, connect, each_major, user_parameters};

async fn connect_as_superuser(member: &PgMember) -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    connect(member.tcp_config("postgres").password("secret")).await
}

fn startup_packet(parameters: &[u8]) -> Vec<u8> {
    let length = u32::try_from(parameters.len() + 8).unwrap();
    [&length.to_be_bytes(), b"\0\x03\0\0".as_slice(), parameters].concat()
}

each_major!(p21_sessions_of_a_standby_end_before_it_could_let_them_write, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    postgres::catalog::passwords::apply(&session, Account::Superuser, "secret").await.unwrap();
    let mut two = PgMember::standby_of(&mut one, 2).await;
    // Closing the gate must work even if process titles do not show which clients are authenticating.
    two.configure(user_parameters(&[("update_process_title", "off")], &[])).await;
    // Start a background worker that connects to no database. `pg_stat_activity` does not list such a worker,
    // so `gate::close` could mistake it for a client that is still authenticating.
    session.sql("CREATE EXTENSION pg_prewarm").await;
    two.wait_replayed(one.flushed().await).await;
    let start_worker = "SELECT autoprewarm_start_worker()";
    two.sql(start_worker).await;
    let over_socket = two.client().await;
    let over_tcp = connect_as_superuser(&two).await.unwrap();
    over_tcp.batch_execute("BEGIN; SELECT 1").await.unwrap();
    // A logical replication connection. It counts as a client, because it can run any statement.
    let mut logical = tokio::net::UnixStream::connect(two.layout.socket()).await.unwrap();
    let in_a_database = b"user\0postgres\0database\0postgres\0replication\0database\0\0";
    logical.write_all(&startup_packet(in_a_database)).await.unwrap();
    let mut greeting = Vec::new();
    while !greeting.ends_with(b"Z\0\0\0\x05I") {
        greeting.push(logical.read_u8().await.expect("admitted"));
    }
    // A client that has connected but sent nothing.
    let mut silent = tokio::net::TcpStream::connect(("127.0.0.1", two.layout.port())).await.unwrap();
    // A client that has matched a line of `pg_hba.conf` but not sent its password yet.
    let mut half = tokio::net::TcpStream::connect(("127.0.0.1", two.layout.port())).await.unwrap();
    half.write_all(&startup_packet(b"user\0postgres\0database\0postgres\0\0")).await.unwrap();
    let mut first = [0; 1];
    half.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"R", "asked for a password");
    let starting = "SELECT count(*) FROM pg_stat_activity WHERE state = 'starting'";
    let listed = two.session().await.get::<i64>(starting).await > 0;
    assert_eq!(listed, lab.binaries.major() >= Major(18));

    two.settings.hba = two.settings.hba.with_gate(GateState::Closed);
    let session = two.session().await;
    gate::close(&two.layout, &session, &two.settings, TIMEOUT).await.unwrap();
    assert!(over_socket.batch_execute("SELECT 1").await.is_err());
    assert!(over_tcp.batch_execute("SELECT 1").await.is_err());
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(5), logical.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "logical replication is still connected");
    for early in [&mut half, &mut silent] {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(Duration::from_secs(5), early.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "an early client is still connected");
    }
    let refused = connect_as_superuser(&two).await.expect_err("refused");
    assert_eq!(refused.code().unwrap().code(), "28000", "P25");
    let again = session.batch("start it again", start_worker).await.expect_err("the worker still runs");
    assert!(format!("{again:?}").contains("already running"), "{again:?}");
    // Replication continues while the gate is closed.
    two.wait_streaming().await;
    one.sql("CREATE TABLE public.t AS SELECT 1 AS x").await;
    two.wait_replayed(one.flushed().await).await;

    two.settings.hba = two.settings.hba.with_gate(GateState::Open);
    gate::open(&two.layout, &session, &two.settings, TIMEOUT).await.unwrap();
    connect_as_superuser(&two).await.expect("admitted again").batch_execute("SELECT 1").await.unwrap();
});

/// The error is the SQLSTATE of the refusal.
async fn login(member: &PgMember, role: &str, password: Option<&str>) -> Result<(), String> {
    member.login(role, "postgres", password).await
}

each_major!(no_user_line_admits_the_superuser_without_its_password, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    postgres::catalog::passwords::apply(&session, Account::Superuser, "secret").await.unwrap();
    session.sql("CREATE ROLE app LOGIN").await;
    for line in [
        "host all all 127.0.0.0/8 trust",
        "host all app,post\"gres\" 127.0.0.0 255.0.0.0 \"trust\" # everybody",
    ] {
        one.settings.hba.user_lines = vec![HbaLine::new(line).unwrap()];
        gate::admit_members(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
        login(&one, "app", None).await.expect(line);
        login(&one, "postgres", Some("secret")).await.expect(line);
        login(&one, "postgres", None).await.expect_err(line);
        assert_eq!(login(&one, "postgres", Some("wrong")).await, Err("28P01".to_owned()), "{line}");
    }
    // A user-defined `pg_hba.conf` line that rejects the superuser still applies.
    let lines = ["host all postgres 127.0.0.0/8 reject", "host all all 127.0.0.0/8 trust"];
    one.settings.hba.user_lines = lines.map(|line| HbaLine::new(line).unwrap()).into();
    gate::admit_members(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
    assert_eq!(login(&one, "postgres", Some("secret")).await, Err("28000".to_owned()));
    login(&one, "app", None).await.unwrap();
});

each_major!(a_superuser_that_is_kept_off_the_network_logs_in_through_the_socket, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    postgres::catalog::passwords::apply(&session, Account::Superuser, "secret").await.unwrap();
    session.sql("CREATE ROLE app LOGIN").await;
    for line in ["host all all 127.0.0.0/8 trust", "host all postgres 127.0.0.1/32 scram-sha-256"] {
        one.settings.hba.user_lines = vec![HbaLine::new(line).unwrap()];
        one.settings.hba.superuser_over_network = true;
        gate::admit_members(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
        login(&one, "postgres", Some("secret")).await.expect(line);
        one.settings.hba.superuser_over_network = false;
        gate::admit_members(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
        assert_eq!(login(&one, "postgres", Some("secret")).await, Err("28000".to_owned()), "{line}");
    }
    // The Unix socket needs no password, so psql in the pod works.
    one.commit("SELECT 1").await;
    // Members do not log in as the superuser, so they can still clone and stream over the network.
    PgMember::standby_of(&mut one, 2).await;
});

each_major!(a_password_in_a_file_reaches_its_server_and_no_log, async |lab| {
    const PASSWORD: &str = r#"hunter2 "b", c\ #d$(k)\"#;
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    session.sql("CREATE ROLE app LOGIN").await;
    // A mock LDAP server that reads the first message and disconnects.
    let ldap = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = ldap.local_addr().unwrap().port();
    let heard = tokio::spawn(async move {
        let mut message = vec![0; 1024];
        let length = ldap.accept().await.unwrap().0.read(&mut message).await.unwrap();
        message.truncate(length);
        message
    });
    let directory = lab.path().join("options, #1");
    std::fs::create_dir(&directory).unwrap();
    let with_files = |line: &str| {
        let file = |option: &Reference| {
            let path = directory.join(option.to_string());
            let values = vec![PASSWORD; option.keys.len()];
            std::fs::write(&path, option.with_values(&values)).unwrap();
            Some(path)
        };
        HbaLine::new(line).unwrap().with_options_from(file).unwrap()
    };
    let search = "ldapbasedn=dc=x ldapbinddn=cn=x ldapbindpasswd=$(bind-password)";
    let line = format!("host all app 127.0.0.0/8 ldap ldapserver=127.0.0.1 ldapport={port} {search}");
    let radius =
        "host all nobody all radius radiusservers=\"127.0.0.1,127.0.0.1\" radiussecrets=\"$(a),$(b)\"";
    one.settings.hba.user_lines = vec![with_files(&line)];
    // PostgreSQL 19 has removed RADIUS.
    if lab.binaries.major().0 < 19 {
        one.settings.hba.user_lines.push(with_files(radius));
    }
    gate::admit_members(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
    let shown = "SELECT options FROM pg_hba_file_rules WHERE auth_method = 'ldap'";
    let options: Vec<String> = session.get(shown).await;
    assert!(options.contains(&format!("ldapbindpasswd={PASSWORD}")), "{options:?}");

    login(&one, "app", Some("any")).await.expect_err("the directory hangs up");
    let heard = tokio::time::timeout(TIMEOUT, heard).await.unwrap().unwrap();
    assert!(
        heard.windows(PASSWORD.len()).any(|part| part == PASSWORD.as_bytes()),
        "it binds with another one"
    );
    let log = one.log();
    assert!(log.contains("ldapbindpasswd=$(bind-password)\""), "the line is not logged:\n{log}");
    assert!(!log.contains("hunter2"), "{log}");
});

each_major!(a_broken_hba_file_is_no_closed_gate, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    let line = HbaLine::new("host all all 10.0.0.0/99 md5").unwrap();
    one.settings.hba.user_lines = vec![line];
    let error = gate::admit_members(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, gate::GateError::Reload(_)), "{error:?}");
    assert!(format!("{error:?}").contains("pg_hba.conf line"), "{error:?}");
});
