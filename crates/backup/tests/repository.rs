//! Archives, backs up and restores a real PostgreSQL, with a real S3 server over TLS on loopback.
//!
//! `cargo xtask test postgres` provides PostgreSQL, pgBackRest and the S3 server.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers may panic, too")]

#[path = "repository/hierarchy.rs"]
mod hierarchy;

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use backup::{
    BackupKind, Error, Installation, PgBackRest, RepositoryConfig, S3, S3Login, Secret, Server, Store,
};
use rustix::process::{Pid, Signal, kill_process};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The S3 secret key and the encryption passphrase. pgBackRest must never show them to other processes.
const SECRETS: [&str; 2] = ["geheimer-schluessel", "geheime-losung"];

struct BackupFixture {
    directory: tempfile::TempDir,
    programs: PathBuf,
    pgbackrest: Installation,
    store: Child,
    endpoint: String,
    authority: String,
}

impl Drop for BackupFixture {
    fn drop(&mut self) {
        let _ = self.store.kill();
        let _ = self.store.wait();
    }
}

impl BackupFixture {
    fn start() -> Self {
        let [programs, pgbackrest, store] =
            ["MATRIARCH_POSTGRES", "MATRIARCH_PGBACKREST", "MATRIARCH_S3_SERVER"].map(|name| {
                PathBuf::from(std::env::var_os(name).expect("run by `cargo xtask test postgres`"))
            });
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let authority = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap().pem();
        std::fs::write(path("s3.crt"), &authority).unwrap();
        std::fs::write(path("s3.key"), key.serialize_pem()).unwrap();
        // The S3 server treats each directory in `s3` as a bucket, so this creates the bucket `backups`.
        std::fs::create_dir_all(path("s3/backups")).unwrap();
        let port = loopback::port().unwrap();
        let store = Command::new(store)
            .args(["--quiet", "--port", &format!("127.0.0.1:{port}"), "--cert"])
            .arg(path("s3.crt"))
            .arg("--key")
            .arg(path("s3.key"))
            .arg("posix")
            .arg(path("s3"))
            .env_clear()
            .envs([("ROOT_ACCESS_KEY", "key"), ("ROOT_SECRET_KEY", SECRETS[0])])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let fixture = Self {
            programs,
            pgbackrest: Installation::at(&pgbackrest).expect("pgBackRest is there"),
            store,
            endpoint: format!("localhost:{port}"),
            authority,
            directory,
        };
        let begun = Instant::now();
        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(begun.elapsed() < TIMEOUT, "the S3 server does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn repository(&self, secret: &str) -> RepositoryConfig {
        let store = Store::S3(S3 {
            bucket: "backups".to_owned(),
            endpoint: self.endpoint.clone(),
            region: "us-east-1".to_owned(),
            path_style: true,
            login: S3Login::Keys { key: Secret::new("key"), key_secret: Secret::new(secret) },
        });
        RepositoryConfig {
            store,
            path: "/here/uid".to_owned(),
            passphrase: Secret::new(SECRETS[1]),
            authority: Some(self.authority.clone()),
            plain_http: false,
        }
    }

    fn configure(&self, database: &str, repository: &RepositoryConfig) -> PgBackRest {
        let server = Server {
            standby: None,
            data: self.path(database),
            socket: self.directory.path().to_owned(),
            port: 5432,
            processes: 2,
        };
        let directory = self.path(&format!("{database}.pgbackrest"));
        let version = std::fs::read_to_string(self.path("one/PG_VERSION")).unwrap();
        let since_17 = if version.trim() >= "17" { "-c transaction_timeout=0" } else { "" };
        let options = format!("-c statement_timeout=0 -c idle_session_timeout=0 {since_17}");
        let pgbackrest = self.pgbackrest.with_session_options(options);
        PgBackRest::configure(&pgbackrest, &directory, repository, &server).unwrap()
    }

    fn command(&self, database: &str, command: &str) -> String {
        let program = std::env::var("MATRIARCH_PGBACKREST").unwrap();
        let configuration = self.path(&format!("{database}.pgbackrest/pgbackrest.conf"));
        format!("{program}/pgbackrest --config={} --stanza=postgres {command}", configuration.display())
    }

    fn serve_archiving(&self, database: &str) -> PostgresServer {
        let push = self.command(database, "archive-push %p");
        self.serve(database, &[("archive_mode", "always"), ("archive_command", &push)])
    }

    fn initdb(&self, database: &str) {
        let mut initdb = Command::new(self.programs.join("initdb"));
        initdb.arg("-D").arg(self.path(database)).args(["-U", "postgres", "--wal-segsize=4", "--no-sync"]);
        let output = initdb.output().unwrap();
        assert!(output.status.success(), "initdb: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn serve(&self, database: &str, parameters: &[(&str, &str)]) -> PostgresServer {
        let mut server = Command::new(self.programs.join("postgres"));
        server.arg("-D").arg(self.path(database)).args(["-c", "listen_addresses="]);
        server.arg("-c").arg(format!("unix_socket_directories={}", self.directory.path().display()));
        for (name, value) in parameters {
            server.arg("-c").arg(format!("{name}={value}"));
        }
        PostgresServer(server.spawn().unwrap())
    }

    fn query(&self, sql: &str) -> String {
        let begun = Instant::now();
        loop {
            let output = Command::new(self.programs.join("psql"))
                .args(["-XAtq", "-U", "postgres", "-c", sql, "-h"])
                .arg(self.directory.path())
                .output()
                .unwrap();
            if output.status.success() {
                return String::from_utf8_lossy(&output.stdout).trim().to_owned();
            }
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(begun.elapsed() < TIMEOUT, "{sql}: {stderr}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

struct PostgresServer(Child);

impl PostgresServer {
    fn stop(mut self) {
        // Send the signal directly, because some images lack the `kill` program.
        kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        self.0.wait().unwrap();
    }
}

/// Searches all command lines and pgBackRest's environment for `SECRETS`, repeatedly until `end` is set.
fn watch_processes(end: &AtomicBool) -> Vec<String> {
    let mut found = Vec::new();
    while !end.load(Ordering::Relaxed) {
        for process in std::fs::read_dir("/proc").unwrap().flatten() {
            let line = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            let environment = std::fs::read(process.path().join("environ")).unwrap_or_default();
            let environment = String::from_utf8_lossy(&environment).into_owned();
            // Search only pgBackRest's environment, because the S3 server gets the key in its environment.
            let shown = if line.contains("pgbackrest") { line.clone() + &environment } else { line };
            if SECRETS.iter().any(|secret| shown.contains(secret)) {
                found.push(shown);
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn what_was_archived_and_backed_up_is_restored() {
    let fixture = BackupFixture::start();
    fixture.initdb("one");
    let repository = fixture.configure("one", &fixture.repository(SECRETS[0]));
    let file = fixture.path("one.pgbackrest/pgbackrest.conf");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(repository.info().await.unwrap(), backup::Info::default());
    repository.create_stanza().await.unwrap();
    repository.create_stanza().await.unwrap();

    let running = fixture.serve_archiving("one");
    fixture.query("CREATE TABLE t AS SELECT 1 AS a");
    let end = Arc::new(AtomicBool::new(false));
    let watching = std::thread::spawn({
        let end = Arc::clone(&end);
        move || watch_processes(&end)
    });
    repository.back_up(BackupKind::Full, &[]).await.unwrap();
    fixture.query("INSERT INTO t VALUES (2)");
    repository.back_up(BackupKind::Incremental, &[]).await.unwrap();
    end.store(true, Ordering::Relaxed);
    assert_eq!(watching.join().unwrap(), Vec::<String>::new(), "secrets are shown");
    let info = repository.info().await.unwrap();
    assert_eq!(kinds(&info), [BackupKind::Full, BackupKind::Incremental]);
    assert_eq!(info.newest_timeline(), Some(1));

    fixture.query("INSERT INTO t VALUES (3)");
    let last = fixture.query("SELECT pg_walfile_name(pg_switch_wal())");
    let begun = Instant::now();
    while repository.info().await.unwrap().last_segment() != Some(last.as_str()) {
        assert!(begun.elapsed() < TIMEOUT, "{last} is not archived");
    }
    check_duplicate_pushes(&fixture, &repository, &last).await;
    running.stop();

    let target = fixture.path("two");
    std::fs::create_dir(&target).unwrap();
    std::fs::set_permissions(&target, PermissionsExt::from_mode(0o700)).unwrap();
    let copy = fixture.configure("two", &fixture.repository(SECRETS[0]));
    let spooled = fixture.path("two.pgbackrest/spool/archive/postgres");
    std::fs::create_dir_all(&spooled).unwrap();
    copy.restore(&info.last_backup().unwrap().label, 1, &target, 2).await.unwrap();
    assert!(!spooled.exists(), "the restore has emptied another spool directory, which may not be writable");
    assert!(copy.info().await.unwrap().major_version().is_some_and(|major| major >= 15));
    assert!(!copy.fetch("00000009.history", &target).await.unwrap(), "it was never archived");
    let refused = fixture.configure("two", &fixture.repository("another key"));
    assert!(refused.fetch("00000009.history", &target).await.is_err(), "unknown is not missing");
    // A second call completes a copy that was interrupted.
    let copy = fixture.configure("two", &fixture.repository(SECRETS[0]));
    std::fs::remove_file(target.join("global/pg_control")).unwrap();
    copy.restore(&info.last_backup().unwrap().label, 1, &target, 2).await.unwrap();
    let restore = fixture.command("two", "archive-get %f %p");
    let running = fixture.serve("two", &[("restore_command", &restore), ("recovery_target_timeline", "1")]);
    let begun = Instant::now();
    while fixture.query("SELECT pg_is_in_recovery()") == "t" {
        assert!(begun.elapsed() < TIMEOUT, "the archive is not replayed");
    }
    assert_eq!(fixture.query("SELECT string_agg(a::text, ',' ORDER BY a) FROM t"), "1,2,3");
    running.stop();
    assert_eq!(repository.list().await.unwrap(), ["archive", "backup"]);
    check_damage_is_noticed(&fixture, &info.backup[0].label).await;
}

async fn check_damage_is_noticed(fixture: &BackupFixture, full: &str) {
    let bundle = fixture.path("s3/backups/here/uid/backup/postgres").join(full).join("bundle/1");
    let mut bytes = std::fs::read(&bundle).unwrap();
    // A bundle begins with the blocks of its largest file. Damage further on may hit a map of blocks, which
    // decrypts to random numbers and then fails in a different way each time.
    bytes[1024..2048].fill(0xff);
    std::fs::write(bundle, bytes).unwrap();
    let (target, repository) =
        (fixture.path("three"), fixture.configure("three", &fixture.repository(SECRETS[0])));
    std::fs::create_dir(&target).unwrap();
    let message = repository.restore(full, 1, &target, 2).await.unwrap_err().to_string();
    assert!(message.contains("is damaged"), "{message}");
}

fn kinds(info: &backup::Info) -> Vec<BackupKind> {
    info.backup.iter().map(|backup| backup.kind).collect()
}

/// The WAL of an expired backup must be removed, too, or the archive would grow forever.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn expiring_a_backup_removes_its_dependents_and_its_wal() {
    let fixture = BackupFixture::start();
    fixture.initdb("one");
    let repository = fixture.configure("one", &fixture.repository(SECRETS[0]));
    repository.create_stanza().await.unwrap();
    let running = fixture.serve_archiving("one");
    // The user's timeouts must not end pgBackRest's session. They take effect for new sessions in `postgres`.
    fixture.query(
        "DO $$ DECLARE it text; BEGIN FOR it IN SELECT name FROM pg_settings
            WHERE name IN ('statement_timeout', 'transaction_timeout', 'idle_session_timeout')
         LOOP EXECUTE format('ALTER DATABASE postgres SET %I = 1', it); END LOOP; END $$",
    );
    let mut names = Vec::new();
    for kind in [
        BackupKind::Full,
        BackupKind::Differential,
        BackupKind::Incremental,
        BackupKind::Full,
        BackupKind::Incremental,
    ] {
        repository.back_up(kind, &[("request", "some uid")]).await.unwrap();
        let last = repository.info().await.unwrap().backup.pop().unwrap();
        assert_eq!(last.kind, kind);
        assert_eq!(last.annotation.unwrap()["request"], "some uid");
        names.push(last.label);
    }
    assert_eq!(repository.progress().await.unwrap(), None);
    let mut info = repository.info().await.unwrap();
    assert_eq!(info.backups_after_last_gap().len(), 5);
    repository.note_gap_before(&mut info.backup[2], "000000010000000000000002").await.unwrap();
    assert_eq!(repository.info().await.unwrap(), info, "the gap is stored beside the other annotation");
    assert_eq!(info.backups_after_last_gap(), &info.backup[2..]);
    let now = info.backup.last().unwrap().timestamp.stop;
    let retention = backup::RetentionPolicy { full: 1, days: 0 };
    assert_eq!(retention.expired(&info, now, |_| false), [&names[0]]);
    let history = fixture.directory.path().join("s3/backups/here/uid/backup/postgres/backup.history");
    let old_manifest = history.join("2020/20200101-000000F.manifest.gz");
    std::fs::create_dir(history.join("2020")).unwrap();
    std::fs::write(&old_manifest, "old").unwrap();
    repository.expire(&names[0], 1).await.unwrap();
    assert!(!old_manifest.exists(), "the manifests of expired backups pile up");
    let info = repository.info().await.unwrap();
    assert_eq!(kinds(&info), [BackupKind::Full, BackupKind::Incremental]);
    assert_eq!(info.archive[0].min, info.backup[0].archive.start, "older segments are removed");
    assert_eq!(retention.expired(&info, now, |_| false), [""; 0]);
    let refused = repository.expire(&names[3], 1).await.unwrap_err().to_string();
    assert!(refused.contains("cannot be expired until another full backup"), "{refused}");
    assert_eq!(repository.info().await.unwrap(), info, "the last full backup stays");
    running.stop();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn an_interrupted_stanza_create_is_repeated() {
    let fixture = BackupFixture::start();
    fixture.initdb("one");
    let repository = fixture.configure("one", &fixture.repository(SECRETS[0]));
    repository.create_stanza().await.unwrap();
    // pgBackRest writes these files in the reverse order, so each removal is an earlier interruption.
    let files = [
        "backup/postgres/backup.info.copy",
        "backup/postgres/backup.info",
        "archive/postgres/archive.info.copy",
    ];
    let files = files.map(|file| fixture.path("s3/backups/here/uid").join(file));
    for unwritten in 1..=files.len() {
        files[..unwritten].iter().try_for_each(std::fs::remove_file).unwrap();
        repository.create_stanza().await.unwrap();
        assert!(files.iter().all(|file| file.exists()));
    }
}

/// Archiving the same file again succeeds. A different file of the same name gives a distinct error.
async fn check_duplicate_pushes(fixture: &BackupFixture, repository: &PgBackRest, name: &str) {
    let file = fixture.path("one/pg_wal").join(name);
    repository.push(&file).await.unwrap();
    let other = fixture.path(name);
    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&other, bytes).unwrap();
    let refused = repository.push(&other).await.unwrap_err();
    assert!(matches!(&refused, Error::Differs { file } if file == name), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn each_mistake_names_the_field_to_correct() {
    let fixture = BackupFixture::start();
    fixture.initdb("one");
    let right = fixture.repository(SECRETS[0]);
    fixture.configure("one", &right).create_stanza().await.unwrap();
    let Store::S3(s3) = &right.store else { panic!("the tests use S3") };
    let with = |s3| RepositoryConfig { store: Store::S3(s3), ..right.clone() };
    for (wrong, advice) in [
        (fixture.repository("wrong"), "credentialsSecret"),
        (with(S3 { bucket: "typo".to_owned(), ..s3.clone() }), "create the bucket"),
        (with(S3 { region: "eu-west-1".to_owned(), ..s3.clone() }), "set region"),
        (RepositoryConfig { passphrase: Secret::new("other"), ..right.clone() }, "encryptionSecret"),
    ] {
        let repository = fixture.configure("one", &wrong);
        // Both commands must give the advice: a leader runs `stanza-create` first, and a restore runs `info`.
        for error in [repository.create_stanza().await.unwrap_err(), repository.info().await.unwrap_err()] {
            let message = error.to_string();
            assert!(message.contains(advice) && !message.contains("Headers"), "{advice}: {message}");
        }
    }
    let segment =
        std::fs::read_dir(fixture.path("one/pg_wal")).unwrap().flatten().find(|it| it.path().is_file());
    let revoked = fixture.configure("one", &fixture.repository("wrong")).push(&segment.unwrap().path()).await;
    let message = revoked.unwrap_err().to_string();
    assert!(message.contains("credentialsSecret"), "{message}");
    fixture.initdb("two");
    let message = fixture.configure("two", &right).create_stanza().await.unwrap_err().to_string();
    assert!(message.contains("another database"), "{message}");
}

/// The bucket and the endpoint are chosen so that the host name made of them needs no name server.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn a_wrong_style_or_protocol_names_the_field_to_correct() {
    let fixture = BackupFixture::start();
    fixture.initdb("one");
    let right = fixture.repository(SECRETS[0]);
    let Store::S3(s3) = &right.store else { panic!("the tests use S3") };
    let port = fixture.endpoint.rsplit(':').next().unwrap();
    let in_host = |bucket: &str, host: &str| {
        let s3 = S3 {
            bucket: bucket.to_owned(),
            endpoint: format!("{host}:{port}"),
            path_style: false,
            ..s3.clone()
        };
        RepositoryConfig { store: Store::S3(s3), ..right.clone() }
    };
    for (wrong, advice) in [
        // A label of 64 characters is too long for DNS, so the host is unknown.
        (in_host(&"b".repeat(64), "localhost"), "add pathStyle: true"),
        // The host reaches the store, but is not in its certificate.
        (in_host("127", "1"), "add pathStyle: true"),
        // The host is in the certificate, but the store expects the bucket in the path.
        (in_host("127", "0.0.1"), "add pathStyle: true"),
        (RepositoryConfig { plain_http: true, ..right.clone() }, "remove plainHttp"),
    ] {
        let repository = fixture.configure("one", &wrong);
        // pgBackRest retries until this timeout.
        let file = fixture.path("one.pgbackrest/pgbackrest.conf");
        let text = std::fs::read_to_string(&file).unwrap().replace("io-timeout=20", "io-timeout=2");
        std::fs::write(file, text).unwrap();
        let (created, info) = tokio::join!(repository.create_stanza(), repository.info());
        for error in [created.unwrap_err(), info.unwrap_err()] {
            assert!(error.to_string().contains(advice), "{advice}: {error}");
        }
    }
}

#[test]
fn another_passphrase_does_not_overwrite_the_copy_of_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    std::fs::write(home.join("pgbackrest"), "").unwrap();
    let server = Server { data: home.into(), socket: home.into(), port: 5432, processes: 1, standby: None };
    for passphrase in ["first", "first", "mistake", "first"] {
        let store = Store::S3(S3 {
            bucket: "backups".to_owned(),
            endpoint: "localhost".to_owned(),
            region: "eu".to_owned(),
            path_style: true,
            login: S3Login::Keys { key: Secret::new("key"), key_secret: Secret::new("secret") },
        });
        let passphrase = Secret::new(passphrase);
        let config = RepositoryConfig {
            store,
            path: "/pg".to_owned(),
            passphrase,
            authority: None,
            plain_http: false,
        };
        PgBackRest::configure(&Installation::at(home).unwrap(), home, &config, &server).unwrap();
    }
    let copies = home.join("passphrases");
    assert_eq!(std::fs::read_to_string(&copies).unwrap(), "first\nmistake\n");
    assert_eq!(std::fs::metadata(&copies).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn the_files_of_released_sites_are_found_and_their_signatures_hold() {
    let fixture = BackupFixture::start();
    let sample = PathBuf::from(std::env::var_os("MATRIARCH_RELEASED").unwrap()).join("v5/sites");
    assert!(
        Command::new("cp").arg("-r").arg(sample).arg(fixture.path("s3/backups")).status().unwrap().success()
    );
    let repository = RepositoryConfig {
        path: "/sites".to_owned(),
        passphrase: Secret::new("key-only-for-trials"),
        ..fixture.repository(SECRETS[0])
    };
    fixture.initdb("one");
    let root = fixture.configure("one", &repository);
    assert_eq!(root.list_groups().await.unwrap(), ["shop"]);
    let mut names = Vec::new();
    for folder in root.list_site_folders("shop").await.unwrap() {
        for file in root.list_site_files("shop", &folder).await.unwrap() {
            let content = root.read_site_file("shop", &file).await.unwrap();
            assert!(matches!(content, backup::SiteFileContent::Genuine(_)), "{file:?}");
            let found = root.find_site_file("shop", &folder, &file.name).await.unwrap();
            assert_eq!(found.as_ref(), Some(&file));
            names.push(file.name);
        }
        assert_eq!(root.find_site_file("shop", &folder, "missing").await.unwrap(), None);
    }
    assert_eq!(names, ["00001-begun", "00001-ended", "status", "00002-begun", "status"]);
}
