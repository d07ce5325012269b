//! Tests that scripts are split into statements as psql splits them, and that unsupported input is rejected.

use super::*;

fn split(text: &str) -> Vec<(usize, String)> {
    let script = Script::parse(text, Contents::Public).unwrap();
    script.statements.into_iter().map(|statement| (statement.line, statement.text)).collect()
}

#[track_caller]
fn assert_one_statement(text: &str) {
    let statements = split(&format!("{text};\nSELECT 2"));
    assert_eq!(statements.len(), 2, "{statements:#?}");
    assert_eq!(statements[0].1, text);
}

fn refused(text: &str) -> ScriptError {
    Script::parse(text, Contents::Public).unwrap_err()
}

#[test]
fn statements_have_the_line_on_which_they_begin() {
    let text = "\u{feff}-- first; comment\r\nCREATE TABLE t (\r\n  x int\r\n) ;\n\n/* a; /* nested; */ ; */ SELECT 1; ;;\nSELECT\n2 -- last";
    assert_eq!(
        split(text),
        [
            (2, "CREATE TABLE t (\r\n  x int\r\n)".to_owned()),
            (6, "SELECT 1".to_owned()),
            (7, "SELECT\n2 -- last".to_owned())
        ]
    );
    assert_eq!(split(" \n-- nothing\n;"), []);
}

#[test]
fn semicolons_within_quotes_are_text() {
    for text in [
        "SELECT 'a;b', 'it''s;', ''",
        r"SELECT 'a\', ';'",
        r"SELECT E'a\';b', e'\\'",
        "SELECT E'a'\n  -- it goes on\n  '\\';b'",
        r#"SELECT U&'d\0061t;a', "a;""b""#,
        "SELECT $$a;b$$, $a$ $$;'$$ $a$, $ü1$;$ü1$",
        "PREPARE p AS SELECT $1, $2",
        "SELECT a$b$c, 1e5, 1 /* ; */ + 1 --;\n + 1",
        "DO $body$\nBEGIN\n  PERFORM 1;\nEND\n$body$",
    ] {
        assert_one_statement(text);
    }
    // A plain string after `E'…'` inherits its backslash escapes only if a line break separates the two.
    assert_eq!(split(r"SELECT E'a' '\'; SELECT 2").len(), 2);
}

#[test]
fn rules_and_bodies_of_functions_have_statements_within() {
    for text in [
        "CREATE RULE r AS ON INSERT TO t DO ALSO (SELECT 1; SELECT 2)",
        "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; SELECT CASE WHEN true THEN 2 END; END",
        "create or replace procedure p(begin int)\nbegin atomic\n  select 1;\nend",
    ] {
        assert_one_statement(text);
    }
    assert_eq!(split("BEGIN; SELECT 1; END; SELECT CASE WHEN true THEN 1 END;").len(), 4);
}

#[test]
fn what_only_psql_can_do_is_refused_with_its_line() {
    assert_eq!(refused("SELECT 1;\n\\connect app\n"), ScriptError::Backslash { line: 2 });
    assert_eq!(refused("SELECT 1 \\gset"), ScriptError::Backslash { line: 1 });
    // The data after `COPY` is not SQL, so its apostrophe must not be reported as an open quote.
    let copy = "\nCOPY public.t (\"from\", b)\n  FROM stdin;\n1\tit's\n\\.\n";
    assert_eq!(refused(copy), ScriptError::Copy { line: 3 });
    assert_eq!(refused("copy t to STDOUT"), ScriptError::Copy { line: 1 });
    assert_eq!(refused("ALTER SYSTEM SET work_mem = '1GB'"), ScriptError::AlterSystem { line: 1 });
    for text in [
        "COPY t FROM PROGRAM 'cat x'",
        "COPY t FROM '/stdin'",
        "SELECT stdin FROM stdin",
        "ALTER TABLE system RENAME TO x",
    ] {
        assert_one_statement(text);
    }
}

#[test]
fn restrict_lines_of_a_dump_are_skipped() {
    let dump = "--\n-- PostgreSQL database dump\n--\n\n\\restrict aXc8\n\nSET statement_timeout = 0;\n\n\\unrestrict aXc8\n\n";
    assert_eq!(split(dump), [(7, "SET statement_timeout = 0".to_owned())]);
}

#[test]
fn an_open_quote_is_reported_by_its_line_and_without_its_text() {
    for (text, what) in [
        ("SELECT 1;\nSELECT 'hunter2;\nSELECT 2;", "quoted text"),
        ("\nSELECT \"a;\n\n", "quoted name"),
        ("\n$a$ $$ ; $b$", "dollar-quoted text"),
        ("\n/* /* */", "comment"),
    ] {
        assert_eq!(refused(text), ScriptError::Open { line: 2, what });
    }
    assert_eq!(refused("SELECT 1;\nSELECT '\0'"), ScriptError::Nul { line: 2 });
    let script = Script::parse("CREATE ROLE a PASSWORD 'hunter2'", Contents::Secret).unwrap();
    assert_eq!(format!("{script:?}"), "Script(1 statements)");
}
