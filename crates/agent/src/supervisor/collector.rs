//! Reads the two files of PostgreSQL's logging collector, which are named pipes.
//!
//! Only the collector keeps clients from forging records. On standard error, the names in `log_line_prefix` are
//! not escaped, and long messages of different processes can mix.
//!
//! Ordinary log files could fill a volume.

mod record;
mod splitter;

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use postgres::server::log_line::{self, LogLine};
use rustix::event::{PollFd, PollFlags};
use rustix::fs::{CWD, Mode, OFlags};

use super::log_pipe::{self, LineSplitter};
use super::output::Output;
use super::start_errors::StartErrors;
pub(super) use record::PostgresRecord;
use splitter::RecordSplitter;

const TEXT_FILE: &str = "postgres.log";
/// PostgreSQL derives this name from [`TEXT_FILE`].
const JSON_FILE: &str = "postgres.json";

#[derive(Debug)]
pub(super) struct Collector {
    directory: PathBuf,
    /// The link in `/proc/PID/fd` to the standard error with which the postmaster starts.
    first_stderr: PathBuf,
    json: OwnedFd,
    records: RecordSplitter,
    /// What libraries and programs, such as `archive_command`, print.
    text: OwnedFd,
    lines: LineSplitter,
}

impl Collector {
    pub(super) fn create(directory: &Path, first_stderr: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        Ok(Self {
            directory: directory.canonicalize()?,
            first_stderr,
            json: create_pipe(&directory.join(JSON_FILE))?,
            records: RecordSplitter::default(),
            text: create_pipe(&directory.join(TEXT_FILE))?,
            lines: LineSplitter::default(),
        })
    }

    /// These parameters stay out of the configuration files, which are also read where nobody reads the pipes.
    pub(super) fn postmaster_arguments(&self) -> [String; 6] {
        [
            "--logging_collector=on".to_owned(),
            "--log_destination=jsonlog".to_owned(),
            format!("--log_directory={}", self.directory.display()),
            format!("--log_filename={TEXT_FILE}"),
            "--log_rotation_age=0".to_owned(),
            "--log_rotation_size=0".to_owned(),
        ]
    }

    /// Whether this child of the postmaster is the collector. A backend could imitate its process title.
    pub(super) fn is_process(&self, pid: i32) -> bool {
        let files = PathBuf::from(format!("/proc/{pid}/fd"));
        // The standard error of every backend is a pipe to the collector. A restarted collector has none.
        let is_no_backend = fs::read_link(files.join("2"))
            .is_ok_and(|stderr| stderr == self.first_stderr || stderr == Path::new("/dev/null"));
        let json = self.directory.join(JSON_FILE);
        let is_json = |file: fs::DirEntry| fs::read_link(file.path()).is_ok_and(|link| link == json);
        is_no_backend && fs::read_dir(files).is_ok_and(|files| files.flatten().any(is_json))
    }

    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        fds.extend([&self.json, &self.text].map(|pipe| PollFd::new(pipe, PollFlags::IN)));
    }

    pub(super) fn forward(&mut self, is_terse: bool, start_errors: &mut StartErrors, output: &mut Output) {
        for line in self.lines.split(&log_pipe::read(&self.text)) {
            // During the start, PostgreSQL writes a few messages to both files.
            if !matches!(log_line::parse(&line), LogLine::Message { .. }) {
                start_errors.observe(&LogLine::Other(&line));
                PostgresRecord::from_text(&line).write(is_terse, output);
            }
        }
        for line in self.records.split(&log_pipe::read(&self.json)) {
            let Some(record) = PostgresRecord::from_json(&line.json, line.is_truncated) else {
                output.count_dropped_line();
                continue;
            };
            for text in ["message", "detail", "hint", "context"].map(|name| record.field(name)) {
                let [backend, sqlstate, severity] =
                    ["backend", "sqlstate", "severity"].map(|name| record.field(name));
                start_errors.observe_message(
                    backend,
                    sqlstate,
                    severity,
                    text.lines().next().unwrap_or_default(),
                );
            }
            record.write(is_terse, output);
        }
    }
}

fn create_pipe(path: &Path) -> io::Result<OwnedFd> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    rustix::fs::mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR)?;
    // A pipe without a writer would wake `poll` all the time, so open it for writing too.
    let pipe = rustix::fs::open(path, OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    // A tool that reads `pg_current_logfile()` would take the records away.
    rustix::fs::fchmod(&pipe, Mode::WUSR)?;
    log_pipe::enlarge(&pipe);
    Ok(pipe)
}
