//! Writes text and tables, and asks for confirmation. `console` leaves colours out unless it writes to a terminal.

use std::io::{IsTerminal as _, Write as _};

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::cli::Format;

#[derive(Debug, thiserror::Error)]
#[error("cannot write the output")]
pub(crate) struct OutputError(#[source] pub(crate) std::io::Error);

pub(crate) fn print(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}").map_err(OutputError)?)
}

pub(crate) fn print_data(format: Format, value: &impl Serialize) -> Result<()> {
    if format == Format::Yaml {
        // The way through JSON keeps YAML's tags out, so that both formats have one structure.
        let text = serde_yaml::to_string(&serde_json::to_value(value)?)?;
        return print(text.strip_suffix('\n').unwrap_or(&text));
    }
    print(&serde_json::to_string_pretty(value)?)
}

/// Writes a line to standard error.
pub(crate) fn note(text: &str) {
    // If standard error is closed, there is no place to report that.
    let _ = writeln!(std::io::stderr(), "{}", plain(text));
}

/// Like [`note`], for a line that must not be overlooked.
pub(crate) fn warn(text: &str) {
    let label = console::style("WARNING:").for_stderr().red().bold();
    let _ = writeln!(std::io::stderr(), "{label} {}", plain(text));
}

/// Escapes control characters, so that a statement or a message cannot forge a line or steer the terminal.
pub(crate) fn plain(text: &str) -> String {
    text::printable(text)
}

/// Aligns the cells in columns, as kubectl does.
pub(crate) fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<[String; N]> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| console::measure_text_width(&row[column])).max().unwrap_or_default()
    });
    let line = |row: &[String; N]| {
        let pad = |(cell, width): (&String, usize)| {
            console::pad_str(cell, width + 3, console::Alignment::Left, None).into_owned()
        };
        row.iter().zip(widths).map(pad).collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The text of a cell. What is not known is a question mark.
pub(crate) fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "?".to_owned(), |value| plain(&value.to_string()))
}

pub(crate) fn bytes(count: u64) -> String {
    indicatif::BinaryBytes(count).to_string()
}

pub(crate) fn can_ask() -> bool {
    std::io::stdin().is_terminal()
}

/// Makes the user type `word` before something is destroyed.
pub(crate) fn confirm(warning: &str, word: &str) -> Result<()> {
    ensure!(can_ask(), "{warning} There is no terminal to ask on; pass --yes to go on");
    note(warning);
    write!(std::io::stderr(), "Type {word} to go on: ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(answer.trim() == word, "that is not {word}, so nothing was changed");
    Ok(())
}

/// Like [`confirm`], for a command that has taken over Ctrl-C, which makes the answer `false`. The thread may stay
/// blocked until the process ends.
pub(crate) async fn confirm_unless_interrupted(warning: String, word: String) -> Result<bool> {
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(confirm(&warning, &word)));
    tokio::select! {
        answer = answer => answer?.map(|()| true),
        _ = tokio::signal::ctrl_c() => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_cannot_steer_the_terminal() {
        assert_eq!(super::plain("é\n\u{1b}[2J\u{9b}"), "é\\n\\u{1b}[2J\\u{9b}");
    }
}
