//! The lexer and its lists agree with the server.

use std::collections::BTreeMap;

use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};
use session::sql::{Change, Dialect, Kind, classify, needs_privilege};

use crate::server::Client;

const USUAL: Dialect = Dialect { standard_strings: Some(true), ascii_safe: Some(true) };

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn a_read_calls_only_functions_that_exist_and_are_not_volatile() {
    let mut client = Client::connect("postgres");
    let rows = client.run(
        "SELECT proname, bool_or(provolatile = 'v'), bool_or(pronargs = 0 AND prokind = 'f') FROM pg_proc \
         WHERE pronamespace = 'pg_catalog'::regnamespace GROUP BY 1",
    );
    let functions: BTreeMap<_, _> =
        rows.iter().map(|row| (&*row[0], (row[1] == "t", row[2] == "t"))).collect();
    let mut called = 0;
    for line in include_str!("../../src/sql/functions.txt").lines() {
        let name = line.split(' ').next().unwrap();
        let (is_volatile, takes_nothing) = *functions.get(name).expect(name);
        let text = format!("SELECT \"{name}\"()");
        if classify(text.as_bytes(), USUAL).kind == Kind::Read {
            assert!(!is_volatile, "{name}");
            if takes_nothing {
                let answer = client.query(format!("{text}; SELECT txid_current_if_assigned()").as_bytes());
                assert!(answer.error.is_some() || answer.rows.last().unwrap()[0].is_empty(), "{name} writes");
                called += 1;
            }
        }
    }
    assert!(called > 40, "only {called} functions were called");
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn every_keyword_is_known_and_no_reserved_one_names_a_function() {
    let listed: Vec<&str> = include_str!("../../src/sql/keywords.txt").lines().collect();
    for row in Client::connect("postgres").run("SELECT word, catcode IN ('R', 'C') FROM pg_get_keywords()") {
        let is_reserved = row[1] == "t" && listed.contains(&&*format!("{} reserved", row[0]));
        assert!(is_reserved || listed.contains(&&*row[0]), "{row:?}");
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn set_changes_the_setting_that_the_lexer_names() {
    let mut client = Client::connect("postgres");
    client.run("CREATE ROLE somebody");
    for text in [
        "SET TIME ZONE 'Asia/Tokyo'",
        "SET NAMES 'latin2'",
        "SET SCHEMA 'a'",
        "SET XML OPTION DOCUMENT",
        "SET SESSION ROLE somebody",
        "SET SESSION AUTHORIZATION somebody",
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SET U&\"\\0041pp\" . \"B.c\" TO 1",
        "SET local.session = 1",
    ] {
        let [Change::Set { setting, .. }] = &classify(text.as_bytes(), USUAL).changes[..] else {
            unreachable!("{text}")
        };
        let show = "SELECT current_setting($1, true)";
        let before = client.execute(show, setting).rows;
        client.run(text);
        assert_ne!(client.execute(show, setting).rows, before, "{text}");
        client.run("DISCARD ALL");
    }
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn every_setting_for_superusers_is_known() {
    let rows = Client::connect("postgres").run("SELECT name FROM pg_settings WHERE context = 'superuser'");
    let unknown: Vec<_> = rows.iter().filter(|row| !needs_privilege(row[0].as_bytes())).collect();
    assert!(rows.len() > 30 && unknown.is_empty(), "{unknown:?}");
}

/// Hides a `COMMIT` among random quotes and comments. The lexer must see it exactly if the server runs it.
#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn statements_end_where_the_server_ends_them() {
    const OPENINGS: [(&str, &str); 12] = [
        (",'", "'"),
        (",E'", "'"),
        (",n'", "'"),
        (",U&'", "'"),
        (",$$", "$$"),
        (",$a$", "$a$"),
        (",1 \"", "\""),
        (",1 a$$", ""),
        ("/*", "*/"),
        (",1+/*", "*/1"),
        ("--", "\n"),
        ("--", "\r"),
    ];
    const INSIDE: [&[u8]; 16] = [
        b"'",
        b"''",
        b"\\",
        b"\\'",
        b"\"",
        b"$$",
        b"$a",
        b"/*",
        b"*/",
        b"/",
        b"--",
        b"\n",
        b"'\n'",
        b"' --'\n'",
        b"\x95\x5c",
        b";commit;--",
    ];
    let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut client = Client::connect("postgres");
    for (setting, standard_strings, ascii_safe) in [
        ("client_encoding = latin1", true, true),
        ("client_encoding = sjis", true, false),
        ("client_encoding = latin1; SET standard_conforming_strings = off", false, true),
    ] {
        // PostgreSQL 19 has only standard strings.
        if client.query(format!("SET {setting}").as_bytes()).error.is_some() {
            assert!(!standard_strings);
            continue;
        }
        let dialect = Dialect { standard_strings: Some(standard_strings), ascii_safe: Some(ascii_safe) };
        let mut outcomes = [0, 0];
        for _ in 0..3000 {
            let mut text = b"select 1".to_vec();
            for _ in 0..random.random_range(1..3) {
                let (opening, closing) = OPENINGS[random.random_range(0..OPENINGS.len())];
                text.extend(opening.bytes());
                for _ in 0..random.random_range(0..3) {
                    text.extend(INSIDE[random.random_range(0..INSIDE.len())]);
                }
                text.extend(if random.random() { ";commit;--" } else { "" }.bytes().chain(closing.bytes()));
            }
            client.run("ROLLBACK; BEGIN");
            let answer = client.query(&text);
            let (found, shown) = (classify(&text, dialect), text.escape_ascii());
            if answer.status == b'I' {
                assert!(found.may_end_block, "{shown}");
                assert!(classify(&text, Dialect { standard_strings: None, ascii_safe: None }).may_end_block);
                outcomes[0] += 1;
            } else if answer.error.is_none() && (ascii_safe || text.is_ascii()) {
                assert_eq!((found.kind, answer.completed), (Kind::Read, 1), "{shown}");
                outcomes[1] += 1;
            }
        }
        client.run("ROLLBACK");
        assert!(outcomes.iter().all(|count| *count > 50), "{outcomes:?}");
    }
}
