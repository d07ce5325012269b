//! The two things that a session can be connected to: the model, and a real server.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use proxy_sim::backend::{Backend, Migration, Store};
use proxy_sim::protocol::{Framer, Message, list};
use proxy_sim::sql;
use session::Parameters;

const PATIENCE: Duration = Duration::from_secs(60);

/// It has one connection at a time.
pub(crate) trait Server {
    fn connect(&mut self) -> Parameters;
    fn write(&mut self, bytes: &[u8]);
    /// Waits for at least one byte.
    fn read(&mut self) -> Vec<u8>;
    fn migrate(&mut self, migration: Migration);
}

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) store: Store,
    backend: Backend,
    framer: Framer,
    unread: Vec<u8>,
}

impl Server for Model {
    fn connect(&mut self) -> Parameters {
        (self.backend, self.framer, self.unread) = (Backend::new(1), Framer::default(), Vec::new());
        self.backend.parameters()
    }

    fn write(&mut self, bytes: &[u8]) {
        self.framer.push(bytes);
        while let Some(message) = self.framer.pop() {
            self.unread.extend(self.backend.receive(&message, &mut self.store));
        }
        assert_eq!(self.backend.confusion, None);
    }

    fn read(&mut self) -> Vec<u8> {
        assert!(!self.unread.is_empty(), "the model has no answer");
        std::mem::take(&mut self.unread)
    }

    fn migrate(&mut self, migration: Migration) {
        self.store.migrate(migration);
    }
}

/// A thread reads, so that a large write cannot wait for a server that waits for us.
struct Socket {
    stream: UnixStream,
    chunks: Receiver<Vec<u8>>,
}

impl Socket {
    fn log_in(path: &Path, startup: &[(&str, &str)]) -> (Self, Parameters) {
        let stream = UnixStream::connect(path).unwrap();
        let (mut reader, (sender, chunks)) = (stream.try_clone().unwrap(), channel());
        std::thread::spawn(move || {
            let mut buffer = vec![0; 16 * 1024];
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                let _ = sender.send(buffer[..count].to_vec());
            }
        });
        let mut socket = Self { stream, chunks };
        let version = Message::new(0).short(3).short(0);
        let mut bytes = Vec::new();
        startup
            .iter()
            .fold(version, |so_far, (name, value)| so_far.text(name).text(value))
            .text("")
            .write_to(&mut bytes);
        // The startup message has no tag.
        let answers = socket.exchange(&bytes[1..]);
        let parameters = answers.iter().filter(|answer| answer.tag == b'S').map(|answer| {
            let mut fields = answer.body.split(|byte| *byte == 0).map(<[u8]>::to_vec);
            (fields.next().unwrap(), fields.next().unwrap())
        });
        (socket, parameters.collect())
    }

    fn read(&self) -> Vec<u8> {
        self.chunks.recv_timeout(PATIENCE).expect("the server has no answer")
    }

    /// Reads up to `ReadyForQuery`, and expects no error.
    fn exchange(&mut self, bytes: &[u8]) -> Vec<Message> {
        self.stream.write_all(bytes).unwrap();
        let (mut framer, mut answers) = (Framer::default(), Vec::<Message>::new());
        while answers.last().is_none_or(|last| last.tag != b'Z') {
            framer.push(&self.read());
            answers.extend(std::iter::from_fn(|| framer.pop()));
            assert!(answers.iter().all(|answer| answer.tag != b'E'), "{}", list(&answers));
        }
        answers
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}

/// A PostgreSQL of its own, in a temporary directory. Its superuser is `app`.
pub(crate) struct Real {
    directory: tempfile::TempDir,
    admin: Socket,
    connection: Option<Socket>,
    /// The parameters of the next login.
    pub(crate) startup: Vec<(&'static str, &'static str)>,
}

fn program(name: &str) -> Command {
    let directories =
        std::env::var_os("MATRIARCH_POSTGRES").expect("run this with `cargo xtask test postgres`");
    Command::new(std::env::split_paths(&directories).next().unwrap().join(name))
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn socket_in(directory: &Path) -> PathBuf {
    directory.join(".s.PGSQL.5432")
}

impl Real {
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (home, data) = (directory.path(), directory.path().join("data"));
        succeed(
            program("initdb")
                .args(["-U", "app", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"])
                .arg(&data),
        );
        let options = format!("-c listen_addresses= -c fsync=off -k {}", home.display());
        succeed(
            program("pg_ctl")
                .args(["start", "-t", "300", "-o", &options, "-l"])
                .arg(home.join("log"))
                .arg("-D")
                .arg(&data),
        );
        let startup = vec![("user", "app"), ("database", "postgres"), ("application_name", "sim")];
        let (admin, _) = Socket::log_in(&socket_in(home), &startup);
        Self { directory, admin, connection: None, startup }
    }

    /// Runs statements on a connection of their own. Returns the first column of each row.
    pub(crate) fn administer(&mut self, text: &str) -> Vec<String> {
        let mut bytes = Vec::new();
        Message::query(text).write_to(&mut bytes);
        let rows = self.admin.exchange(&bytes).into_iter().filter(|answer| answer.tag == b'D');
        rows.map(|row| row.reader().values().remove(0)).collect()
    }

    /// How many errors in the server's log contain `text`.
    pub(crate) fn count_logged_errors(&self, text: &str) -> usize {
        let log = std::fs::read(self.directory.path().join("log")).unwrap();
        String::from_utf8_lossy(&log)
            .lines()
            .filter(|line| line.contains("ERROR:") && line.contains(text))
            .count()
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
    }
}

impl Drop for Real {
    fn drop(&mut self) {
        let _ = program("pg_ctl")
            .args(["stop", "-m", "immediate", "-D"])
            .arg(self.directory.path().join("data"))
            .output();
    }
}

impl Server for Real {
    fn connect(&mut self) -> Parameters {
        self.disconnect();
        let (socket, parameters) = Socket::log_in(&socket_in(self.directory.path()), &self.startup);
        self.connection = Some(socket);
        parameters
    }

    fn write(&mut self, bytes: &[u8]) {
        self.connection.as_mut().unwrap().stream.write_all(bytes).unwrap();
    }

    fn read(&mut self) -> Vec<u8> {
        self.connection.as_ref().unwrap().read()
    }

    fn migrate(&mut self, migration: Migration) {
        let added = self.administer("SELECT relnatts FROM pg_class WHERE relname = 'shape'").remove(0);
        let add_column = format!("ALTER TABLE shape ADD c{added} int DEFAULT 1");
        self.administer(if migration == Migration::AddColumn { &add_column } else { sql::CREATE_FUNCTION });
    }
}
