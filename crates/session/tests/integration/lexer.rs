//! Properties of the lexer that hold for any text. `cargo xtask fuzz` searches much longer.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use session::sql::{Change, Dialect, Kind, classify, find_prepare};

const USUAL: Dialect = Dialect { standard_strings: Some(true), ascii_safe: Some(true) };

const PIECES: &str = "select |with |insert |into |update |set |reset |local |role |app.a |= |do |create function \
    |begin |atomic |end |commit|rollback |prepare p as |execute |deallocate |set_config|f|true|load |1|$1|.|,|(|)|[|;|;\
    |'|''|\"|E'|U&'|U&\"|uescape |$$|$a$|\\|\\u|--|/*|*/|\n|::|ä| ";

fn text() -> impl Strategy<Value = Vec<u8>> {
    let pieces: Vec<&str> = PIECES.split('|').collect();
    let piece = prop_oneof![
        20 => prop::sample::select(pieces).prop_map(Vec::from),
        1 => any::<u8>().prop_map(|byte| vec![byte]),
    ];
    prop::collection::vec(piece, 0..14).prop_map(|pieces| pieces.concat())
}

fn dialect() -> impl Strategy<Value = Dialect> {
    any::<(Option<bool>, Option<bool>)>()
        .prop_map(|(standard_strings, ascii_safe)| Dialect { standard_strings, ascii_safe })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 4000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn findings_agree_with_the_kind(text in text(), dialect in dialect()) {
        let found = classify(&text, dialect);
        prop_assert!(found.kind == Kind::Control || found.changes.is_empty());
        prop_assert!(found.kind == Kind::Write || found.dirties == (found.kind == Kind::Opaque));
        prop_assert!(found.dirties || !found.hides_setting);
        for change in &found.changes {
            if let Change::Set { text, .. } = change {
                prop_assert_eq!(classify(text, dialect).changes, std::slice::from_ref(change));
            }
        }
        if let Some(statement) = find_prepare(&text, b"p", dialect) {
            prop_assert_eq!(find_prepare(statement, b"p", dialect), Some(statement));
        }
    }

    #[test]
    fn comments_and_empty_statements_in_front_change_nothing(text in text(), dialect in dialect()) {
        let padded = [b"/* ' /* ; */ \" */ ; -- $$\n", &text[..]].concat();
        prop_assert_eq!(classify(&padded, dialect), classify(&text, dialect));
    }

    #[test]
    fn nothing_in_a_string_or_a_quoted_name_counts(text in text()) {
        let doubled = |quotes: &[u8]| -> Vec<u8> {
            text.iter().flat_map(|byte| vec![*byte; 1 + usize::from(quotes.contains(byte))]).collect()
        };
        let parts: [&[u8]; 9] = [
            b"select '", &doubled(b"'"), b"', E'", &doubled(b"'\\"), b"', $tag$", &text, b"$tag$ \"", &doubled(b"\""), b"\"",
        ];
        prop_assert_eq!(classify(&parts.concat(), USUAL).kind, Kind::Read);
    }

    #[test]
    fn an_unknown_dialect_hides_no_commit(text in text(), dialect in dialect()) {
        let ends_block = |dialect| {
            let found = classify(&text, dialect);
            found.may_end_block || matches!(found.kind, Kind::Commit | Kind::Rollback)
        };
        let unknown = Dialect { standard_strings: None, ascii_safe: None };
        prop_assert!(ends_block(unknown) || !ends_block(dialect));
    }
}

/// With quadratic work each of these would take many minutes, and with recursion the stack would overflow.
#[test]
fn many_repetitions_are_classified() {
    for piece in
        ["set_config(", "(", "/*", "U&'' uescape ", "''\n", "$a", "$a$ $b$ ", "begin set a.", "a(b", "--\n"]
    {
        for verb in ["select ", "do $do$"] {
            let text = format!("{verb}{}$do$", piece.repeat(100_000 / piece.len()));
            assert_ne!(classify(text.as_bytes(), USUAL).kind, Kind::Control);
        }
    }
    let foreign = format!("do $${}\n{}$$ language other", "'a'--".repeat(40_000), " ".repeat(200_000));
    assert!(!classify(foreign.as_bytes(), USUAL).hides_setting);
    let opening: String =
        (0..10_000).flat_map(|depth| ["$a".to_owned(), depth.to_string(), "$ ".to_owned()]).collect();
    assert!(classify(format!("do $$execute q; {opening} set $$").as_bytes(), USUAL).hides_setting);
}

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[expect(unsafe_code, reason = "an allocator has no safe interface")]
// SAFETY: Both methods pass their arguments to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[test]
fn ordinary_statements_allocate_nothing() {
    let allocations = |text: &str| {
        let before = ALLOCATIONS.get();
        classify(text.as_bytes(), USUAL);
        ALLOCATIONS.get() - before
    };
    for text in [
        "BEGIN",
        "SELECT \"T\".\"a\", COUNT(*) FROM \"T\" JOIN (VALUES (1)) v (a) USING (a) WHERE b IN ('it''s', E'\\n');",
        "UPDATE pgbench_accounts SET abalance = abalance + $1 WHERE aid = $2",
        "INSERT INTO \"s\".\"t\" (a, b) VALUES (nextval('s'), now()) ON CONFLICT (a) DO NOTHING RETURNING a",
        "SELECT set_config('app.tenant', $1, true)",
        "END;",
    ] {
        assert_eq!(allocations(text), 0, "{text}");
    }
    assert_ne!(allocations("SELECT f()"), 0);
}
