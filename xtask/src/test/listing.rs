//! Asks a test program for its tests. Every program has libtest's command line, and runs one test per process.
//!
//! With libtest-mimic, a test's kind holds tags: `long`, `alone`, and what it needs. libtest has no tags, so a
//! function whose name starts with `timed_` runs alone, and one whose name starts with `long_` is long.

use anyhow::{Result, bail};

use super::case::{TestCase, Tier};
use super::fixtures::Need;
use crate::images::debian;
use crate::workspace::TestProgram;
use crate::{command, servers};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ListedTest {
    pub(super) name: String,
    tags: String,
}

pub(super) fn all(program: &TestProgram) -> Result<Vec<ListedTest>> {
    Ok(parse(&command::output(program.command().arg("--list"))?))
}

/// The tests that plain `cargo test` leaves out.
pub(super) fn ignored(program: &TestProgram) -> Result<Vec<ListedTest>> {
    Ok(parse(&command::output(program.command().args(["--list", "--ignored"]))?))
}

fn parse(list: &str) -> Vec<ListedTest> {
    let tests = list.lines().filter_map(|line| line.strip_suffix(": test")).map(|line| {
        let (tags, name) =
            line.strip_prefix('[').and_then(|rest| rest.split_once("] ")).unwrap_or(("", line));
        ListedTest { name: name.to_owned(), tags: tags.to_owned() }
    });
    tests.collect()
}

fn successor(major: u8) -> Option<u8> {
    debian::majors().filter(|other| *other > major).min()
}

impl ListedTest {
    pub(super) fn has_tag(&self, wanted: &str) -> bool {
        self.tags.split_whitespace().any(|tag| tag == wanted)
    }

    /// The tag `major=17` limits a test to that version, and `upgrades` to those that have a successor.
    pub(super) fn runs_on(&self, major: u8) -> bool {
        self.tags.split_whitespace().all(|tag| match tag.strip_prefix("major=") {
            Some(only) => only.parse() == Ok(major),
            None => tag != "upgrades" || successor(major).is_some(),
        })
    }

    /// With a `major` version, the test runs in the root file system of that PostgreSQL.
    pub(super) fn to_case(&self, program: &TestProgram, major: Option<u8>) -> Result<TestCase> {
        let parts = [major.map(|major| major.to_string()), program.prefix.clone(), Some(self.name.clone())];
        let (program, name) = (program.clone(), self.name.clone());
        let next = major.filter(|_| self.has_tag("upgrades")).and_then(successor);
        let source = self.tags.split_whitespace().find_map(|tag| tag.strip_prefix("source=")?.parse().ok());
        let mut case =
            TestCase::process(&parts.into_iter().flatten().collect::<Vec<_>>().join("::"), move |fixtures| {
                let mut command = match major {
                    Some(major) => program.command_inside(fixtures.servers(major)?)?,
                    None => program.command(),
                };
                if let Some(next) = next {
                    command.env(servers::NEXT_ROOT, &fixtures.servers(next)?.root);
                }
                if let Some(source) = source {
                    command.env(servers::SOURCE_ROOT, fixtures.source(source)?);
                }
                command.args(["--include-ignored", "--nocapture", "--exact", &name]);
                Ok(command)
            });
        case.needs.extend(major.into_iter().chain(next).map(Need::Servers));
        case.is_alone = self.name.split("::").any(|part| part.starts_with("timed_"));
        if self.name.rsplit("::").next().is_some_and(|function| function.starts_with("long_")) {
            case = case.in_tier(Tier::Long);
        }
        for tag in self.tags.split_whitespace() {
            case = match tag.split_once('=').unwrap_or((tag, "")) {
                ("long", _) => case.in_tier(Tier::Long),
                ("alone", _) => case.alone(),
                ("backup-tools", _) => case.needing(Need::BackupTools),
                ("debezium", _) => case.needing(Need::Debezium),
                ("image", name) => case.needing(Need::Image(name.to_owned())),
                ("earlier" | "major" | "upgrades", _) => case,
                ("mc", _) => case.needing(Need::Mc),
                ("package", name) => case.needing(Need::Package(name.to_owned())),
                ("prometheus", _) => case.needing(Need::Prometheus),
                ("regression-tests", _) => case.needing(Need::RegressionTests),
                ("release", _) => case.needing(Need::ReleaseProfile),
                ("released-agent", _) => case.needing(Need::ReleasedAgent),
                ("simulator", _) => case.needing(Need::Simulators { profile: "release" }),
                ("source", major) => case.needing(Need::Source(major.parse()?)),
                ("stacks", _) => case.needing(Need::Stacks),
                _ => bail!("the test {} has the unknown tag {tag}", self.name),
            };
        }
        Ok(case)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_of_libtest_and_of_libtest_mimic_are_read() {
        let test = |name: &str, tags: &str| ListedTest { name: name.into(), tags: tags.into() };
        let list = "a::b: test\n[long image=s3] c: test\n\n2 tests, 0 benchmarks\n";
        assert_eq!(parse(list), [test("a::b", ""), test("c", "long image=s3")]);
    }
}
