//! Reads sample files written by released versions, to test that the current code can still parse them.
//!
//! A format is compatible if today's Rust type parses every sample and serializes it again without loss. This
//! round trip fails if a field was renamed or changed its type. Packages that test their formats include this
//! file with `#[path]`. `RELEASED` is relative to the including package's directory, where Cargo runs tests.

#![allow(dead_code, reason = "each package reads its part")]

use std::path::{Path, PathBuf};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

const RELEASED: &str = "../../tests/released";

/// The samples in `folder` of every released version.
pub(crate) fn samples(folder: &str) -> Vec<PathBuf> {
    let versions = entries(Path::new(RELEASED)).into_iter().map(|version| version.join(folder));
    let found: Vec<_> =
        versions.filter(|folder| folder.is_dir()).flat_map(|folder| entries(&folder)).collect();
    assert!(!found.is_empty(), "no version has {folder}");
    found
}

/// The files in `folder` and its subfolders, of every released version.
pub(crate) fn files_below(folder: &str) -> Vec<PathBuf> {
    fn files(path: PathBuf) -> Vec<PathBuf> {
        if path.is_dir() { entries(&path).into_iter().flat_map(files).collect() } else { vec![path] }
    }
    samples(folder).into_iter().flat_map(files).collect()
}

/// The files on every released volume that has one. `path` says where today's code looks for it on a volume.
pub(crate) fn on_volumes(path: impl Fn(&Path) -> PathBuf) -> Vec<PathBuf> {
    let found: Vec<_> = samples("volumes").iter().map(|it| path(it)).filter(|it| it.is_file()).collect();
    assert!(!found.is_empty(), "no volume has {}", path(Path::new("")).display());
    found
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let listed = folder.read_dir().unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut found: Vec<_> = listed.map(|entry| entry.expect("a listed file").path()).collect();
    found.sort();
    found
}

pub(crate) fn text(sample: &Path) -> String {
    std::fs::read_to_string(sample).unwrap_or_else(|error| panic!("{}: {error}", sample.display()))
}

pub(crate) fn read<T: DeserializeOwned>(sample: &Path) -> T {
    parse(sample, &text(sample))
}

/// `sample` is the file that `text` comes from. It appears only in the panic message.
pub(crate) fn parse<T: DeserializeOwned>(sample: &Path, text: &str) -> T {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{}: {error}", sample.display()))
}

/// Parses `text` as `T` and returns the value. Asserts that serializing the value again loses nothing.
pub(crate) fn assert_kept<T: DeserializeOwned + Serialize>(sample: &Path, text: &str) -> T {
    let value: T = parse(sample, text);
    let today = serde_json::to_value(&value).expect("what was read can be written");
    assert_says(sample, &parse(sample, text), &today);
    value
}

/// Asserts that `today` contains every value of `released`.
pub(crate) fn assert_says(sample: &Path, released: &Value, today: &Value) {
    if let Some(lost) = lost("", released, today) {
        panic!("{}: {lost}", sample.display());
    }
}

/// Describes the first value of `released` that is missing or different in `today`.
fn lost(path: &str, released: &Value, today: &Value) -> Option<String> {
    match (released, today) {
        (Value::Object(released), Value::Object(today)) => released.iter().find_map(|(name, value)| {
            let path = format!("{path}.{name}");
            match today.get(name) {
                Some(today) => lost(&path, value, today),
                None => Some(format!("{path} is lost")),
            }
        }),
        (Value::Array(released), Value::Array(today)) if released.len() == today.len() => {
            let mut pairs = released.iter().zip(today).enumerate();
            pairs.find_map(|(index, (released, today))| lost(&format!("{path}[{index}]"), released, today))
        }
        _ => (released != today).then(|| format!("{path} was {released} and is {today}")),
    }
}
