//! A model of one PostgreSQL backend: its protocol and its transactions. `tests/proxy_faithful` compares it with
//! real servers.

mod internal;
mod log;
mod state;
mod statements;

use std::collections::BTreeMap;

pub use internal::Internal;
pub use state::{Durability, Migration, Store, VIEWS_NOTIFICATION};
use state::{Portal, Prepared, Transaction, Undoable};

use crate::protocol::Message;
use crate::sql::{self, Sql};

/// A SQLSTATE.
type Failure = &'static str;

/// PostgreSQL sends its output when this much has gathered.
const SEND_BUFFER: usize = 8192;

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent parts of a session")]
pub struct Backend {
    version: String,
    now: Undoable,
    transaction: Option<Transaction>,
    prepared: BTreeMap<String, Prepared>,
    portals: BTreeMap<String, Portal>,
    advisory_locks: u32,
    /// In this request.
    has_changed_locks: bool,
    listening: bool,
    loaded: bool,
    notified: bool,
    /// The client's messages are ignored until Sync.
    skipping: bool,
    /// The tag of the message that started a `COPY FROM STDIN`, and the data so far.
    copying: Option<(u8, Vec<u8>)>,
    cancelled: bool,
    /// The next commit of rows stops waiting for its standbys.
    pub cancels_wait: bool,
    /// The transaction of the proxy's last ticket had no id yet.
    pub ticket_lacks_id: bool,
    /// The proxy's last census was cancelled.
    is_uncounted: bool,
    reported: Vec<(Vec<u8>, Vec<u8>)>,
    answers: Vec<Message>,
    flush: bool,
    unsent: Vec<u8>,
    /// What the model was sent and does not understand. It fails the test, because a real server might.
    pub confusion: Option<String>,
}

impl Backend {
    /// Each run has another minor version, so that a reported parameter differs.
    pub fn new(run: u64) -> Self {
        let mut backend = Self { version: format!("18.{run}"), ..Self::default() };
        backend.reported = backend.parameters();
        backend
    }

