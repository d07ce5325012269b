//! A "trap" is a known bug of another project, such as Patroni. A table in
//! `docs/development/protocol-tests.md` lists the traps, and the simulator's scenario files cite them. This
//! file tests that the two agree.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const SECTION: &str = "## Traps that others fell into";

/// The bugs that a text cites: `repository#number`, or a Patroni release such as `Patroni 4.1.1`.
fn traps(text: &str) -> BTreeSet<String> {
    let words: Vec<&str> =
        text.split_whitespace().map(|word| word.trim_matches(&['.', ',', ':', ';', '(', ')'][..])).collect();
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let mut named = BTreeSet::new();
    for (index, word) in words.iter().enumerate() {
        if word.split_once('#').is_some_and(|(whose, number)| !whose.is_empty() && is_number(number)) {
            named.insert((*word).to_owned());
        }
        let release = words.get(index + 1).filter(|_| *word == "Patroni");
        if let Some(release) = release.filter(|release| release.split('.').all(is_number)) {
            named.insert(format!("{word} {release}"));
        }
    }
    named
}

fn files(cell: &str) -> BTreeSet<String> {
    let links = cell.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    links
        .map(|(link, _)| {
            let file = link.strip_prefix("../../tests/sim/scenarios/").expect("a scenario's file");
            file.to_owned()
        })
        .collect()
}

/// Maps each scenario's file name to the traps that are cited in the comment at the top of the file.
fn scenarios() -> BTreeMap<String, BTreeSet<String>> {
    // Cargo runs tests in the package's directory.
    let folder = std::fs::read_dir(Path::new("scenarios")).expect("scenarios");
    folder
        .map(|entry| {
            let path = entry.expect("entry").path();
            let text = std::fs::read_to_string(&path).expect("readable");
            let lines = text.lines().map_while(|line| line.strip_prefix("# "));
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            (name, traps(&lines.collect::<Vec<_>>().join(" ")))
        })
        .collect()
}

#[test]
fn the_table_of_traps_and_the_scenarios_agree() {
    let document = std::fs::read_to_string("../../docs/development/protocol-tests.md").expect("the document");
    let (_, section) = document.split_once(SECTION).expect("the section");
    let section = section.split_once("\n## ").map_or(section, |(section, _)| section);
    let scenarios = scenarios();
    let (mut shown, mut others) = (BTreeSet::new(), BTreeSet::new());
    let mut listed: BTreeSet<(String, String)> = BTreeSet::new();
    for row in section.lines().filter(|line| line.starts_with("| ")) {
        let cells: Vec<&str> = row.trim_matches('|').split(" | ").collect();
        let named = traps(cells.first().expect("a cell"));
        if named.is_empty() {
            assert!(row.starts_with("| trap |"), "a row without a trap: {row}");
            continue;
        }
        let Some(cell) = cells.get(2) else {
            others.extend(named);
            continue;
        };
        let files = files(cell);
        assert!(!files.is_empty(), "a row without a scenario: {row}");
        for file in &files {
            assert!(scenarios.contains_key(file), "there is no {file}: {row}");
            listed.extend(named.iter().map(|trap| (trap.clone(), file.clone())));
        }
        for trap in &named {
            assert!(
                files.iter().any(|file| scenarios[file].contains(trap)),
                "no scenario of its row names {trap}"
            );
        }
        shown.extend(named);
    }
    for (file, named) in &scenarios {
        for trap in named {
            assert!(
                listed.contains(&(trap.clone(), file.clone())),
                "{file} names {trap}, and no row says so"
            );
        }
    }
    let both: Vec<_> = shown.intersection(&others).collect();
    assert!(both.is_empty(), "shown, and said not to be traps here: {both:?}");
    assert!(shown.len() >= 20, "only {} traps", shown.len());
}

#[test]
fn traps_are_found_in_a_text() {
    let named = traps(
        "cloudnative-pg#11280, (patroni#1114): as in Patroni 4.1.1, Patroni has 3 of them; C# is none.",
    );
    let expected = ["Patroni 4.1.1", "cloudnative-pg#11280", "patroni#1114"];
    assert_eq!(named, expected.map(str::to_owned).into());
}
