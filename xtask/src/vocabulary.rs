//! Writes the lists of built-in functions and keywords for the proxy's lexer, from real servers of every
//! supported major version. `cargo xtask test postgres session_sql` checks them.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::{checkout, command, servers};

/// For each name, whether it is marked, once for each version that has it.
type Marks = BTreeMap<String, Vec<bool>>;

pub(crate) fn run() -> Result<ExitCode> {
    let (mut functions, mut keywords) = (Marks::new(), Marks::new());
    let versions = servers::ensure(|_| true)?;
    for version in &versions {
        let mut list = version.runner()?;
        list.arg(checkout::root().join("xtask/src/vocabulary/list.sh"));
        for line in command::output(list.arg("--").arg(include_str!("vocabulary/query.sql")))?.lines() {
            let (marks, name, mark) = match line.split(' ').collect::<Vec<_>>()[..] {
                ["function", name, mark] => (&mut functions, name, mark),
                ["keyword", name, mark] => (&mut keywords, name, mark),
                _ => bail!("PostgreSQL {} answered {line:?}", version.major),
            };
            marks.entry(name.to_owned()).or_default().push(mark == "t");
        }
    }
    // Where a version lacks a function or does not reserve a keyword, the name is free for a user's function.
    functions.retain(|_, marks| marks.len() == versions.len());
    write_list("functions.txt", &functions, " volatile", |marks| marks.contains(&true))?;
    write_list("keywords.txt", &keywords, " reserved", |marks| *marks == vec![true; versions.len()])?;
    Ok(ExitCode::SUCCESS)
}

fn write_list(file: &str, names: &Marks, mark: &str, is_marked: impl Fn(&[bool]) -> bool) -> Result<()> {
    let text: String = names
        .iter()
        .flat_map(|(name, marks)| [name.as_str(), if is_marked(marks) { mark } else { "" }, "\n"])
        .collect();
    Ok(fs_err::write(checkout::root().join("crates/session/src/sql").join(file), text)?)
}