    /// The settings that are reported by `ParameterStatus`.
    pub fn parameters(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let superuser = if self.now.setting("role") == "none" { "on" } else { "off" };
        ["application_name", "client_encoding", "session_authorization", "standard_conforming_strings"]
            .map(|name| (name, self.now.setting(name)))
            .into_iter()
            .chain([("is_superuser", superuser), ("server_version", &self.version)])
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Whether the session has something that no other connection can have, now or when its transaction began.
    /// So has one whose census has failed.
    pub fn is_pinned(&self) -> bool {
        let states = self.transaction.iter().map(|transaction| &transaction.start).chain([&self.now]);
        self.is_uncounted
            || self.advisory_locks > 0
            || self.listening
            || states.into_iter().any(|state| state.temporary_table || state.held_cursor)
    }

    pub fn has_statement(&self, name: &str) -> bool {
        self.prepared.contains_key(name)
    }

    /// The next statement fails, unless the request ends first.
    pub fn cancel(&mut self) {
        self.cancelled = true;
    }

    /// Like [`Self::answer`], but returns only the bytes that leave the server's buffer.
    pub fn receive(&mut self, message: &Message, store: &mut Store) -> Vec<u8> {
        for answer in self.answer(message, store) {
            answer.write_to(&mut self.unsent);
        }
        let whole_buffers = self.unsent.len() / SEND_BUFFER * SEND_BUFFER;
        let count = if std::mem::take(&mut self.flush) { self.unsent.len() } else { whole_buffers };
        self.unsent.drain(..count).collect()
    }

    /// The last bytes of a backend that is terminated.
    pub fn terminate(&mut self, sqlstate: &str) -> Vec<u8> {
        Message::report("FATAL", sqlstate).write_to(&mut self.unsent);
        std::mem::take(&mut self.unsent)
    }

    pub fn answer(&mut self, message: &Message, store: &mut Store) -> Vec<Message> {
        if let Some((started_by, data)) = self.copying.take() {
            self.continue_copy(message, started_by, data, store);
        } else if !self.skipping || message.tag == b'S' {
            let result = self.dispatch(message, store);
            self.conclude(message.tag, result);
        }
        std::mem::take(&mut self.answers)
    }

    /// Answers `message` with an error from outside, instead of running it. It may not have arrived at a server.
    pub fn refuse(&mut self, message: &Message, sqlstate: Failure, has_arrived: bool) -> Vec<Message> {
        let started_by = self.copying.take().map_or(message.tag, |(tag, _)| tag);
        if message.tag == b'Q' && has_arrived {
            self.prepared.remove("");
        }
        let mut fields = message.reader();
        if (message.tag, fields.take(1)) == (b'D', b"S")
            && let Some(prepared) = self.prepared.get_mut(&fields.text())
        {
            prepared.added_columns = None;
        }
        self.conclude(started_by, Err(sqlstate));
        std::mem::take(&mut self.answers)
    }

    /// Undoes the whole transaction, as a new connection does. A block stays open if `keep_block` is set.
    pub fn lose_transaction(&mut self, keep_block: bool) {
        let transaction = self.begin();
        transaction.savepoints.clear();
        transaction.is_block = keep_block;
        self.portals.clear();
    }

    fn dispatch(&mut self, message: &Message, store: &mut Store) -> Result<(), Failure> {
        let mut fields = message.reader();
        if matches!(message.tag, b'Q' | b'P' | b'B' | b'D' | b'E') {
            self.begin();
        }
        match message.tag {
            b'Q' => self.query(&fields.text(), store)?,
            b'P' => self.parse(&fields.text(), &fields.text(), store)?,
            b'B' => {
                let (portal, statement) = (fields.text(), fields.text());
                let formats = fields.number(2);
                fields.take(2 * formats);
                self.bind(portal, &statement, fields.values(), store)?;
            }
            b'D' => self.describe(fields.take(1) == b"S", &fields.text(), store)?,
            b'E' => self.execute(&fields.text(), fields.number(4), store)?,
            b'C' => {
                if fields.take(1) == b"S" {
                    self.prepared.remove(&fields.text());
                } else {
                    self.portals.remove(&fields.text());
                }
                self.answers.push(Message::new(b'3'));
            }
            b'H' => self.flush = true,
            b'S' => {
                self.skipping = false;
                self.commit_implicit(store)?;
            }
            b'd' | b'c' | b'f' | b'X' => {}
            _ => self.confusion = Some(message.to_string()),
        }
        Ok(())
    }

    /// Reports an error, and `ReadyForQuery` if the message with this tag ends a request.
    fn conclude(&mut self, tag: u8, result: Result<(), Failure>) {
        if let Err(sqlstate) = result {
            self.abort();
            self.answers.push(Message::report("ERROR", sqlstate));
            self.flush = true;
            self.skipping = !matches!(tag, b'Q' | b'S');
        }
        if !matches!(tag, b'Q' | b'S') || self.copying.is_some() {
            return;
        }
        if std::mem::take(&mut self.notified) {
            self.answers.push(Message::new(b'A').long(1).text("news").text(""));
        }
        let parameters = self.parameters();
        for (name, value) in parameters.iter().filter(|parameter| !self.reported.contains(parameter)) {
            self.answers.push(Message::new(b'S').text(name).text(value));
        }
        self.reported = parameters;
        let status = self.transaction.as_ref().map_or("I", |block| if block.failed { "E" } else { "T" });
        self.answers.push(Message::new(b'Z').bytes(status));
        (self.flush, self.cancelled, self.has_changed_locks) = (true, false, false);
    }

    fn query(&mut self, text: &str, store: &mut Store) -> Result<(), Failure> {
        self.prepared.remove("");
        let statements = self.read(text)?;
        if statements.is_empty() {
            self.answers.push(Message::new(b'I'));
        }
        for (index, sql) in statements.iter().enumerate() {
            self.begin();
            self.portals.remove("");
            self.analyze(sql, store)?;
            plan(sql)?;
            if let Some(description) = self.row_description(sql, store) {
                self.answers.push(description);
            }
            let (rows, tag) = self.perform(sql, &[], statements.len() > 1, store)?;
            if *sql == Sql::CopyIn {
                self.copying = Some((b'Q', Vec::new()));
                return Ok(());
            }
            self.answers.extend(rows.iter().map(|row| Message::new(b'D').values(row)));
            if index + 1 == statements.len() {
                self.commit_implicit(store)?;
            }
            self.complete(&tag, rows.len());
        }
        self.commit_implicit(store)
    }

    fn read(&mut self, text: &str) -> Result<Vec<Sql>, Failure> {
        sql::parse(text).ok_or_else(|| {
            if text != session::internal::FAIL {
                self.confusion = Some(text.to_owned());
            }
            "42601"
        })
    }

    fn parse(&mut self, name: &str, text: &str, store: &Store) -> Result<(), Failure> {
        if name.is_empty() {
            self.prepared.remove("");
        }
        let mut statements = self.read(text)?;
        let sql = statements.pop().unwrap_or(Sql::Empty);
        if !statements.is_empty() {
            return Err("42601");
        }
        if sql != Sql::Empty {
            self.analyze(&sql, store)?;
        }
        self.prepare(name, Prepared { sql, source: None, added_columns: Some(store.added_columns) })?;
        self.answers.push(Message::new(b'1'));
        Ok(())
    }

    fn prepare(&mut self, name: &str, prepared: Prepared) -> Result<(), Failure> {
        if self.prepared.contains_key(name) {
            return Err("42P05");
        }
        self.prepared.insert(name.to_owned(), prepared);
        Ok(())
    }

    fn bind(
        &mut self,
        portal: String,
        statement: &str,
        values: Vec<String>,
        store: &Store,
    ) -> Result<(), Failure> {
        let prepared = self.prepared.get(statement).ok_or("26000")?;
        self.analyze(&prepared.sql, store)?;
        if !portal.is_empty() && self.portals.contains_key(&portal) {
            return Err("42P03");
        }
        revalidate(prepared, store)?;
        plan(&prepared.sql)?;
        self.portals.insert(portal, Portal { sql: prepared.sql.clone(), values, rest: None });
        self.answers.push(Message::new(b'2'));
        Ok(())
    }

    fn describe(&mut self, is_statement: bool, name: &str, store: &Store) -> Result<(), Failure> {
        let sql = if is_statement {
            &self.prepared.get(name).ok_or("26000")?.sql
        } else {
            &self.portals.get(name).ok_or("34000")?.sql
        };
        let description = self.row_description(sql, store);
        if self.has_failed() && description.is_some() {
            return Err("25P02");
        }
        if is_statement {
            let types: &[usize] = match sql {
                Sql::Echo => &[25],
                Sql::Insert { value: None, .. } => &[23],
                _ => &[],
            };
            let count = Message::new(b't').short(types.len());
            self.answers.push(types.iter().fold(count, |so_far, oid| so_far.long(*oid)));
            revalidate(&self.prepared[name], store)?;
        }
        self.answers.push(description.unwrap_or(Message::new(b'n')));
        Ok(())
    }

    fn execute(&mut self, name: &str, limit: usize, store: &mut Store) -> Result<(), Failure> {
        let portal = self.portals.get(name).ok_or("34000")?.clone();
        if portal.sql == Sql::Empty {
            self.answers.push(Message::new(b'I'));
            return Ok(());
        }
        self.analyze(&portal.sql, store)?;
        let (mut rows, tag) = match portal.rest {
            Some(rest) => (rest, "SELECT".to_owned()),
            None => self.perform(&portal.sql, &portal.values, false, store)?,
        };
        if portal.sql == Sql::CopyIn {
            self.copying = Some((b'E', Vec::new()));
            return Ok(());
        }
        let suspended = limit > 0 && rows.len() >= limit;
        let rest = rows.split_off(if suspended { limit } else { rows.len() });
        self.answers.extend(rows.iter().map(|row| Message::new(b'D').values(row)));
        if let Some(portal) = self.portals.get_mut(name) {
            portal.rest = Some(rest);
        }
        if suspended {
            self.answers.push(Message::new(b's'));
        } else {
            self.complete(&tag, rows.len());
        }
        Ok(())
    }

    fn complete(&mut self, tag: &str, rows: usize) {
        let tag = if tag == "SELECT" { format!("SELECT {rows}") } else { tag.to_owned() };
        self.answers.push(Message::new(b'C').text(tag));
    }

    fn continue_copy(&mut self, message: &Message, started_by: u8, mut data: Vec<u8>, store: &mut Store) {
        let result = match message.tag {
            b'd' if message.body.starts_with(b"bad") => Err("22P02"),
            b'd' | b'H' | b'S' => {
                data.extend_from_slice(&message.body);
                self.copying = Some((started_by, data));
                return;
            }
            b'c' => {
                let data = String::from_utf8_lossy(&data);
                self.now.rows.extend(data.lines().filter_map(|line| line.trim().parse::<u32>().ok()));
                let result = if started_by == b'Q' { self.commit_implicit(store) } else { Ok(()) };
                result.map(|()| self.complete(&format!("COPY {}", data.lines().count()), 0))
            }
            b'f' => Err("57014"),
            _ => {
                self.confusion = Some(format!("{message} during COPY"));
                Err("08P01")
            }
        };
        self.conclude(started_by, result);
    }

    fn has_failed(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.failed)
    }

