//! Finds the protocol's own terms, and the numbers of rules, in a text for users.

const TERMS: [&str; 16] = [
    "electorate",
    "electorates",
    "seal",
    "seals",
    "sealed",
    "sealing",
    "unsealed",
    "gate",
    "gates",
    "promise",
    "promises",
    "promised",
    "life",
    "lives",
    "incarnation",
    "incarnations",
];

/// Returns the first word of jargon. Names of fields and files, such as `status.electorates`, are no jargon,
/// and neither are the `{placeholders}` of format strings.
pub(crate) fn find(text: &str) -> Option<&str> {
    let is_in_word = |letter: char| letter.is_alphanumeric() || "._/{}§".contains(letter);
    let mut words = text.split(|letter| !is_in_word(letter)).map(|word| word.trim_end_matches('.'));
    words.find(|word| TERMS.contains(&word.to_lowercase().as_str()) || is_rule_number(word))
}

/// Sections of the protocol, its invariants (I, S, L, A, F, M) and its facts (P, K, B). S3 is an object store.
fn is_rule_number(word: &str) -> bool {
    let number = word.strip_prefix(['I', 'S', 'L', 'A', 'F', 'M', 'P', 'K', 'B']);
    word.starts_with('§') || (word != "S3" && number.is_some_and(|number| number.parse::<u8>().is_ok()))
}

#[test]
fn terms_and_rule_numbers_are_found_but_names_are_not() {
    for (text, word) in [
        ("pg-1 is not in the electorate.", "electorate"),
        ("open-gate fails", "gate"),
        ("Sealed below 3", "Sealed"),
        ("this member's seal's epoch", "seal"),
        ("it must not be started (P22)", "P22"),
        ("see §4", "§4"),
    ] {
        assert_eq!(find(text), Some(word));
    }
    assert_eq!(
        find("sealedBelow, status.electorates, matriarch/promise.json, {sealed}, S3, lifecycle"),
        None
    );
}
