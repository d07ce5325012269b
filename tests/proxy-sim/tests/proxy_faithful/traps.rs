//! State that is easy to carry wrongly. Each script runs once on one connection, and once with a new run before
//! every statement.

use proxy_sim::client::{Client, Step};
use proxy_sim::protocol::{Message, list};
use proxy_sim::workload::unnamed;
use session::{functions, internal};

use crate::relay::{Failover, Relay};
use crate::server::{Real, Server};

/// Leaves out the settings that appear when a `DO` loads its language.
const SETTINGS: &str = "SELECT name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings \
                        WHERE name OPERATOR(pg_catalog.!~~) 'plpgsql.%'";
const ROLES: &str = "SELECT session_user, current_user";

fn queries(texts: &[impl AsRef<[u8]>]) -> Vec<Step> {
    texts.iter().map(Step::query).collect()
}

fn extended(text: &str) -> Vec<Message> {
    [unnamed(text, &[]), vec![Message::sync()]].concat()
}

/// Collects the failures, so that one run shows them all.
struct Trial {
    real: Real,
    failures: Vec<String>,
}

impl Trial {
    /// The script must cause no error, and the client must notice nothing.
    fn expect_carried(&mut self, script: &[impl AsRef<[u8]>]) {
        let mut run = |failover| {
            let (mut relay, mut answers) = (Relay::new(&mut self.real), Vec::new());
            for step in queries(script) {
                let is_in_block = answers.last().is_some_and(|last: &Message| last.body != b"I");
                let got = relay.follow(&step, if is_in_block { Failover::No } else { failover });
                answers.extend(got.iter().filter(|answer| !matches!(answer.tag, b'T' | b'S')).cloned());
            }
            (answers, relay.carried)
        };
        let ((direct, _), (carried, count)) = (run(Failover::No), run(Failover::Before));
        let difference =
            direct.iter().zip(&carried).find(|(direct, carried)| direct != carried || direct.tag == b'E');
        let failure = match difference {
            Some((direct, carried)) => format!("one connection gets {direct}, a carried session {carried}"),
            None if count == 0 || direct.len() != carried.len() => "it was not carried".to_owned(),
            None => return,
        };
        let texts: Vec<_> = script.iter().map(|text| String::from_utf8_lossy(text.as_ref())).collect();
        self.failures.push(format!("{texts:?} with {:?}: {failure}", self.real.startup));
    }

    fn expect_ended(&mut self, text: &str) {
        let mut relay = Relay::new(&mut self.real);
        let mut got = relay.follow(&Step::query(text), Failover::No).to_vec();
        got.extend_from_slice(relay.follow(&Step::query("SELECT 1"), Failover::Before));
        if got.iter().find_map(Message::sqlstate) != Some("57P01") {
            self.failures.push(format!("{text}: {}", list(&got)));
        }
    }
}

/// `DO` makes the session dirty, so the settings before it are restored from a census.
const CENSUS: &str = "DO $$BEGIN END$$";

fn settings(trial: &mut Trial) {
    // `pg_settings` rounds reals to six digits. A plan's cost shows the others.
    let exact = "EXPLAIN SELECT FROM generate_series(1, 1000000000)";
    trial.expect_carried(&["SET cpu_tuple_cost = 0.0123456789", CENSUS, SETTINGS]);
    trial.expect_carried(&["SET cpu_tuple_cost = 0.0123456789", exact]);
    trial.expect_carried(&[
            "SET search_path = \"a b\", '$user', public; SET DateStyle = 'German'; SET TIME ZONE 'Asia/Tokyo'",
            "SET statement_timeout = '90s'; SET work_mem = '12345kB'; SET app.empty = ''; SET app.quote = 'it''s, \"x\"'",
            "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            CENSUS,
            SETTINGS,
            "SELECT current_setting('app.empty'), current_setting('app.quote')",
        ]);
    trial.expect_carried(&["SET TIME ZONE INTERVAL '-03:30' HOUR TO MINUTE", CENSUS, SETTINGS]);
    trial.expect_carried(&[
        "SET default_transaction_read_only = on",
        "SET work_mem = '5MB'",
        CENSUS,
        SETTINGS,
    ]);
    trial.expect_carried(&[
        "SET standard_conforming_strings = on",
        "SET temp_buffers = '9MB'",
        CENSUS,
        SETTINGS,
    ]);
    trial.expect_carried(&["SELECT setseed(0.5)", "SET seed = 0.25", CENSUS, SETTINGS]);
    trial.expect_carried(&[
        "SET plpgsql.print_strict_params = on",
        CENSUS,
        "SHOW plpgsql.print_strict_params",
    ]);
    trial.expect_carried(&[
        "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE",
        "SET work_mem = '6MB'",
        "COMMIT",
        SETTINGS,
    ]);
    trial.expect_carried(&["BEGIN", "SET transaction_isolation = 'serializable'", "COMMIT", SETTINGS]);
    trial.expect_carried(&["UPDATE pg_settings SET setting = '7000' WHERE name = 'work_mem'", SETTINGS]);
}

