//! Tests the trial and the conversion. An image has one version, which `pg_upgrade` accepts on both sides;
//! `tests/agent` upgrades between versions.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::{fs, io};

use ha::{Lsn, Position, Timeline};
use postgres::command::container::ContainerLimits;
use postgres::settings::HbaLine;
use postgres::upgrade::{self, CodeTrust, Converter, DataObstacle, Invocation, NewPrograms, UpgradeError};
use postgres::verification::amcheck::check_database;
use postgres::{Major, server::quoting::quote_identifier, settings::WalLevel};

use crate::common::{PgLab, PgMember, ShutdownMode, TestQueries, each_major, wait_until};

impl NewPrograms for PgLab {
    fn major(&self) -> Major {
        self.binaries.major()
    }

    fn limits(&self) -> ContainerLimits {
        ContainerLimits { processors: 2, memory: None }
    }

    fn forwarders(&self) -> PathBuf {
        self.binaries.directory().to_owned()
    }

    async fn run(&self, invocation: Invocation) -> io::Result<bool> {
        // The check reads a working server, so only the conversion may use several jobs.
        let has_jobs = invocation.args.windows(2).any(|pair| pair == ["--jobs", "2"]);
        assert_eq!(has_jobs, invocation.may_start_old_server, "{invocation:?}");
        let mut command = tokio::process::Command::from(invocation.command(&self.binaries)?);
        Ok(command.kill_on_drop(true).status().await?.success())
    }

    fn end_all(&self) -> impl Future<Output = io::Result<()>> + Send {
        std::future::ready(Ok(()))
    }
}

pub(crate) fn converter(member: &PgMember) -> Converter<'_, PgLab> {
    Converter {
        layout: &member.layout,
        old: &member.lab.binaries,
        new: &member.lab,
        settings: &member.settings,
        trust: CodeTrust::default(),
    }
}

const DATABASE: &str = r#"-x port=1 'a' "b" \ $(c); ä"#;
const SCHEMA: &str = r#"
    SET search_path = public;
    CREATE EXTENSION citext VERSION '1.4';
    CREATE TABLE "t;" AS SELECT generate_series(1, 1000) AS x;
    CREATE UNIQUE INDEX ON "t;" (x);
    CREATE TABLE touched AS SELECT 1 AS x;
    CREATE UNLOGGED TABLE cache (id serial PRIMARY KEY, value text);
    INSERT INTO cache (value) VALUES ('lost');
    SELECT lo_from_bytea(7, 'large')"#;
/// Needs no `trustRoles`.
const ORDINARY_APPLICATION: &str = "
    CREATE ROLE shop; CREATE SCHEMA shop AUTHORIZATION shop;
    DO $$BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO shop', current_database()); END$$;
    SET ROLE shop; SET search_path = shop, public;
    CREATE EXTENSION pg_trgm; CREATE TYPE state AS ENUM ('new'); CREATE DOMAIN mail AS citext CHECK (VALUE ~ '@');
    CREATE TABLE orders (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), n serial, who mail, state state, note text,
        at timestamptz DEFAULT now() CHECK (at <= now()), price numeric CHECK (price > 0),
        words tsvector GENERATED ALWAYS AS (to_tsvector('simple', note)) STORED);
    CREATE INDEX ON orders USING gin (lower(note) gin_trgm_ops) WHERE state = 'new';
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.at = now(); RETURN NEW; END';
    CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION touch();
    CREATE FUNCTION total() RETURNS numeric STABLE SECURITY DEFINER RETURN (SELECT sum(price) FROM orders);
    CREATE VIEW totals AS SELECT total(); CREATE POLICY own ON orders USING (total() > 0);
    RESET ROLE; SET search_path = public";
/// One more than PostgreSQL's default of `max_active_replication_origins`.
const SUBSCRIPTIONS: &str = "DO $$BEGIN FOR n IN 1..11 LOOP
    EXECUTE format('CREATE SUBSCRIPTION s%s CONNECTION %L PUBLICATION p WITH (connect = false)', n, 'dbname=x');
    END LOOP; END$$";
