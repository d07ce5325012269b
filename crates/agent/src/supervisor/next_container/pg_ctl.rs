//! Reads the command lines that `pg_upgrade` gives to `pg_ctl`. The real one would start a server that the
//! supervisor does not know.

use std::path::PathBuf;

use anyhow::{Context as _, bail};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PgCtlRequest {
    Start { data: PathBuf, options: Vec<String> },
    Stop,
}

impl PgCtlRequest {
    pub(super) fn parse(args: &[String]) -> anyhow::Result<Self> {
        let (mut data, mut options, mut verb) = (None, Vec::new(), None);
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().with_context(|| format!("{arg} has no value"));
            match arg.as_str() {
                "-D" => data = Some(PathBuf::from(value()?)),
                "-o" => options.extend(split_words(value()?)?),
                // The server logs to the pod's log, and every stop is a fast one.
                "-l" | "-m" => _ = value()?,
                "-w" => {}
                "start" | "stop" => verb = Some(arg.as_str()),
                _ => bail!("the argument {arg} is not supported"),
            }
        }
        match verb.context("only start and stop are supported")? {
            "start" => Ok(Self::Start { data: data.context("-D is missing")?, options }),
            _ => Ok(Self::Stop),
        }
    }
}

/// Splits as the shell would, to which `pg_ctl` passes these options. Nothing is expanded.
fn split_words(text: &str) -> anyhow::Result<Vec<String>> {
    shlex::split(text).context("a quote in the server's options is not closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> anyhow::Result<PgCtlRequest> {
        PgCtlRequest::parse(&split_words(line)?)
    }

    #[test]
    fn the_calls_of_pg_upgrade_are_understood() {
        let start = r#"-w -l "log" -D "/v/pgdata" -o "-b  -c listen_addresses='' -c dir='/a b'" start"#;
        let options = ["-b", "-c", "listen_addresses=", "-c", "dir=/a b"].map(String::from).into();
        assert_eq!(parse(start).unwrap(), PgCtlRequest::Start { data: "/v/pgdata".into(), options });
        assert_eq!(parse(r#"-w -D "/v/pgdata" -o "" -m smart stop"#).unwrap(), PgCtlRequest::Stop);
        for unsupported in ["-D /v promote", "-D /v", "start", "start -D", r#"-D /v -o "'" start"#] {
            assert!(parse(unsupported).is_err(), "{unsupported}");
        }
    }

    #[test]
    fn quotes_and_backslashes_work_as_in_the_shell() {
        assert_eq!(split_words(r#"a\ b '\"' "\"\n" '' $x"#).unwrap(), ["a b", "\\\"", "\"\\n", "", "$x"]);
    }
}