fn roles(trial: &mut Trial) {
    trial.real.administer("CREATE ROLE clerk LOGIN; CREATE ROLE \"Team A\"; GRANT \"Team A\" TO clerk; CREATE SCHEMA own; CREATE TABLE own.t ()");
    trial.expect_carried(&[
        "SET ROLE clerk",
        "SET work_mem = '5MB'",
        "RESET ALL",
        ROLES,
        CENSUS,
        "RESET ALL",
        ROLES,
    ]);
    trial.expect_carried(&[
        "SET log_statement = 'ddl'",
        "SET SESSION AUTHORIZATION clerk",
        "SET ROLE \"Team A\"",
        CENSUS,
        ROLES,
        "SHOW log_statement",
        "DISCARD ALL",
        ROLES,
    ]);
    trial.expect_carried(&[
        "PREPARE p AS TABLE own.t",
        "SET ROLE clerk",
        CENSUS,
        ROLES,
        "RESET ROLE",
        "EXECUTE p",
    ]);
    // The census of a lesser role would miss these.
    let hidden = trial.real.administer(
        "CREATE TABLE settable AS SELECT name FROM pg_settings WHERE context IN ('user', 'superuser'); \
         GRANT SELECT ON settable TO clerk; SET ROLE clerk; TABLE settable EXCEPT SELECT name FROM pg_settings; RESET ROLE",
    );
    assert!(!hidden.is_empty());
    for name in hidden {
        trial.expect_ended(&format!("SET {name} = 'none'; SET ROLE clerk"));
        trial.expect_ended(&format!(
            "SELECT set_config('{name}', 'none', false), set_config('role', 'clerk', false)"
        ));
    }
    trial.real.startup[0].1 = "clerk";
    trial.expect_carried(&["SET ROLE \"Team A\"", "SET work_mem = '5MB'", CENSUS, ROLES, "SHOW work_mem"]);
    trial.real.administer("ALTER ROLE clerk SET role = \"Team A\"");
    trial.expect_carried(&[ROLES, "SET ROLE NONE", CENSUS, ROLES, "RESET ROLE", ROLES, CENSUS, ROLES]);
    trial.real.startup[0].1 = "app";
}

fn objects(trial: &mut Trial) {
    trial.expect_carried(&["CREATE TEMP TABLE t (n serial); DROP TABLE t", "SELECT 1"]);
    trial.expect_carried(&["BEGIN", "CREATE TEMP TABLE t () ON COMMIT DROP", "COMMIT", "SELECT 1"]);
    trial.expect_carried(&["SELECT pg_advisory_xact_lock(1)", "SELECT 1"]);
    trial.expect_carried(&[
        "SELECT 1; PREPARE \"a;b\" (int, text) AS SELECT $1, $2, ';'; PREPARE c AS VALUES (2)",
        "EXECUTE \"a;b\" (1, 'x')",
        "EXECUTE c",
    ]);
    for script in [
        "CREATE TEMP SEQUENCE s",
        "CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql RETURN 1",
        "CREATE TYPE pg_temp.e AS ENUM ()",
        "SELECT 1 INTO TEMP t",
        "SELECT pg_try_advisory_lock_shared(1, 2)",
        "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
        "LISTEN news",
        "LOAD 'auto_explain'",
        "SELECT set_config('app' || '.hidden', 'x', false)",
    ] {
        trial.expect_ended(script);
    }
}

