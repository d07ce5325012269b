//! Each file in `scenarios` holds commands for the simulator and their expected output. Running the commands
//! must give exactly that transcript. `UPDATE=1` rewrites the files.

use std::path::Path;

#[test]
fn every_scenario_goes_as_written() {
    // Cargo runs tests in the package's directory.
    let folder = Path::new("scenarios");
    let mut files: Vec<_> =
        std::fs::read_dir(folder).expect("scenarios").map(|entry| entry.expect("entry").path()).collect();
    files.sort();
    assert!(files.len() >= 20, "only {} scenarios", files.len());
    let mut differ = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("readable");
        let transcript =
            sim::scenario::transcript(&text).unwrap_or_else(|error| panic!("{file:?}: {error:#}"));
        // A scenario that switches a rule off must show a violation, and no other scenario may.
        let mutant = text.contains("> without ");
        assert_eq!(transcript.contains("VIOLATION"), mutant, "{file:?}:\n{transcript}");
        if transcript != text {
            if std::env::var_os("UPDATE").is_some() {
                std::fs::write(&file, transcript).expect("writable");
            } else {
                differ.push(file);
            }
        }
    }
    assert!(differ.is_empty(), "other transcripts, look and run again with UPDATE=1: {differ:?}");
}
