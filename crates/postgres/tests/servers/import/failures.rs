//! Tests that a failure ends the import, says what to do, and leaves nothing on the source.

use import::{ForeignServer, ImportStep, SslMode};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixStream};

use super::fixture::{ImportLab, PASSWORD, message_of};
use crate::common::{TIMEOUT, TestQueries, each_major, send_signal, wait_for_child, wait_gone};

each_major!(long_a_lost_program_or_lock_fails_the_import, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    // The rows do not fit into the pipe, so both of its programs stay.
    let create = "CREATE TABLE t AS SELECT repeat('x', 100000) FROM generate_series(1, 30)";
    lab.application().await.sql(create).await;
    let program = async |name| wait_for_child(std::process::id(), name).await;

    for (killed, other) in [("pg_dump", "pg_restore"), ("pg_restore", "pg_dump")] {
        let (import, _obstacle) = lab.stuck_in_rows().await;
        let other = program(other).await;
        send_signal(program(killed).await, Signal::KILL);
        let error = import.finish().await.unwrap_err();
        assert!(error.is_in_copy() && message_of(&error).contains(&format!("{killed} failed")));
        assert!(!error.would_recur());
        wait_gone(other, TIMEOUT).await;
        lab.wait_until_source_is_left().await;
        lab.renew_target().await;
    }

    // Without its lock, the table is dumped empty and no program complains.
    let mut import = lab.begin();
    import.run_past("export a snapshot").await;
    import.run_past("look for provided functions").await;
    let rewrite = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE relation = 't'::regclass;
                   ALTER TABLE t ADD id float DEFAULT random()";
    lab.application().await.sql(rewrite).await;
    let error = import.finish().await.unwrap_err();
    assert!(error.is_in_copy() && message_of(&error).contains("terminating connection"));
    assert_eq!(lab.target.session_in("shop").await.get::<i64>("SELECT count(*) FROM public.t").await, 0);

    lab.renew_target().await;
    let (import, _obstacle) = lab.stuck_in_rows().await;
    let restore = program("pg_restore").await;
    drop(import);
    wait_gone(restore, TIMEOUT).await;
    lab.wait_until_source_is_left().await;
});

each_major!(long_the_check_gives_remedies_and_shows_no_password, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let right = lab.plan.source.clone();
    for (source, remedy) in [
        (ForeignServer { user: "shpo".into(), ..right.clone() }, "passwordSecret"),
        (ForeignServer { password_file: None, ..right.clone() }, "passwordSecret"),
        (ForeignServer { ssl_mode: SslMode::VerifyFull, ..right.clone() }, "sslMode: verify-ca"),
        (ForeignServer { ssl_mode: SslMode::VerifyFull, authority: None, ..right.clone() }, "tlsSecret"),
        (ForeignServer { port: loopback::port().unwrap(), ..right.clone() }, "Check host and port"),
    ] {
        lab.plan.source = source;
        let error = lab.import().await.unwrap_err();
        let message = message_of(&error);
        assert!(!error.is_in_copy() && message.contains(remedy) && !message.contains(PASSWORD));
    }

    lab.plan.source = right;
    let unqualified = "CREATE TABLE t (); CREATE FUNCTION total() RETURNS bigint LANGUAGE sql
        SET search_path = public AS 'SELECT count(*) FROM t';
        CREATE MATERIALIZED VIEW totals AS SELECT total(); ALTER FUNCTION total RESET ALL";
    lab.application().await.sql(unqualified).await;
    let error = lab.import().await.unwrap_err();
    assert!(!error.is_in_copy() && message_of(&error).contains("view public.totals cannot be filled"));
    assert!(message_of(&error).contains("destroys its rows"), "the advice must name its harm");

    lab.renew_target().await;
    let outdated_mapping = "CREATE EXTENSION postgres_fdw SCHEMA public;
        CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw; GRANT USAGE ON FOREIGN SERVER other TO shop;
        CREATE USER MAPPING FOR shop SERVER other;
        UPDATE pg_user_mapping SET umoptions = '{password=hush,removed=1}'";
    lab.source.session_in("shop").await.sql(outdated_mapping).await;
    lab.target.override_setting("log_statement = 'all'").await;
    let error = lab.import().await.unwrap_err();
    let message = message_of(&error);
    assert_eq!(error.step, ImportStep::Check);
    assert!(message.contains("USER MAPPING shop SERVER other") && message.contains("\"removed\""));
    assert!(!message.contains("hush") && !lab.target.log().contains("hush"));
    assert!(!lab.target.layout.import_work().exists());
});

each_major!(long_a_failed_index_names_its_cause_and_no_value, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.plan.trust_roles = vec!["shop".into()];
    let function = "CREATE OR REPLACE FUNCTION key(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS";
    let table = "CREATE TABLE t AS SELECT unnest('{hush,HUSH}'::text[]) AS name; CREATE UNIQUE INDEX ON t (key(name))";
    lab.application().await.sql(&format!("{function} 'BEGIN RETURN $1; END'; {table}")).await;
    for (call, named, advice, wrong) in [
        ("lower", "(public.key(name)) is duplicated", "duplicates", "search_path"),
        ("key", "function public.key(text)", "search_path", "duplicates"),
    ] {
        lab.application().await.sql(&format!("{function} 'BEGIN RETURN {call}($1); END'")).await;
        let error = lab.import().await.unwrap_err();
        let message = message_of(&error);
        assert!(error.would_recur() && message.contains(named) && message.contains(advice));
        assert!(!message.contains(wrong) && !message.contains("hush"));
        lab.renew_target().await;
    }
});

each_major!(long_a_pooler_that_ignores_options_is_refused, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let pooler = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = lab.source.layout.socket_directory().join(format!(".s.PGSQL.{}", lab.source.layout.port()));
    let port = pooler.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = pooler.accept().await {
            let length = client.read_u32().await.unwrap();
            let mut startup = vec![0; usize::try_from(length).unwrap() - 4];
            client.read_exact(&mut startup).await.unwrap();
            let at = startup.windows(7).position(|name| name == b"options").unwrap();
            startup[at..at + 7].copy_from_slice(b"ig.nore");
            let mut server = UnixStream::connect(&socket).await.unwrap();
            server.write_all(&[&length.to_be_bytes()[..], &startup].concat()).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    lab.plan.source = ForeignServer {
        port,
        user: "postgres".into(),
        ssl_mode: SslMode::Disable,
        ..lab.plan.source.clone()
    };
    lab.source.override_setting("log_statement = 'all'").await;
    assert!(message_of(&lab.import().await.unwrap_err()).contains("pooler"));
    assert!(!["SET ", "set_config", "DEALLOCATE"].iter().any(|change| lab.source.log().contains(change)));
});

each_major!(long_a_function_that_refuses_a_row_does_not_show_it, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.plan.trust_roles = vec!["shop".into()];
    let function = "CREATE OR REPLACE FUNCTION valid(text) RETURNS bool LANGUAGE plpgsql AS";
    let table = "CREATE TABLE t (name text CHECK (valid(name))); INSERT INTO t VALUES ('hush')";
    lab.application().await.sql(&format!("{function} 'BEGIN RETURN true; END'; {table}")).await;
    for refusal in ["RAISE 'bad %', $1 USING DETAIL = $1, HINT = $1", "RETURN $1::bool"] {
        lab.application().await.sql(&format!("{function} $$BEGIN {refusal}; END$$")).await;
        let message = message_of(&lab.import().await.unwrap_err());
        assert!(message.contains("valid(text)") && !message.contains("hush"), "{message}");
        lab.renew_target().await;
    }
});
