//! Classifies any text in each dialect. The first byte chooses the dialect.

#![no_main]

use session::sql::{Change, Dialect, Kind, classify, find_prepare};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Some((choice, text)) = data.split_first() else { return };
    let setting = |digit: u8| [Some(true), Some(false), None][usize::from(digit % 3)];
    let dialect = Dialect { standard_strings: setting(*choice), ascii_safe: setting(choice / 3) };
    let found = classify(text, dialect);
    assert!(found.kind == Kind::Control || found.changes.is_empty());
    assert!(found.kind == Kind::Write || found.dirties == (found.kind == Kind::Opaque));
    assert!(found.dirties || !found.hides_setting);
    assert!(
        found.calls.iter().chain(&found.deallocates).chain(&found.uses_prepared).all(|name| name.len() < 64)
    );
    assert!(found.custom_settings.iter().all(|name| name.is_ascii() && !name.contains(&b',')));
    // The proxy sends these parts of the text again, so they must mean the same alone.
    for change in &found.changes {
        if let Change::Set { text, .. } = change {
            assert_eq!(classify(text, dialect).changes, std::slice::from_ref(change));
        }
    }
    if let Some(name) = found.uses_prepared.first()
        && let Some(statement) = find_prepare(text, name, dialect)
    {
        assert_eq!(find_prepare(statement, name, dialect), Some(statement));
    }
});
