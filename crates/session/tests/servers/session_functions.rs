//! The scan of functions, as a role without privileges in a hostile session.

use session::functions::{Findings, Reach};
use session::sql::{Dialect, classify};
use session::{Deeds, message};

use crate::server::Client;

const CLEAN: Deeds = Deeds::NONE;
const DIRTY: Deeds = Deeds::DIRTIES;
const UNKNOWN: Deeds = Deeds::HIDES_SETTING;
const LOADS: Deeds = Deeds::LOADS;
const UNLOGGED: Deeds = Deeds::USES_UNLOGGED;

const CALL: &str = "SELECT f()";
const WRITE: &str = "INSERT INTO t VALUES (1)";

struct Database {
    owner: Client,
    scanner: Client,
    findings: Findings,
    /// The number of rows with bodies in the last scan.
    bodies: usize,
}

impl Database {
    fn create(name: &str) -> Self {
        let mut owner = Client::in_new_database(name);
        owner.run(&format!("CREATE ROLE {name}; CREATE TABLE t (a int); SET check_function_bodies = off"));
        let mut scanner = Client::connect(name);
        scanner
            .run(&format!("SET ROLE {name}; SET client_encoding = latin1; SET quote_all_identifiers = on"));
        // PostgreSQL 19 refuses this.
        scanner.query(b"SET standard_conforming_strings = off");
        Self { owner, scanner, findings: Findings::default(), bodies: 0 }
    }

