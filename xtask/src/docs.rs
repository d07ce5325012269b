//! Builds the manual as a site with search. It has everything that links lead to from the README, and the index's
//! table of pages is its navigation.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::tidy::links::{is_markdown, markdown_links};
use crate::{checkout, command, tidy, tools};

const MDBOOK_VERSION: &str = "0.5.2";
const README: &str = "README.md";
/// The page with the table of all pages.
const INDEX: &str = "docs/README.md";
/// The name of the page that lists a directory.
const LISTING: &str = "index.md";

/// The texts of pages and pictures, by their paths from the root.
type SiteFiles = BTreeMap<PathBuf, String>;

pub(crate) fn run() -> Result<ExitCode> {
    let mut files = collect(&checkout::root().canonicalize()?)?;
    files.insert("SUMMARY.md".into(), summary(&files)?);
    let book = tempfile::tempdir()?;
    fs::copy(checkout::root().join("xtask/book.toml"), book.path().join("book.toml"))?;
    for (path, text) in files {
        crate::files::write(book.path().join("src").join(path), text)?;
    }
    let site = checkout::target_directory()?.join("manual");
    let mut build = command::command(tools::ensure("mdbook", MDBOOK_VERSION)?, ["build", "--dest-dir"]);
    build.arg(&site).arg(book.path());
    command::run("build the manual", build)?;
    println!("Open {}", site.join("index.html").display());
    Ok(ExitCode::SUCCESS)
}

/// Follows all links from the README. `tree` must be a canonical path.
fn collect(tree: &Path) -> Result<SiteFiles> {
    let mut files = SiteFiles::new();
    let mut pending = vec![tree.join(README)];
    while let Some(source) = pending.pop() {
        let name = source.strip_prefix(tree).with_context(|| format!("linking to {}", source.display()))?;
        let name = name.to_string_lossy();
        let page = PathBuf::from(name_on_site(&source, &name));
        if files.contains_key(&page) {
            continue;
        }
        let mut text = content(&source, &name).with_context(|| format!("reading {name}"))?;
        for link in markdown_links(&text) {
            let Some(path) = link.target.split('#').next().filter(|path| !path.is_empty()) else { continue };
            let linked = tree.join(&page).with_file_name(path).canonicalize();
            let linked = linked.with_context(|| format!("following the link from {name} to {path}"))?;
            text = text.replace(&format!("]({path})"), &format!("]({})", name_on_site(&linked, path)));
            pending.push(linked);
        }
        files.insert(page, text);
    }
    Ok(files)
}

fn is_used_unchanged(source: &Path) -> bool {
    is_markdown(source) || source.extension().is_some_and(|extension| extension == "svg")
}

fn name_on_site(source: &Path, name: &str) -> String {
    if source.is_dir() {
        format!("{}/{LISTING}", name.trim_end_matches('/'))
    } else if is_used_unchanged(source) {
        name.to_owned()
    } else {
        format!("{name}.md")
    }
}

/// A directory becomes an index of its text files, and a file such as a manifest becomes a page with one block of code.
fn content(source: &Path, name: &str) -> Result<String> {
    if source.is_dir() {
        let mut list = format!("# {name}\n\n");
        for file in tidy::files(source)? {
            let Ok(text) = fs::read_to_string(&file) else { continue };
            let path = file.strip_prefix(source)?.to_string_lossy();
            let title = title(&text).filter(|_| is_markdown(&file)).unwrap_or(&path);
            writeln!(list, "- [{title}]({path})")?;
        }
        return Ok(list);
    }
    let text = fs::read_to_string(source)?;
    if is_used_unchanged(source) {
        return Ok(text);
    }
    let language = source.extension().unwrap_or_default().display();
    Ok(format!("# {name}\n\n````{language}\n{}\n````\n", text.trim_end()))
}

