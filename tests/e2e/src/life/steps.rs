//! The rounds of a run as text, which a person can shorten and `--steps` replays.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum as _;

use super::entry::{Entry, Sign};
use super::table;

pub(super) struct StepsFile {
    pub(super) seed: u64,
    pub(super) has_partner: bool,
    pub(super) rounds: Vec<Round>,
}

#[derive(Clone, Copy)]
pub(super) struct Round {
    pub(super) first: Step,
    pub(super) second: Option<Overlap>,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) entry: &'static Entry,
    /// The seed for the entry's own choices, so that they stay the same when other rounds are removed.
    pub(super) choice: u64,
}

/// What happens while the first step of a round is under way.
#[derive(Clone, Copy)]
pub(super) struct Overlap {
    pub(super) step: Step,
    pub(super) trigger: Trigger,
}

#[derive(Clone, Copy)]
pub(super) enum Trigger {
    On(Sign),
    After(Duration),
}

pub(super) fn find_entry(name: &str) -> Result<&'static Entry> {
    table::entries().find(|entry| entry.name == name).with_context(|| {
        let names: Vec<_> = table::entries().map(|entry| entry.name).collect();
        format!("there is no entry {name}; the table has {}", names.join(", "))
    })
}

impl Round {
    pub(super) fn entries(&self) -> Vec<&'static Entry> {
        std::iter::once(self.first.entry).chain(self.second.map(|second| second.step.entry)).collect()
    }
}

impl fmt::Display for StepsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}{}", self.seed, if self.has_partner { " sites" } else { "" })?;
        self.rounds.iter().try_for_each(|round| writeln!(f, "{round}"))
    }
}

impl FromStr for StepsFile {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let head: Vec<&str> = lines.next().unwrap_or_default().split_whitespace().collect();
        let (["seed", seed] | ["seed", seed, "sites"]) = head[..] else {
            bail!("the steps must begin with a line such as `seed 7` or `seed 7 sites`")
        };
        let rounds = lines.map(|line| Round::from_str(line).with_context(|| format!("read `{line}`")));
        Ok(Self {
            seed: seed.parse().context("read the seed")?,
            has_partner: head.contains(&"sites"),
            rounds: rounds.collect::<Result<_>>()?,
        })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        let Some(Overlap { step, trigger }) = self.second else { return Ok(()) };
        match trigger {
            Trigger::On(sign) => {
                write!(f, " + {step} on {}", sign.to_possible_value().ok_or(fmt::Error)?.get_name())
            }
            Trigger::After(delay) => write!(f, " + {step} after {} ms", delay.as_millis()),
        }
    }
}

impl FromStr for Round {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let second = match words[..] {
            [_] => None,
            [_, "+", step, "on", sign] => {
                let sign = Sign::from_str(sign, false).map_err(|error| anyhow!(error))?;
                Some(Overlap { step: step.parse()?, trigger: Trigger::On(sign) })
            }
            [_, "+", step, "after", delay, "ms"] => {
                let delay = Duration::from_millis(delay.parse()?);
                Some(Overlap { step: step.parse()?, trigger: Trigger::After(delay) })
            }
            _ => bail!("a round is `ENTRY`, `ENTRY + ENTRY on SIGN` or `ENTRY + ENTRY after N ms`"),
        };
        Ok(Self { first: words[0].parse()?, second })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.entry.name, self.choice)
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(word: &str) -> Result<Self> {
        let (name, choice) = word.split_once(':').unwrap_or((word, "0"));
        Ok(Self { entry: find_entry(name)?, choice: choice.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_read_as_they_were_written() {
        let text = "seed 7 sites\nbackup:1\nrestart:2 + pod-deleted:3 on pod-starts\n\
            scale:4 + switchover:5 after 250 ms\n";
        assert_eq!(text.parse::<StepsFile>().unwrap().to_string(), text);
    }

    #[test]
    fn a_person_may_leave_out_rounds_and_choices() {
        let steps: StepsFile = "seed 7\n\n# backup:1\n  restart\n".parse().unwrap();
        assert_eq!(steps.to_string(), "seed 7\nrestart:0\n");
    }

    #[test]
    fn mistakes_are_refused() {
        assert!("backup".parse::<StepsFile>().is_err());
        for line in ["", "nothing", "backup:x", "backup + restart", "backup + restart on sunday"] {
            assert!(line.parse::<Round>().is_err(), "{line}");
        }
    }
}
