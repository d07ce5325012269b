//! Checks that links within the repository lead somewhere: the relative links of Markdown files, and the
//! pages of the manual that other files name, for example in messages, comments and descriptions of fields.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use pulldown_cmark::{Event, LinkType, Options, Parser, Tag, TagEnd};

use super::{files, without_tests};

/// Outside of Markdown, a word that begins with one of these is a link from the root of the repository.
const MANUAL: [&str; 2] = ["docs/", "CHANGELOG.md"];

pub(crate) struct Link {
    /// Where the link begins in its file, in bytes.
    offset: usize,
    /// A path, an anchor after `#`, or both.
    pub(crate) target: String,
}

/// Lists each broken link with its file and line.
pub(super) fn broken(tree: &Path) -> Result<Vec<String>> {
    let mut offenders = Vec::new();
    for file in files(tree)? {
        let Ok(text) = String::from_utf8(fs_err::read(&file)?) else { continue };
        let (base, links) = if is_markdown(&file) {
            (file.parent().unwrap_or(tree), markdown_links(&text))
        } else {
            (tree, mentions(without_tests(&text)))
        };
        for Link { offset, target } in links {
            let (path, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let destination: PathBuf = match path.strip_prefix('/') {
                Some(from_root) => tree.join(from_root),
                None if path.is_empty() => file.clone(),
                None => base.join(path),
            };
            if let Some(problem) = problem(&destination, anchor)? {
                let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
                let name = file.strip_prefix(tree).unwrap_or(&file).display();
                offenders.push(format!("{name}:{line}: {target}: {problem}"));
            }
        }
    }
    Ok(offenders)
}

fn problem(destination: &Path, anchor: &str) -> Result<Option<&'static str>> {
    if !destination.exists() {
        return Ok(Some("no such file"));
    }
    let is_found = anchor.is_empty()
        || (is_markdown(destination) && anchors(&fs_err::read_to_string(destination)?).contains(anchor));
    Ok((!is_found).then_some("no such heading"))
}

pub(crate) fn is_markdown(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}

fn parse(page: &str) -> Parser<'_> {
    Parser::new_ext(page, Options::ENABLE_TABLES)
}

/// The links and images of a page, without those that leave the repository.
pub(crate) fn markdown_links(page: &str) -> Vec<Link> {
    let mut links = Vec::new();
    for (event, range) in parse(page).into_offset_iter() {
        if let Event::Start(Tag::Link { link_type, dest_url, .. } | Tag::Image { link_type, dest_url, .. }) =
            event
            && link_type != LinkType::Email
            && !dest_url.contains(':')
        {
            links.push(Link { offset: range.start, target: dest_url.into_string() });
        }
    }
    links
}

/// The paths into the manual that a source file, chart or manifest contains.
fn mentions(text: &str) -> Vec<Link> {
    let ends_path = |c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c);
    let mut links = Vec::new();
    let mut offset = 0;
    for word in text.split_inclusive(ends_path) {
        let path = word.trim_end_matches(ends_path).trim_end_matches('.').trim_start_matches("../");
        if MANUAL.into_iter().any(|start| path.starts_with(start)) {
            links.push(Link { offset, target: path.to_owned() });
        }
        offset += word.len();
    }
    links
}

/// The anchors that GitHub gives to the headings of a page. It numbers those that repeat, from 1.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut heading = String::new();
    for event in parse(page) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut plain = heading.to_lowercase().replace(' ', "-");
                plain.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
                let (mut anchor, mut repeats) = (plain.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{plain}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Checks a repository that has the page `docs/backup.md` and one more file.
    fn check(name: &str, content: impl AsRef<[u8]>) -> Vec<String> {
        let tree = tempfile::tempdir().unwrap();
        for (name, content) in
            [("docs/backup.md", &b"# Back up\n\n## Limits\n"[..]), (name, content.as_ref())]
        {
            let path = tree.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        broken(tree.path()).unwrap()
    }

    #[test]
    fn links_start_at_their_page() {
        let page = "# Own\n[a](../backup.md#limits) [b](#own) [c](..) [d](/docs/backup.md)\n[e](backup.md)";
        assert_eq!(check("docs/more/page.md", page), ["docs/more/page.md:3: backup.md: no such file"]);
    }

    #[test]
    fn an_anchor_needs_a_heading_in_the_page_that_is_linked() {
        assert_eq!(
            check("README.md", "# Own\n[a](docs/backup.md#own)\n[b](#limits)\n[c](docs#limits)"),
            [
                "README.md:2: docs/backup.md#own: no such heading",
                "README.md:3: #limits: no such heading",
                "README.md:4: docs#limits: no such heading",
            ]
        );
    }

    #[test]
    fn tables_images_and_references_are_checked() {
        let page = "| a |\n|---|\n| [b](b.md) |\n\n![c](c.png)\n[d][e]\n\n[e]: e.md\n";
        assert_eq!(
            check("README.md", page),
            [
                "README.md:3: b.md: no such file",
                "README.md:5: c.png: no such file",
                "README.md:6: e.md: no such file",
            ]
        );
    }

    #[test]
    fn code_and_other_sites_are_not_checked() {
        let page = "`[a](a.md)` [b](https://example.com/b.md) <c@example.com>\n```\n[d](d.md)\n```\n";
        assert_eq!(check("README.md", page), [""; 0]);
        assert_eq!(check("crds/a.yaml", "description: see https://example.com/docs/a.md"), [""; 0]);
    }

    #[test]
    fn headings_become_anchors_as_on_github() {
        let page = "# 1. A pod's `pg_wal`, *half-full*\n## Again\n## Again\n```sh\n# a comment\n```\n";
        assert_eq!(Vec::from_iter(anchors(page)), ["1-a-pods-pg_wal-half-full", "again", "again-1"]);
    }

    #[test]
    fn sources_charts_and_definitions_name_pages_from_the_root() {
        let text = "§ see docs/backup.md#limits.\n\"{why}; see docs/backup.md#gone\"\n(`../../docs/gone.md`)";
        for name in ["crates/a/src/lib.rs", "charts/a/values.yaml", "crds/a.yaml"] {
            assert_eq!(
                check(name, text),
                [
                    format!("{name}:2: docs/backup.md#gone: no such heading"),
                    format!("{name}:3: docs/gone.md: no such file"),
                ]
            );
        }
    }

    #[test]
    fn downloads_builds_and_binary_files_are_not_checked() {
        for name in ["target/doc/a.md", "tests/drivers/node/node_modules/a/README.md", ".git/a.md"] {
            assert_eq!(check(name, "[a](gone.md)"), [""; 0], "{name}");
        }
        assert_eq!(check("tests/sample", b"\xff docs/gone.md"), [""; 0]);
    }
}