    /// Runs `ddl` and a scan. Returns whether the scan found more.
    fn scan_after(&mut self, ddl: &str) -> bool {
        self.owner.run(ddl);
        let mut request = Vec::new();
        let mut scan = self.findings.begin_scan(&mut request);
        message::sync(&mut request);
        let answer = self.scanner.exchange(&request);
        assert_eq!(answer.error, None);
        self.bodies = answer.rows.len() - 2;
        for row in &answer.rows {
            assert!(row.iter().map(Vec::len).sum::<usize>() < 1_000_000);
            scan.read_row(&row.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
        !self.findings.finish_scan(scan).is_empty()
    }

    /// The weightiest lasting deed.
    fn reach(&self, text: &str) -> Deeds {
        let all = [LOADS, UNKNOWN, Deeds::SEEDS, DIRTY, Deeds::LOWERS_DURABILITY, UNLOGGED];
        all.into_iter().find(|deed| self.whole_reach(text).deeds.has(*deed)).unwrap_or(CLEAN)
    }

    fn whole_reach(&self, text: &str) -> Reach {
        self.findings.reach(&classify(text.as_bytes(), Dialect { standard_strings: None, ascii_safe: None }))
    }

    fn custom_settings(&self) -> Vec<&str> {
        self.findings.custom_settings().map(|name| std::str::from_utf8(name).unwrap()).collect()
    }
}

fn function(name: &str, body: &str) -> String {
    format!("CREATE OR REPLACE FUNCTION {name}() RETURNS void LANGUAGE plpgsql AS $f$BEGIN {body}; END$f$;")
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn each_way_to_change_the_session_is_found() {
    let mut database = Database::create("ways");
    let parsed = |body: &str| format!("CREATE FUNCTION f() RETURNS void BEGIN ATOMIC {body}; END");
    for (ddl, reach, settings) in [
        (function("f", "UPDATE t SET a = 1; SET LOCAL app.a = 1 /* 日本語 */"), CLEAN, &[][..]),
        (function("f", "NULL") + "ALTER FUNCTION f SET app.a = 1", CLEAN, &[]),
        (parsed("UPDATE t SET a = 1; SELECT set_config('app.a', '', true)"), CLEAN, &[]),
        (function("f", "SET App.A = '日本語'"), DIRTY, &["app.a"]),
        (function("f", "EXECUTE E'\\x53ET app.a = 1'"), DIRTY, &["app.a"]),
        (function("f", "EXECUTE query"), DIRTY, &[]),
        (function("f", "EXECUTE format('%s', query)"), DIRTY, &[]),
        (function("f", "EXECUTE format('DELETE FROM %I', name)"), CLEAN, &[]),
        (function("f", "EXECUTE 'DELETE FROM ' || name"), CLEAN, &[]),
        (function("f", "CREATE TEMP TABLE u ()"), DIRTY, &[]),
        (function("f", "LISTEN a"), DIRTY, &[]),
        (function("f", "PREPARE a AS SELECT"), DIRTY, &[]),
        (function("f", "DEALLOCATE a"), DIRTY, &[]),
        (function("f", "DISCARD PLANS"), DIRTY, &[]),
        (function("f", "EXECUTE 'DECLARE c CURSOR WITH HOLD FOR SELECT'"), DIRTY, &[]),
        (function("f", "PERFORM pg_advisory_lock(1)"), DIRTY, &[]),
        (function("f", "PERFORM query_to_xml(q, true, true, '')"), DIRTY, &[]),
        (function("f", "PERFORM ts_stat(q)"), DIRTY, &[]),
        (parsed("SELECT set_config('app.b', '', false)"), DIRTY, &["app.b"]),
        (parsed("UPDATE pg_settings s SET setting = '1' WHERE false"), DIRTY, &[]),
        (function("f", "EXECUTE format('SET %I = 1', a)"), UNKNOWN, &[]),
        (function("f", "LOAD 'a'"), LOADS, &[]),
        (function("f", "PERFORM pg_backup_start('a')"), LOADS, &[]),
        (function("f", "PERFORM setseed(0)"), Deeds::SEEDS, &[]),
        (function("f", "SET LOCAL synchronous_commit = off"), Deeds::LOWERS_DURABILITY, &[]),
        (
            function("f", "DELETE FROM t WHERE v LIKE 'load%' OR v = 'Load ' || format('Set %s', x)"),
            CLEAN,
            &[],
        ),
    ] {
        database.findings = Findings::default();
        assert_eq!(database.scan_after(&ddl), reach != CLEAN, "{ddl}");
        assert_eq!((database.reach(CALL), &database.custom_settings()[..]), (reach, settings), "{ddl}");
        assert_eq!(database.reach(WRITE), CLEAN, "{ddl}");
        assert!(!database.scan_after("DROP FUNCTION f"));
        assert_eq!(database.reach(CALL), CLEAN, "a dropped function counts");
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_function_counts_where_something_can_call_it() {
    let mut database = Database::create("callers");
    database.scan_after(include_str!("callers.sql"));
    // Whether a read of the relation counts. A write always does.
    for (relation, in_reads) in [
        ("with_trigger", false),
        ("with_default", false),
        ("with_check", false),
        ("with_domain", false),
        ("with_rule", false),
        ("cascading", false),
        ("partitioned", false),
        ("updatable", false),
        ("with_index", false),
        ("with_domain_array", false),
        ("with_policy", true),
        ("outer_view", true),
    ] {
        let found = [format!("TABLE {relation}"), format!("DELETE FROM public.\"{relation}\"")]
            .map(|it| database.reach(&it));
        assert_eq!(found, [DIRTY.only_if(in_reads), DIRTY], "{relation}");
    }
    for (text, reach) in [
        (WRITE, CLEAN),
        ("INSERT INTO with_uuid DEFAULT VALUES", CLEAN),
        ("SELECT only_reads(), executes_literal(), digest('a', 'md5')", CLEAN),
        ("DROP FUNCTION enter", CLEAN),
        ("SELECT public.normal_rand(1, 0, 1)", DIRTY),
        ("SELECT Parsed()", DIRTY),
        ("CALL fires_trigger()", DIRTY),
        ("SELECT 1::checked", DIRTY),
        ("SELECT computes('')", DIRTY),
        ("DO 'BEGIN EXECUTE q; END'", DIRTY),
        ("SELECT größe()", LOADS),
        ("TABLE staging", UNLOGGED),
        ("COPY staging FROM STDIN", UNLOGGED),
        ("TABLE staged", UNLOGGED),
        ("SELECT stage()", UNLOGGED),
        ("SELECT nextval('public.staging_a_seq')", UNLOGGED),
    ] {
        assert_eq!(database.reach(text), reach, "{text}");
    }
    let computed = database.whole_reach("SELECT computes('')");
    assert!(computed.unlogged_table.is_some_and(|name| name.starts_with("staging")));
    assert_eq!(database.whole_reach("DELETE FROM cascading").function.as_deref(), Some("enter"));
    assert_eq!(database.whole_reach("TABLE counting").deeds, Deeds::WRITES);

    database.scan_after(&function("f", "PERFORM computes('LOAD ' || x)"));
    assert_eq!(database.reach(CALL), LOADS);
    database.scan_after("CREATE EVENT TRIGGER e ON ddl_command_end EXECUTE FUNCTION on_ddl()");
    assert_eq!([database.reach("DROP TABLE t"), database.reach(WRITE)], [DIRTY, CLEAN]);
    database.scan_after("CREATE OPERATOR !! (FUNCTION = enter, RIGHTARG = int)");
    assert_eq!(database.reach("SELECT !! 1"), DIRTY);
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_built_in_function_counts_wherever_an_expression_is_stored() {
    let mut database = Database::create("expressions");
    let trigger = "CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; \
                   CREATE TRIGGER g BEFORE INSERT ON r FOR EACH ROW WHEN (?) EXECUTE FUNCTION pass()";
    // The objects, and whether a read of `r` counts. A write always does.
    for (ddl, in_reads) in [
        ("CREATE VIEW r AS SELECT ?", true),
        ("CREATE VIEW v AS SELECT FROM t WHERE ?; CREATE VIEW r AS TABLE v", true),
        ("CREATE MATERIALIZED VIEW r AS SELECT ? WITH NO DATA", false),
        ("CREATE TABLE r (); CREATE POLICY p ON r USING (?)", true),
        ("CREATE TABLE r (); CREATE POLICY p ON r WITH CHECK (?)", false),
        ("CREATE TABLE r (); CREATE RULE u AS ON DELETE TO r DO DELETE FROM t WHERE ?", false),
        ("CREATE TABLE r (); CREATE RULE u AS ON DELETE TO r WHERE ? DO INSTEAD NOTHING", false),
        ("CREATE TABLE r (a bool DEFAULT (?))", false),
        ("CREATE TABLE r (a int CHECK (a > 0 AND ?))", false),
        (&format!("CREATE TABLE r (); {trigger}"), false),
        ("CREATE DOMAIN d AS int CHECK (VALUE > 0 AND ?); CREATE TABLE r (a d)", false),
        ("CREATE DOMAIN d AS bool DEFAULT (?); CREATE TABLE r (a d)", false),
        (
            "CREATE FUNCTION f(a bool DEFAULT ?) RETURNS bool STABLE RETURN a; CREATE VIEW r AS SELECT f()",
            true,
        ),
    ] {
        for (call, deeds, settings) in [
            ("pg_notify('a', '')", Deeds::WRITES, &[][..]),
            ("set_config('app.a', '日本語', true)", Deeds::WRITES, &[]),
            ("set_config('app.a', 'b', false)", Deeds::WRITES | DIRTY, &["app.a"]),
            ("pg_try_advisory_lock(1)", Deeds::WRITES | DIRTY, &[]),
            ("md5(random()::text)", CLEAN, &[]),
        ] {
            let ddl = ddl.replace('?', &format!("{call}::text = ''"));
            database.findings = Findings::default();
            database.scan_after(&format!(
                "BEGIN; CREATE SCHEMA s; SET LOCAL search_path = s, public; {ddl}; COMMIT"
            ));
            let found = ["TABLE r", "DELETE FROM r", WRITE].map(|text| database.whole_reach(text).deeds);
            assert_eq!(found, [deeds.only_if(in_reads), deeds, CLEAN], "{ddl}");
            assert_eq!(database.custom_settings(), settings, "{ddl}");
            database.owner.run("DROP SCHEMA s CASCADE");
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_view_that_takes_a_transaction_id_counts_as_a_write() {
    let mut database = Database::create("ids");
    for (query, deeds) in [
        ("SELECT a FROM t FOR UPDATE", Deeds::WRITES),
        ("SELECT a FROM (SELECT a FROM t FOR KEY SHARE) locked", Deeds::WRITES),
        ("SELECT txid_current()", Deeds::WRITES),
        ("SELECT pg_current_xact_id()", Deeds::WRITES),
        ("SELECT a, txid_current_if_assigned() FROM t", CLEAN),
    ] {
        database.scan_after(&format!("CREATE VIEW v AS {query}"));
        let found = ["TABLE v", "TABLE t"].map(|text| database.whole_reach(text).deeds);
        assert_eq!(found, [deeds, CLEAN], "{query}");
        database.owner.run("DROP VIEW v");
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn only_a_write_that_can_notice_the_extended_protocol_needs_its_query() {
    let mut database = Database::create("protocols");
    let rule = |actions| format!("CREATE RULE u AS ON DELETE TO r DO ({actions})");
    let trigger = |kind, value| {
        format!(
            "CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM {value}; RETURN NULL; END'; \
             CREATE CONSTRAINT TRIGGER g AFTER DELETE ON r {kind} FOR EACH ROW EXECUTE FUNCTION g()"
        )
    };
    for (ddl, needs_query) in [
        (rule("SELECT OLD.a"), true),
        (rule("DELETE FROM t; VALUES (OLD.a)"), true),
        (rule("INSERT INTO t SELECT a FROM t WHERE a IN (TABLE t); NOTIFY news"), false),
        (trigger("DEFERRABLE", "current_query()"), true),
        (trigger("DEFERRABLE", "now()"), false),
        (trigger("NOT DEFERRABLE", "current_query()"), false),
    ] {
        database.scan_after(&format!(
            "BEGIN; CREATE SCHEMA s; SET LOCAL search_path = s, public; CREATE TABLE r (a int); {ddl}; \
             CREATE VIEW v AS TABLE r; {} COMMIT",
            function("f", "EXECUTE current_user")
        ));
        let found = ["DELETE FROM r", "DELETE FROM v", "TABLE r", WRITE, CALL]
            .map(|text| database.whole_reach(text).deeds.has(Deeds::NEEDS_QUERY));
        assert_eq!(found, [needs_query, needs_query, false, false, false], "{ddl}");
        database.owner.run("DROP SCHEMA s CASCADE");
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn only_changed_expressions_are_read() {
    let mut database = Database::create("views");
    let view = |name: &str, call: &str| format!("CREATE OR REPLACE VIEW {name} AS SELECT {call}::text AS a;");
    let views = (0..200).map(|n| view(&format!("v{n}"), "pg_notify('a', '')")).collect::<String>();
    assert!(!database.scan_after(&views));
    assert!(database.bodies > 200, "{}", database.bodies);
    assert!(!database.scan_after(""));
    assert_eq!(database.bodies, 0);
    assert!(database.scan_after(&view("v7", "set_config('app.' || 'a', '', false)")));
    assert!(database.bodies < 20, "{}", database.bodies);
    assert!(database.scan_after("ALTER VIEW v7 RENAME TO renamed"));
    assert_eq!([database.reach("TABLE renamed"), database.reach("TABLE v7")], [UNKNOWN, CLEAN]);
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_disposable_table_counts_as_a_logged_one() {
    let mut database = Database::create("disposable");
    let named = ["locks", "parted", "twin", "Größe, 'a.b'", "logged", "lone", "noisy", "CASED", "missing"];
    database.findings = Findings::with_disposable_tables(named.map(|table| ("public", table)));
    database.scan_after(include_str!("disposable.sql"));
    for (text, reach) in [
        ("INSERT INTO locks DEFAULT VALUES", CLEAN),
        ("SELECT take_lock()", CLEAN),
        ("SELECT nextval('locks_a_seq'), nextval('locks_b_seq'), nextval('lone')", CLEAN),
        ("TABLE parted", CLEAN),
        ("TABLE leaf", CLEAN),
        ("TABLE \"Größe, 'a.b'\"", CLEAN),
        ("TABLE noisy", CLEAN),
        ("INSERT INTO noisy VALUES (1)", UNLOGGED),
        ("SELECT FROM locks, cased", UNLOGGED),
        ("TABLE other.twin", UNLOGGED),
        ("TABLE heir", UNLOGGED),
        ("SELECT nextval('logged_a_seq')", UNLOGGED),
        ("SELECT nextval('shared')", UNLOGGED),
    ] {
        assert_eq!(database.reach(text), reach, "{text}");
    }
    assert_eq!(database.whole_reach("SELECT FROM locks, cased").unlogged_table.as_deref(), Some("cased"));
    assert_eq!(database.whole_reach("TABLE counting").deeds, Deeds::WRITES);

    assert!(
        database.scan_after("ALTER TABLE locks SET SCHEMA other; ALTER TABLE branch DETACH PARTITION leaf")
    );
    for text in ["TABLE other.locks", "SELECT take_lock()", "TABLE counting", "TABLE leaf"] {
        assert_eq!(database.reach(text), UNLOGGED, "{text}");
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn an_extension_counts_for_a_body_that_is_older() {
    let mut database = Database::create("older");
    assert!(!database.scan_after(&function("f", "PERFORM normal_rand(1, 0, 1)")));
    assert!(database.scan_after("CREATE EXTENSION tablefunc"));
    assert_eq!(database.reach(CALL), DIRTY);
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn any_write_may_commit_through_dblink_or_a_foreign_table() {
    let mut database = Database::create("links");
    for ddl in [
        "CREATE EXTENSION dblink",
        "DROP EXTENSION dblink; CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w; \
         CREATE FOREIGN TABLE f () SERVER s",
    ] {
        database.findings = Findings::default();
        database.scan_after(ddl);
        assert!(database.findings.commits_elsewhere(), "{ddl}");
    }
    database.scan_after("DROP FOREIGN TABLE f");
    assert!(!database.findings.commits_elsewhere(), "a dropped foreign table still counts");
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn only_changed_bodies_are_sent() {
    let mut database = Database::create("many");
    let create =
        |prefix: &str, body| (0..1000).map(|n| function(&format!("{prefix}{n}"), body)).collect::<String>();
    assert!(!database.scan_after(&(create("f", "UPDATE t SET a = 1") + &create("g", "DELETE FROM t"))));
    assert_eq!(database.bodies, 2000);
    assert!(!database.scan_after("CREATE TABLE u (a int PRIMARY KEY)"));
    assert_eq!(database.bodies, 0);
    assert!(database.scan_after(&function("g7", "SET app.a = 1")));
    assert!(database.bodies < 100, "{}", database.bodies);
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_long_body_arrives_in_parts() {
    let mut database = Database::create("long");
    let padded = |length: usize| function("f", &format!("/* {} */ SET app.a = 1", "é".repeat(length / 2)));
    assert!(database.scan_after(&padded(1_200_000)));
    assert_eq!((database.reach(CALL), database.custom_settings()), (DIRTY, vec!["app.a"]));
    assert!(database.scan_after(&padded(4_500_000)));
    assert_eq!(database.reach(CALL), UNKNOWN);
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn the_scan_neither_uses_nor_changes_the_settings_of_its_session() {
    let mut database = Database::create("hostile");
    database.owner.run(
        "CREATE SCHEMA twin; GRANT USAGE ON SCHEMA twin TO PUBLIC; CREATE VIEW twin.pg_proc AS SELECT;
         CREATE FUNCTION twin.set_config(text, text, bool) RETURNS text RETURN '';
         CREATE OPERATOR twin.= (FUNCTION = oidne, LEFTARG = oid, RIGHTARG = oid)",
    );
    database.scanner.run(
        "CREATE TEMP TABLE pg_depend (); SET search_path = twin, pg_catalog; SET statement_timeout = 500",
    );
    let mut locker = Client::connect("hostile");
    database.owner.run(&function("f", "LISTEN a"));
    locker.run("BEGIN; LOCK pg_foreign_table");
    let unlock = std::thread::spawn(move || locker.run("SELECT pg_sleep(1); COMMIT"));
    assert!(database.scan_after(""));
    unlock.join().unwrap();
    assert_eq!(database.reach(CALL), DIRTY);
    assert_eq!(
        database.scanner.run("SHOW search_path; SHOW statement_timeout").concat(),
        ["\"twin\", \"pg_catalog\"", "500ms"]
    );
}