const FOR_ALL_ROLES: &str = r#"
    ALTER ROLE ALL SET TimeZone = 'Asia/Tokyo'; ALTER ROLE ALL SET search_path = "$user", "a, b";
    ALTER ROLE ALL SET app.key = E'it''s=\\ :x \n ä'; ALTER ROLE ALL SET default_transaction_read_only = on"#;
const SETTINGS_OF_ALL: &str =
    "SELECT concat((SELECT setconfig FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0))";
const CONTENT: &str = r#"SELECT concat_ws(' ', (SELECT count(*) FROM public."t;"), (TABLE public.touched),
    convert_from(lo_get(7), 'UTF8'), (SELECT value FROM public.cache))"#;

each_major!(a_converted_standby_can_lead_and_a_converted_leader_can_go_back, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let name = quote_identifier(DATABASE).unwrap();
    one.sql(&format!("CREATE DATABASE {name}")).await;
    for setting in ["default_transaction_read_only = on", "statement_timeout = 1", "role = pg_monitor"] {
        one.sql(&format!("ALTER DATABASE {name} SET {setting}")).await;
    }
    let session = one.session_in(DATABASE).await;
    session.sql(SCHEMA).await;
    session.sql(ORDINARY_APPLICATION).await;
    one.sql(SUBSCRIPTIONS).await;
    one.sql(FOR_ALL_ROLES).await;
    let for_all_roles: String = session.get(SETTINGS_OF_ALL).await;
    let touched: String = session.get("SELECT pg_relation_filepath('touched')").await;
    let untouched: String = session.get(r#"SELECT pg_relation_filepath('"t;"')"#).await;

    let trial = converter(&one).trial(&[]).await.unwrap();
    assert_eq!((trial.obstacles, trial.collation_change, trial.jobs), (Vec::new(), None, 2));
    assert!(trial.transaction_bytes >= 2 * 8192 && Some(trial.initdb_duration) < trial.duration);
    let volume = upgrade::VolumeFitness::probe(&two.layout).await;
    assert_eq!(volume.obstacle(trial.catalog_bytes.unwrap()), None);
    let prepared = trial.prepared.unwrap();

    one.stop(ShutdownMode::Fast).await;
    let stop = Position { timeline: Timeline(1), lsn: one.control().await.checkpoint };
    for wrong in [Position { timeline: Timeline(2), ..stop }, Position { lsn: Lsn(stop.lsn.0 - 8), ..stop }] {
        assert!(matches!(converter(&one).convert(&prepared, wrong).await, Err(UpgradeError::NotStopped(_))));
        assert!(matches!(upgrade::prove(&two.layout, wrong).await, Err(UpgradeError::Unproved { .. })));
    }
    let conversion = converter(&one).convert(&prepared, stop).await.unwrap();
    let shared = one.layout.data().join(&touched);
    fs::write(&shared, fs::read(&shared).unwrap()).unwrap();
    let converted = conversion.pack(&one.layout).await.unwrap();

    let proof = upgrade::prove(&two.layout, stop).await.unwrap();
    fs::copy(one.layout.upgrade_archive(), upgrade::prepare_download(&two.layout).await.unwrap()).unwrap();
    let link = async |identifier| upgrade::link(&two.layout, proof, identifier, &converted.archive).await;
    assert!(matches!(link(1).await, Err(UpgradeError::Archive(_))));
    assert_eq!(link(prepared.system_identifier).await.unwrap(), converted.marker);
    let links =
        [untouched, touched].map(|path| two.layout.upgrade_data().join(path).metadata().unwrap().nlink());
    assert_eq!(links, [2, 1]);

    two.stop(ShutdownMode::Immediate).await;
    assert!(upgrade::switch_directories(&two.layout, prepared.system_identifier).await.unwrap());
    upgrade::remove_former(&two.layout).await.unwrap();
    assert!(two.layout.data().join("initdb.conf").exists());
    two.start_standby(None).await;
    assert_eq!(two.seal().await.lsn, converted.end);
    two.promote(Timeline(2)).await;
    let session = two.session_in(DATABASE).await;
    session.sql("INSERT INTO public.cache (value) VALUES ('new')").await;
    assert_eq!(session.get::<String>(CONTENT).await, "1000 1 large new");
    assert_eq!(session.get::<String>(SETTINGS_OF_ALL).await, for_all_roles);
    let finished = upgrade::finish(&two.layout, 2).await.unwrap();
    assert!(matches!(&finished.outdated_extensions[..], [it] if it.contains("citext (1.4")), "{finished:?}");
    assert!(finished.unanalysed.is_empty(), "{finished:?}");
    assert!(upgrade::indexes_to_rebuild(&two.layout).await.unwrap().is_empty());
    assert!(session.get::<bool>("SELECT EXISTS (SELECT FROM pg_stats WHERE tablename = 'touched')").await);
    check_database(&two.layout, DATABASE.as_bytes(), &[]).await.unwrap();

    assert!(upgrade::revert(&one.layout).await.unwrap());
    upgrade::discard(&one.layout).await.unwrap();
    one.start_primary().await;
    assert_eq!(one.session_in(DATABASE).await.get::<String>(CONTENT).await, "1000 1 large lost");
});