fn triggers(trial: &mut Trial) {
    trial.real.administer(
        "CREATE TABLE visits (n int); \
         CREATE FUNCTION visit() RETURNS trigger LANGUAGE plpgsql AS \
           $$BEGIN PERFORM set_config('app.last', NEW.n::text, false); RETURN NEW; END$$; \
         CREATE TRIGGER visit BEFORE INSERT ON visits FOR EACH ROW EXECUTE FUNCTION visit()",
    );
    trial.expect_carried(&["INSERT INTO visits VALUES (7)", "SHOW app.last"]);
}

/// The queries for tickets take no snapshot too early, and change no setting that the block can see.
fn blocks(trial: &mut Trial) {
    const WRITE: &str = "INSERT INTO entries VALUES (1)";
    const UNCHANGED: &str = "SELECT 1 / (current_setting('client_min_messages') = 'error')::int";
    trial.real.administer("CREATE TABLE entries (n int)");
    trial.expect_carried(&[
        WRITE,
        "BEGIN",
        "NOTIFY news",
        "LOCK entries",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "COMMIT",
    ]);
    trial.expect_carried(&[
        "BEGIN",
        WRITE,
        "COMMIT AND CHAIN",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "COMMIT",
    ]);
    trial.expect_carried(&[
        "SET client_min_messages = error",
        "BEGIN",
        "SAVEPOINT s",
        WRITE,
        UNCHANGED,
        "ROLLBACK TO s",
        "COMMIT",
        UNCHANGED,
    ]);
    trial.expect_carried(&["BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE", "SELECT 1", "COMMIT"]);
}

/// A view that is newer than the scan writes, so the guard stops the `COMMIT`. The client must notice nothing.
fn guard(trial: &mut Trial) {
    const ERROR: &str = "matriarch_proxy reads the id";
    let real = &mut trial.real;
    real.administer(
        "CREATE TABLE marks (n int); \
         CREATE FUNCTION mark() RETURNS int LANGUAGE sql AS 'INSERT INTO marks VALUES (1) RETURNING n'",
    );
    for (is_extended, exit_on_error) in [(false, "off"), (true, "off"), (false, "on"), (true, "on")] {
        let set = format!("SET exit_on_error = {exit_on_error}");
        let script = [set.as_str(), "BEGIN", "TABLE marking", "COMMIT", "SHOW exit_on_error", "TABLE marks"]
            .map(|text| if is_extended { extended(text) } else { vec![Message::query(text)] });
        let errors_before = real.count_logged_errors(ERROR);
        let mut relay = Relay::new(&mut *real);
        relay.server.administer("CREATE VIEW marking AS SELECT mark()");
        for messages in &script {
            relay.follow(&Step::send(messages.clone()), Failover::No);
        }
        let proxied = relay.client.answers;
        assert_eq!(real.count_logged_errors(ERROR), errors_before + 1, "{set}: {}", list(&proxied));
        assert_eq!(real.administer("DELETE FROM marks RETURNING n"), ["1"], "{set}: {}", list(&proxied));

        let mut direct = Client::default();
        real.connect();
        for messages in &script {
            direct.send(messages, &[]);
            real.write(&std::mem::take(&mut direct.unsent));
            while direct.is_waiting() {
                direct.receive(&real.read());
            }
        }
        assert_eq!(proxied, direct.answers, "{set}");
        real.administer("DROP VIEW marking; DELETE FROM marks");
    }
}

/// `pg_stat_activity` shows the query for an early ticket instead of the client's write, so that must explain itself.
fn activity(trial: &mut Trial) {
    let mut relay = Relay::new(&mut trial.real);
    for text in ["BEGIN", "INSERT INTO entries VALUES (1)"] {
        relay.follow(&Step::send(extended(text)), Failover::No);
    }
    let shown =
        relay.server.administer("SELECT query FROM pg_stat_activity WHERE state = 'idle in transaction'");
    if !shown.iter().any(|query| query.starts_with("/* matriarch_proxy")) {
        trial.failures.push(format!("pg_stat_activity shows {shown:?}"));
    }
}