/// Each row of the index's table becomes a part. A directory's README or listing has its other pages below it.
fn summary(files: &SiteFiles) -> Result<String> {
    let mut unlisted = files.clone();
    unlisted.retain(|path, _| is_markdown(path));
    unlisted.remove(Path::new(README));
    let index = unlisted.remove(Path::new(INDEX)).unwrap_or_default();
    let (_, table) = index.split_once("| task | pages |").context("the index has no table of pages")?;
    let mut lines = vec![format!("[Matriarch]({README})"), format!("[All pages]({INDEX})")];
    for (task, pages) in table.lines().filter_map(|row| row.strip_prefix("| ")?.split_once(" | ")) {
        lines.push(format!("\n# {task}\n"));
        for link in markdown_links(pages) {
            let target = link.target.split('#').next().unwrap_or_default();
            let path = &target
                .strip_prefix("../")
                .map_or_else(|| Path::new(INDEX).with_file_name(target), PathBuf::from);
            let Some(text) = unlisted.remove(path) else { continue };
            lines.push(chapter("", path, &text));
            if let Some(directory) =
                path.parent().filter(|_| path.ends_with(README) || path.ends_with(LISTING))
            {
                let below = unlisted.iter().filter(|(path, _)| path.starts_with(directory));
                lines.extend(below.map(|(path, text)| chapter("  ", path, text)));
                unlisted.retain(|path, _| !path.starts_with(directory));
            }
        }
    }
    lines.push("- [Other files]()".to_owned());
    lines.extend(unlisted.iter().map(|(path, text)| chapter("  ", path, text)));
    Ok(lines.join("\n"))
}

fn chapter(indent: &str, path: &Path, text: &str) -> String {
    let path = path.to_string_lossy();
    let title = title(text).unwrap_or(&path);
    format!("{indent}- [{title}]({path})")
}

fn title(page: &str) -> Option<&str> {
    page.lines().find_map(|line| line.strip_prefix("# "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_navigation_has_every_page_of_the_manual_once() {
        let tree = checkout::root().canonicalize().unwrap();
        let summary = summary(&collect(&tree).unwrap()).unwrap();
        for page in tidy::files(&tree.join("docs")).unwrap().iter().filter(|file| is_markdown(file)) {
            let link = format!("({})", page.strip_prefix(&tree).unwrap().display());
            assert_eq!(summary.matches(&link).count(), 1, "links must lead from the README to {link}");
        }
    }

    #[test]
    fn the_index_of_a_directory_names_pages_by_their_titles() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("0001-seals.md"), "# 1. A seal is stored first\n").unwrap();
        fs::write(directory.path().join("a.yaml"), "# A comment\n").unwrap();
        let index = content(directory.path(), "decisions").unwrap();
        assert!(index.contains("- [1. A seal is stored first](0001-seals.md)\n"), "{index}");
        assert!(index.contains("- [a.yaml](a.yaml)\n"), "{index}");
    }

    #[test]
    fn directories_and_manifests_become_pages() {
        let directory = tempfile::tempdir().unwrap();
        let tree = directory.path().canonicalize().unwrap();
        fs::create_dir(tree.join("examples")).unwrap();
        fs::write(tree.join("examples/a.yaml"), "a: 1\n").unwrap();
        fs::write(tree.join("examples/binary"), [0xff]).unwrap();
        fs::create_dir(tree.join("docs")).unwrap();
        fs::write(tree.join(README), format!("[Index]({INDEX})")).unwrap();
        fs::write(tree.join(INDEX), "| task | pages |\n|---|---|\n| Learn | [All](../examples) |\n").unwrap();
        let files = collect(&tree).unwrap();
        assert!(files[Path::new("examples/index.md")].contains("[a.yaml](a.yaml.md)"));
        assert!(files[Path::new("examples/a.yaml.md")].contains("```yaml\na: 1\n```"));
        let part = "# Learn\n\n- [examples](examples/index.md)\n  - [examples/a.yaml](examples/a.yaml.md)";
        assert!(summary(&files).unwrap().contains(part));
    }
}