each_major!(the_finish_analyses_two_tables_at_once_and_skips_a_dropped_database, async |lab| {
    const WAITS: &str = "SELECT count(*) = 2 FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    const SLOW_TABLE: &str = "
        CREATE FUNCTION public.slow(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 FROM pg_sleep(600)';
        CREATE TABLE public.t AS SELECT 1 AS x;
        CREATE STATISTICS public.s ON (public.slow(x)) FROM public.t;
        CREATE TABLE public.u AS SELECT 1 AS x;
        CREATE STATISTICS public.z ON (public.slow(x)) FROM public.u";
    let mut one = PgMember::new(&lab, 1);
    one.initialize().await;
    one.sql("CREATE DATABASE doomed").await;
    one.session_in("doomed").await.sql(SLOW_TABLE).await;
    let remove = async {
        let session = one.session_in("postgres").await;
        wait_until("both tables are being analysed", async || session.get::<bool>(WAITS).await).await;
        session.sql("DROP DATABASE doomed (FORCE)").await;
        Ok::<_, UpgradeError>(())
    };
    let (finished, ()) =
        tokio::try_join!(Box::pin(upgrade::finish(&one.layout, 2)), Box::pin(remove)).unwrap();
    assert!(finished.unanalysed.is_empty(), "{finished:?}");
});

each_major!(a_consumer_is_not_behind_when_the_flushed_wal_ends_inside_a_record, async |lab| {
    let mut one = PgMember::new(&lab, 1);
    one.settings.protocol.wal_level = WalLevel::Logical;
    one.settings.user = one.settings.user.clone().with_decoding();
    one.initialize().await;
    one.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')").await;
    // Nothing commits, so the WAL writer flushes only the full pages.
    let (writer, client) = (one.client().await, one.client().await);
    writer.batch_execute("BEGIN; CREATE TABLE public.t (x int)").await.unwrap();
    wait_until("the flushed WAL ends with a page", async || {
        writer
            .batch_execute("INSERT INTO public.t SELECT generate_series(1, 1000); SELECT pg_sleep(1)")
            .await
            .unwrap();
        one.session().await.get("SELECT (pg_current_wal_flush_lsn() - '0/0') % 8192 = 0").await
    })
    .await;
    let consume = async {
        loop {
            client
                .batch_execute("SELECT pg_replication_slot_advance('feed', pg_current_wal_lsn())")
                .await
                .unwrap();
        }
    };
    tokio::select! {
        found = upgrade::replication_obstacles(&one.layout, Major(17)) => assert_eq!(found.unwrap(), []),
        () = consume => {}
    }
});

each_major!(a_trial_lists_all_obstacles, async |lab| {
    let mut one = PgMember::new(&lab, 1);
    one.settings.protocol.wal_level = WalLevel::Logical;
    one.settings.user = one.settings.user.clone().with_decoding();
    one.initialize().await;
    let location = lab.path().join("fast");
    fs::create_dir(&location).unwrap();
    one.sql(&format!("CREATE TABLESPACE fast LOCATION '{}'", location.display())).await;
    // The function stands in for one that the new version has removed.
    one.sql(
        "CREATE TABLE public.t (x int) TABLESPACE fast;
         CREATE FUNCTION pg_catalog.removed() RETURNS int RETURN 1;
         CREATE VIEW public.outdated AS SELECT removed(), 'secret' AS password",
    )
    .await;
    let trial = converter(&one).trial(&[]).await.unwrap();
    let [DataObstacle::Tablespace(_), DataObstacle::Check(_), DataObstacle::Restore { why, .. }] =
        &trial.obstacles[..]
    else {
        panic!("{trial:?}")
    };
    assert!(why.contains("VIEW outdated") && why.contains("removed()") && !why.contains("secret"), "{why}");
    assert!(trial.prepared.is_none() && trial.duration.is_none() && !one.layout.upgrade_data().exists());

    one.sql("DROP TABLE public.t; CREATE TABLE public.procedures (p regproc)").await;
    one.sql("DROP TABLESPACE fast").await;
    one.settings.hba.user_lines = vec![HbaLine::new("host all all all scram-sha-256 removed=1").unwrap()];
    let trial = converter(&one).trial(&[]).await.unwrap();
    let [DataObstacle::Check(check), DataObstacle::Settings(settings)] = &trial.obstacles[..] else {
        panic!("{trial:?}")
    };
    assert!(check.contains("public.procedures.p") && settings.contains("removed"), "{trial:?}");

    one.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')").await;
    one.make_table().await;
    let of_slots = async |old| upgrade::replication_obstacles(&one.layout, Major(old)).await.unwrap();
    assert!(matches!(of_slots(16).await[..], [DataObstacle::LogicalReplication(_)]));
    assert_eq!(of_slots(17).await, [DataObstacle::SlotBehind("feed".to_owned())]);
    let consume = async {
        loop {
            one.sql("SELECT pg_replication_slot_advance('feed', pg_current_wal_lsn())").await;
        }
    };
    tokio::select! {
        found = of_slots(17) => assert_eq!(found, []),
        () = consume => {}
    }

    // PostgreSQL 19 refuses to create such a name.
    one.sql(r"UPDATE pg_database SET datname = E'a\nb' WHERE datname = 'template1'").await;
    one.sql("UPDATE pg_database SET datctype = 'missing' WHERE datname = 'template0'").await;
    let trial = converter(&one).trial(&[]).await.unwrap();
    assert!(
        matches!(trial.obstacles[..], [DataObstacle::DatabaseName(_), DataObstacle::Initdb(_)]),
        "{trial:?}"
    );
});

each_major!(a_trial_names_a_setting_of_all_roles_that_the_new_version_refuses, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    one.sql("ALTER ROLE ALL SET app.key = 'secret'; UPDATE pg_db_role_setting SET setconfig = setconfig || '{removed=1}' WHERE setrole = 0")
        .await;
    let trial = converter(&one).trial(&[]).await.unwrap();
    let [obstacle @ DataObstacle::Restore { .. }] = &trial.obstacles[..] else { panic!("{trial:?}") };
    let message = obstacle.to_string();
    assert!(message.contains("ALTER ROLE ALL") && message.contains("removed") && !message.contains("secret"));
});