fn encodings(trial: &mut Trial) {
    trial.real.administer("CREATE ROLE \"é\"; CREATE ROLE \"表\"");
    // In SJIS, the second byte of this character is a backslash.
    for (encoding, letter) in [("LATIN1", &b"\xe9"[..]), ("SJIS", b"\x95\x5c")] {
        let with_letter = |text: &str| text.split('?').map(str::as_bytes).collect::<Vec<_>>().join(letter);
        let mut script = vec![format!("SET client_encoding = '{encoding}'").into_bytes()];
        script.extend(
            [
                "SET app.tenant = 'a?'",
                "SHOW app.tenant",
                "PREPARE p AS SELECT '?'",
                "SET ROLE \"?\"",
                CENSUS,
                "SHOW app.tenant",
                "EXECUTE p",
                ROLES,
            ]
            .map(with_letter),
        );
        trial.expect_carried(&script);
        trial.real.startup.push(("client_encoding", encoding));
        trial.expect_carried(&script[1..]);
        script.extend(["SET client_encoding = 'UTF8'", "SHOW app.tenant", "EXECUTE p", ROLES].map(Vec::from));
        trial.expect_carried(&script[1..]);
        trial.real.startup.pop();
    }
}

/// Gives every operator, relation and type of the catalog, and each function that the proxy's queries name, a
/// namesake that fails.
const NAMESAKES: &str = "
CREATE SCHEMA hostile;
DO $do$ DECLARE r record; failing text := 'LANGUAGE plpgsql AS $$BEGIN RAISE ''namesake''; END$$'; BEGIN
  FOR r IN SELECT oid, oprname, oprleft::regtype AS l, oprright::regtype AS r FROM pg_operator WHERE oprkind = 'b' LOOP BEGIN
    EXECUTE format('CREATE FUNCTION hostile.o%s(%s, %s) RETURNS bool %s', r.oid, r.l, r.r, failing);
    EXECUTE format('CREATE OPERATOR hostile.%s (FUNCTION = hostile.o%s, LEFTARG = %s, RIGHTARG = %s)', r.oprname, r.oid, r.l, r.r);
  EXCEPTION WHEN feature_not_supported OR invalid_function_definition THEN END; END LOOP;
  FOR r IN SELECT proname, oidvectortypes(proargtypes) AS types FROM pg_proc
      WHERE pronamespace = 'pg_catalog'::regnamespace AND strpos($queries$QUERIES$queries$, proname || '(') > 0 LOOP BEGIN
    EXECUTE format('CREATE FUNCTION hostile.%I(%s) RETURNS bool %s', r.proname, r.types, failing);
  EXCEPTION WHEN feature_not_supported OR invalid_function_definition THEN END; END LOOP;
  FOR r IN SELECT typname FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace AND typname !~ '^_' LOOP
    EXECUTE format('CREATE VIEW hostile.%I AS SELECT', r.typname);
  END LOOP;
END $do$";

fn hostile_search_path(trial: &mut Trial) {
    trial.real.administer(&NAMESAKES.replace(
        "QUERIES",
        &[internal::CENSUS, internal::SET, internal::READ_ONLY, internal::TICKET, functions::SCAN].concat(),
    ));
    let script = [
        "SET app.tenant = 'a'",
        "PREPARE p AS SELECT 1",
        "SET ROLE \"é\"",
        "SHOW app.tenant",
        CENSUS,
        "EXECUTE p",
        ROLES,
        SETTINGS,
        "BEGIN",
        "SELECT 1",
        "COMMIT",
    ];
    trial.real.administer("GRANT USAGE ON SCHEMA hostile TO PUBLIC");
    trial.expect_carried(&[&["SET search_path = hostile, pg_catalog"], &script[..]].concat());
    trial.real.startup.push(("search_path", "hostile, pg_catalog"));
    trial.expect_carried(&script);
    trial.expect_ended("SELECT pg_catalog.pg_advisory_lock(1)");
    // A read that runs again must leave the connection fit for the next statement.
    let mut relay = Relay::new(&mut trial.real);
    for failover in [Failover::During, Failover::No] {
        let answers = relay.follow(&Step::query("SELECT 1"), failover);
        assert!(answers.iter().any(|answer| answer.tag == b'D'), "{}", list(answers));
    }
    trial.real.startup.pop();
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn proxy_sessions_keep_difficult_state_on_a_real_server() {
    let mut trial = Trial { real: Real::start(), failures: Vec::new() };
    for part in [settings, roles, objects, triggers, blocks, guard, activity, encodings, hostile_search_path]
    {
        part(&mut trial);
    }
    assert!(trial.failures.is_empty(), "{}", trial.failures.join("\n"));
}
