//! Tests orphaned backends, `standby.signal`, reloads, and user IDs without a passwd entry (P7, P24–P26).

use std::process::Command;
use std::time::Duration;

use ha::{Names, Timeline};
use postgres::catalog::passwords::Account;
use postgres::server::Observation;
use postgres::wal::timeline_history::{History, file_name};
use postgres::{failover::standby_mode, settings::parameters, settings::reload};
use rustix::process::Signal;

use crate::common::{PgMember, TIMEOUT, each_major, is_alive, send_signal};

each_major!(p07_a_backend_outlives_its_killed_postmaster_and_acknowledges, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.set_names(Names::Alone).await;
    one.make_table().await;
    let client = one.client().await;
    let backend: i32 = client.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    // Keep the backend busy, so that it does not notice the postmaster's death.
    let busy = "DO $$ DECLARE until timestamptz := clock_timestamp() + interval '1500 ms'; BEGIN
        WHILE clock_timestamp() < until LOOP NULL; END LOOP; INSERT INTO public.t VALUES (1); END $$";
    let work = tokio::spawn(async move { client.batch_execute(busy).await });
    let running = "SELECT count(*) FROM pg_stat_activity WHERE pid = $1 AND state = 'active'";
    let session = one.session().await;
    while session.value::<i64>("look", running, &[&backend]).await.unwrap() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let postmaster = postgres::server::postmaster_pid(&one.layout).unwrap();
    send_signal(postmaster, Signal::KILL);
    assert!(one.ends_within(TIMEOUT).await);
    assert!(!is_alive(postmaster) && is_alive(backend), "the backend died with its postmaster");
    assert!(matches!(one.observe().await, Observation::NotListening));
    let answer = tokio::time::timeout(TIMEOUT, work).await.expect("an answer").unwrap();
    assert!(answer.is_ok(), "acknowledged without a postmaster: {answer:?}");
    while is_alive(backend) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    one.start_primary().await;
    assert_eq!(one.count("t").await, 1);
});

each_major!(p24_without_its_signal_file_a_half_promoted_standby_writes_on_the_old_timeline, async |lab| {
    let (_one, mut two) = PgMember::pair(&lab).await;
    let end = two.seal().await;
    two.kill().await;
    // Simulate a crash during promotion: `standby.signal` is gone, but the new timeline has no WAL yet.
    let history = History::first().child(Timeline(2), end.lsn);
    let file = two.layout.wal().join(file_name(Timeline(2)));
    std::fs::write(&file, history.render()).unwrap();
    std::fs::remove_file(two.layout.standby_signal()).unwrap();
    two.start_primary().await;
    let Observation::Primary(seen) = two.observe().await else { panic!("no primary") };
    assert_eq!(seen.timeline, Timeline(1), "it writes on the old leader's timeline");
    two.kill().await;
    // To prevent this, the agent creates `standby.signal` before every start, unless the member may lead.
    std::fs::remove_file(&file).unwrap();
    standby_mode::prepare_standby_start(&two.layout).await.unwrap();
    two.start_standby(None).await;
    assert!(matches!(two.observe().await, Observation::Standby(_)));
});

each_major!(p25_addresses_wait_for_a_restart_and_access_for_a_reload_only, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    postgres::catalog::passwords::apply(&session, Account::Superuser, "secret").await.unwrap();
    let login = async || one.login("postgres", "postgres", Some("secret")).await;
    login().await.unwrap();
    let mut changed = one.settings.clone();
    "127.0.0.2".clone_into(&mut changed.protocol.listen_addresses);
    changed.hba = changed.hba.with_gate(postgres::settings::GateState::Closed);
    changed.write(&one.layout).await.unwrap();
    reload::reload(&one.layout, &session, TIMEOUT).await.unwrap();
    let pending = parameters::pending_restart(&one.session().await).await.unwrap();
    assert!(pending.contains("listen_addresses"), "{pending:?}");
    // The server still listens on the old address, but already applies the new `pg_hba.conf`.
    assert_eq!(login().await, Err("28000".to_owned()));
    one.settings = changed;
    one.kill().await;
    one.start_primary().await;
    let refused = tokio::net::TcpStream::connect(("127.0.0.1", one.layout.port())).await;
    assert!(refused.is_err(), "it still listens there");
    tokio::net::TcpStream::connect(("127.0.0.2", one.layout.port())).await.unwrap();
});

each_major!(p26_initdb_and_libpq_fail_for_a_uid_without_a_passwd_entry, async |lab| {
    let directory = lab.path().join("nobody");
    let as_unknown_user = |program: &str, arguments: &[&str]| {
        // A user namespace gives the program a uid that is not in /etc/passwd.
        let output = Command::new("unshare")
            .args(["--user", "--map-user=4242", "--map-group=4242", "--"])
            .arg(lab.binaries.program(program))
            .args(arguments)
            .env_clear()
            .env("LC_ALL", "C")
            .env("PATH", "/usr/bin:/bin")
            .output()
            .unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let data = directory.to_string_lossy().into_owned();
    let stderr = as_unknown_user("initdb", &["-D", &data]);
    assert!(stderr.contains("could not look up effective user ID 4242"), "{stderr}");
    assert!(!directory.exists());
    let clone = |info: &str| as_unknown_user("pg_basebackup", &["--pgdata", &data, "--dbname", info]);
    let stderr = clone("host=/nowhere");
    assert!(stderr.contains("local user with ID 4242 does not exist"), "{stderr}");
    // The agent's connection strings always name the user, so they need no passwd entry.
    let stderr = clone("host=/nowhere user=x");
    assert!(stderr.contains("/nowhere") && !stderr.contains("4242"), "{stderr}");
});