each_major!(a_trial_names_a_locked_table, async |lab| {
    const CANCEL: &str = "SELECT count(pg_cancel_backend(pid)) > 0 FROM pg_stat_activity
        WHERE application_name = 'pg_dump' AND pg_blocking_pids(pid) <> '{}'";
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE TABLE public.invoices (x int)").await;
    let (migration, session) = (one.client().await, one.session().await);
    migration.batch_execute("BEGIN; LOCK public.invoices").await.unwrap();
    let shorten_the_wait = async {
        while !session.get::<bool>(CANCEL).await {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
        std::future::pending().await
    };
    let programs = converter(&one);
    let trial = tokio::select! {
        trial = Box::pin(programs.trial(&[])) => trial.unwrap(),
        never = shorten_the_wait => never,
    };
    let message = trial.obstacles[0].to_string();
    assert!(message.contains("public.invoices") && !message.contains("drop"), "{message}");
});

/// `alarm` fails whenever the superuser runs it.
const CODE_OF_A_TEAM: &str = "
    CREATE ROLE team; CREATE SCHEMA s AUTHORIZATION team; SET ROLE team; SET search_path = s;
    CREATE FUNCTION alarm() RETURNS int IMMUTABLE LANGUAGE plpgsql
        AS $$BEGIN ASSERT current_user = 'team', 'ran as superuser'; RETURN 1; END$$;
    CREATE TABLE t (x int, y int GENERATED ALWAYS AS (x + alarm()) STORED);
    CREATE FUNCTION in_check(int, int) RETURNS bool RETURN true;
    CREATE OPERATOR === (FUNCTION = in_check, LEFTARG = int, RIGHTARG = int);
    CREATE TABLE parent (x int CHECK (x === 1)) PARTITION BY LIST (x);
    CREATE FUNCTION in_statistics(int) RETURNS int STABLE RETURN 1;
    CREATE STATISTICS ratio ON (in_statistics(x)) FROM t;
    CREATE FUNCTION in_domain() RETURNS bool VOLATILE RETURN true;
    CREATE DOMAIN calling AS int CHECK (in_domain());
    CREATE DOMAIN querying AS text CHECK (query_to_xml(VALUE, true, true, '') IS NOT NULL);

    CREATE DOMAIN harmless AS text CHECK (VALUE ~ '^a' AND length(VALUE) IN (1, 2));
    CREATE TYPE span AS RANGE (SUBTYPE = float8);
    CREATE AGGREGATE total(int) (SFUNC = int4pl, STYPE = int);
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER touch BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION touch()";

each_major!(a_trial_runs_the_code_of_a_team_only_if_that_is_trusted, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    one.sql(CODE_OF_A_TEAM).await;
    let mut programs = converter(&one);
    let trial = programs.trial(&[]).await.unwrap();
    let [DataObstacle::UntrustedCode(code)] = &trial.obstacles[..] else { panic!("{trial:?}") };
    let expected = [
        "function s.alarm()",
        "function s.in_check(integer,integer)",
        "function s.in_domain()",
        "function s.in_statistics(integer)",
        "type s.calling",
        "type s.querying",
    ];
    assert_eq!(code.objects, expected);

    programs.trust.roles.clone_from(&code.owners);
    let trial = programs.trial(&[]).await.unwrap();
    let [DataObstacle::Restore { why, .. }] = &trial.obstacles[..] else { panic!("{trial:?}") };
    assert!(why.contains("ran as superuser"), "{why}");
});