    pub fn in_block(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.is_block)
    }

    fn begin(&mut self) -> &mut Transaction {
        self.transaction.get_or_insert_with(|| Transaction {
            start: self.now.clone(),
            savepoints: Vec::new(),
            xid: None,
            is_block: false,
            failed: false,
        })
    }

    /// Nobody can tell that the transaction gets its id only now, and not at its first write. It keeps the id
    /// after `ROLLBACK TO`.
    fn xid(&mut self, store: &mut Store) -> Option<u64> {
        let has_written = !self.now.rows.is_empty() || self.now.violates_constraint;
        let assign = || if store.logs_late { store.log.assign_xid() } else { store.log.begin() };
        let xid = &mut self.begin().xid;
        *xid = xid.or_else(|| has_written.then(assign));
        *xid
    }

    fn commit_implicit(&mut self, store: &mut Store) -> Result<(), Failure> {
        if self.in_block() { Ok(()) } else { self.commit(store) }
    }

    fn commit(&mut self, store: &mut Store) -> Result<(), Failure> {
        if self.now.violates_constraint {
            self.roll_back();
            return Err("23505");
        }
        if let Some(xid) = self.xid(store) {
            store.log.commit(xid);
            if !self.now.rows.is_empty() && std::mem::take(&mut self.cancels_wait) {
                let fields = Message::new(b'N').text("SWARNING").text("VWARNING").text("C01000");
                self.answers.push(fields.text("Mcanceling wait").text("RSyncRepWaitForLSN").text(""));
                self.flush = true;
            }
        } else if self.now.notify.is_some() {
            // `NOTIFY` takes its id only in the commit.
            let xid = store.log.assign_xid();
            store.log.commit(xid);
        }
        store.ledger.append(&mut self.now.rows);
        store.ledger.extend(self.now.notify);
        self.listening = self.now.listen.take().unwrap_or(self.listening);
        self.notified |= self.now.notify.take().is_some() && self.listening;
        self.now.local_settings.clear();
        self.now.read_only = false;
        self.transaction = None;
        self.portals.clear();
        Ok(())
    }

    fn roll_back(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            self.now = transaction.start;
        }
        self.portals.clear();
    }

    /// What an error does to the transaction.
    fn abort(&mut self) {
        match &mut self.transaction {
            Some(block) if block.is_block => {
                block.failed = true;
                self.now = block.savepoints.last().unwrap_or(&block.start).clone();
            }
            _ => self.roll_back(),
        }
    }
}

fn revalidate(prepared: &Prepared, store: &Store) -> Result<(), Failure> {
    if prepared.sql == Sql::Shape && prepared.added_columns.is_some_and(|added| added != store.added_columns)
    {
        Err("0A000")
    } else {
        Ok(())
    }
}

/// The errors that PostgreSQL finds before it describes a portal.
fn plan(sql: &Sql) -> Result<(), Failure> {
    if *sql == Sql::DivideByZero { Err("22012") } else { Ok(()) }
}
