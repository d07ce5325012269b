//! A benchmark's results file, with one JSON line per repetition. Each line is flushed at once, so that an
//! interrupted benchmark can be resumed.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[derive(Debug)]
pub(crate) struct ResultsFile(File);

impl ResultsFile {
    pub(crate) fn open(file: &Path) -> Result<Self> {
        file.parent().map_or(Ok(()), std::fs::create_dir_all).context("make a directory for the lines")?;
        let opened = OpenOptions::new().create(true).read(true).append(true).open(file);
        Ok(Self(opened.with_context(|| format!("open {}", file.display()))?))
    }

    /// Uses the file that is open as standard input. This is for a benchmark that runs in an image's root
    /// file system, where the results file has no path.
    pub(crate) fn from_stdin() -> Result<Self> {
        let own = std::io::stdin().as_fd().try_clone_to_owned().context("there is no standard input")?;
        Ok(Self(File::from(own)))
    }

    /// Reads all lines. Skips a malformed line, such as a truncated one, with a warning.
    pub(crate) fn read<L: DeserializeOwned>(&mut self) -> Result<Vec<L>> {
        let mut found = Vec::new();
        for (number, line) in self.text()?.lines().enumerate() {
            match serde_json::from_str(line) {
                Ok(line) => found.push(line),
                Err(error) => eprintln!("warning: line {} is left out: {error}", number + 1),
            }
        }
        Ok(found)
    }

    /// Appends one line and flushes it. If the last line is truncated, adds a newline first.
    pub(crate) fn append<L: Serialize>(&mut self, line: &L) -> Result<()> {
        let text = self.text()?;
        let start = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        let line = serde_json::to_string(line)?;
        self.0.write_all(format!("{start}{line}\n").as_bytes()).context("append a line")?;
        self.0.sync_data().context("flush a line")
    }

    fn text(&mut self) -> Result<String> {
        self.0.seek(SeekFrom::Start(0)).context("go to the first line")?;
        let mut bytes = Vec::new();
        self.0.read_to_end(&mut bytes).context("read the lines")?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_tests::scratch::Scratch;

    #[test]
    fn a_line_that_was_cut_off_spoils_no_other() {
        let directory = Scratch::new_in(&std::env::temp_dir(), "lines-").unwrap();
        let file = directory.path().join("lines");
        let mut lines = ResultsFile::open(&file).unwrap();
        assert_eq!(lines.read::<u32>().unwrap(), Vec::<u32>::new());
        lines.append(&1_u32).unwrap();
        std::fs::write(&file, "1\n{\"cut").unwrap();
        lines.append(&2_u32).unwrap();
        lines.append(&3_u32).unwrap();
        assert_eq!(ResultsFile::open(&file).unwrap().read::<u32>().unwrap(), [1, 2, 3]);
    }
}