/// Runs statements between the search for untrusted code and the dump of the database `postgres`.
struct BeforeDump<'a>(&'a PgLab, postgres::Session, std::sync::Mutex<Vec<&'static str>>);

impl NewPrograms for BeforeDump<'_> {
    fn major(&self) -> Major {
        self.0.binaries.major()
    }

    fn limits(&self) -> ContainerLimits {
        self.0.limits()
    }

    fn forwarders(&self) -> PathBuf {
        self.0.forwarders()
    }

    async fn run(&self, invocation: Invocation) -> io::Result<bool> {
        if invocation.program == "pg_dump" && invocation.args.iter().any(|it| it == "dbname='postgres'") {
            let statements = self.2.lock().unwrap().remove(0);
            self.1.batch("change the definitions", statements).await.unwrap();
        }
        self.0.run(invocation).await
    }

    fn end_all(&self) -> impl Future<Output = io::Result<()>> + Send {
        self.0.end_all()
    }
}

each_major!(a_trial_restores_only_what_it_has_searched, async |lab| {
    const RENAME: &str = "ALTER SCHEMA public RENAME TO other; ALTER SCHEMA other RENAME TO public";
    let one = PgMember::primary(&lab, 1).await;
    let new = BeforeDump(&lab, one.session().await, vec![RENAME, CODE_OF_A_TEAM].into());
    let trust = CodeTrust::default();
    let programs =
        Converter { layout: &one.layout, old: &lab.binaries, new: &new, settings: &one.settings, trust };
    assert_eq!(programs.trial(&[]).await.unwrap().obstacles, []);
    assert!(new.2.lock().unwrap().is_empty(), "the rename has brought no second dump");
});
