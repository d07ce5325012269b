//! What each statement of the vocabulary does.

use super::state::{NOTIFICATION, Prepared, VIEWS_NOTIFICATION};
use super::{Backend, Failure, Internal, Store};
use crate::protocol::Message;
use crate::sql::Sql;

pub(super) type Rows = Vec<Vec<String>>;

fn single(value: impl Into<String>) -> (Rows, String) {
    (vec![vec![value.into()]], "SELECT".to_owned())
}

pub(super) fn boolean(value: bool) -> &'static str {
    if value { "t" } else { "f" }
}

impl Backend {
    /// The errors that PostgreSQL finds while it parses.
    pub(super) fn analyze(&self, sql: &Sql, store: &Store) -> Result<(), Failure> {
        match sql {
            _ if self.has_failed() && !sql.leaves_failure() => Err("25P02"),
            Sql::Enter(_) if !store.has_function => Err("42883"),
            _ => Ok(()),
        }
    }

    pub(super) fn row_description(&self, sql: &Sql, store: &Store) -> Option<Message> {
        let columns = match sql {
            Sql::Execute(name) => return self.row_description(&self.prepared.get(name)?.sql, store),
            Sql::Shape => 1 + store.added_columns,
            Sql::Internal(internal) => internal.columns(),
            Sql::Constant(_)
            | Sql::Echo
            | Sql::Rows { .. }
            | Sql::Probe
            | Sql::Count
            | Sql::WritingView
            | Sql::NotifyingView
            | Sql::SettingView
            | Sql::DivideByZero
            | Sql::Insert { returning: Some(_), .. }
            | Sql::SetConfig { .. }
            | Sql::Enter(_)
            | Sql::Show(_)
            | Sql::Lock
            | Sql::Unlock
            | Sql::UnlockAll => 1,
            _ => return None,
        };
        let column =
            |so_far: Message, _| so_far.text("c").long(0).short(0).long(25).bytes([0xff; 6]).short(0);
        Some((0..columns).fold(Message::new(b'T').short(columns), column))
    }

    /// Returns the rows and the command tag. `is_one_of_several` refers to the statements of a simple Query.
    pub(super) fn perform(
        &mut self,
        sql: &Sql,
        values: &[String],
        is_one_of_several: bool,
        store: &mut Store,
    ) -> Result<(Rows, String), Failure> {
        if *sql == Sql::Internal(Internal::Census) {
            self.is_uncounted = self.cancelled;
        }
        // A cancel request can also hit a real statement just after it has taken a lock. The judge cannot follow that.
        self.has_changed_locks |= matches!(sql, Sql::Lock | Sql::Unlock);
        let is_instant = sql.begins_or_ends_block()
            || *sql == Sql::Internal(Internal::ReadOnly)
            || *sql == Sql::Internal(Internal::Ticket) && self.has_changed_locks;
        if !is_instant && !is_one_of_several && std::mem::take(&mut self.cancelled) {
            return Err("57014");
        }
        if *sql == Sql::Internal(Internal::Guard) && self.xid(store).is_some() {
            return Err("42704");
        }
        let parameter = values.first().map_or("", String::as_str);
        Ok(match sql {
            Sql::Constant(number) => single(number),
            Sql::Echo => single(parameter),
            Sql::Rows { width, rows } => (vec![vec!["x".repeat(*width)]; *rows], "SELECT".to_owned()),
            Sql::Probe => single(self.probe()),
            Sql::Count => single((store.rows().count() + self.now.rows.len()).to_string()),
            Sql::Shape => (vec![vec!["1".to_owned(); 1 + store.added_columns]], "SELECT".to_owned()),
            Sql::WritingView => {
                self.write(0)?;
                single("0")
            }
            Sql::NotifyingView => {
                self.now.notify.get_or_insert(VIEWS_NOTIFICATION);
                single("")
            }
            Sql::SettingView => {
                self.now.set("app.entered", Some("viewed"));
                single("viewed")
            }
            Sql::Insert { value, returning } => {
                self.write(value.or(parameter.parse().ok()).ok_or("22P02")?)?;
                (returning.iter().map(|width| vec!["x".repeat(*width)]).collect(), "INSERT 0 1".to_owned())
            }
            Sql::SetConfig { name, value, .. } => {
                self.now.set(name, Some(value));
                single(value)
            }
            Sql::Enter(value) => {
                self.now.set("app.entered", Some(value));
                single(value)
            }
            Sql::Show(name) => (single(self.now.setting(name)).0, "SHOW".to_owned()),
            Sql::Execute(name) => {
                let sql = self.prepared.get(name).ok_or("26000")?.sql.clone();
                self.perform(&sql, &[], is_one_of_several, store)?
            }
            Sql::Lock => {
                self.advisory_locks += 1;
                single("")
            }
            Sql::Unlock => {
                let held = self.advisory_locks > 0;
                self.advisory_locks -= u32::from(held);
                self.warn_unless(held, "01000");
                single(boolean(held))
            }
            Sql::UnlockAll => {
                self.advisory_locks = 0;
                single("")
            }
            Sql::Internal(internal) => (self.perform_internal(*internal, values, store), "SELECT".to_owned()),
            _ => {
                let tag = match self.control_transaction(sql, store)? {
                    Some(tag) => tag,
                    None => self.perform_utility(sql, self.in_block() || is_one_of_several, store)?,
                };
                (Vec::new(), tag.to_owned())
            }
        })
    }

    /// Returns the command tag, or `None` if the statement is of another kind.
    fn control_transaction(&mut self, sql: &Sql, store: &mut Store) -> Result<Option<&'static str>, Failure> {
        let in_block = self.in_block();
        Ok(Some(match sql {
            Sql::Begin { read_only } => {
                self.warn_unless(!in_block, "25001");
                self.begin().is_block = true;
                self.now.read_only |= read_only;
                "BEGIN"
            }
            Sql::Commit { chain: true } | Sql::Savepoint | Sql::Release | Sql::RollbackTo if !in_block => {
                return Err("25P01");
            }
            Sql::Commit { .. } | Sql::Rollback => {
                self.warn_unless(in_block, "25P01");
                let (commits, read_only) = (*sql != Sql::Rollback && !self.has_failed(), self.now.read_only);
                if commits {
                    self.commit(store)?;
                } else {
                    self.roll_back();
                }
                if *sql == (Sql::Commit { chain: true }) {
                    self.begin().is_block = true;
                    self.now.read_only = read_only;
                }
                if commits { "COMMIT" } else { "ROLLBACK" }
            }
            Sql::Savepoint => {
                let now = self.now.clone();
                self.begin().savepoints.push(now);
                "SAVEPOINT"
            }
            Sql::Release => {
                self.begin().savepoints.pop().ok_or("3B001")?;
                "RELEASE"
            }
            Sql::RollbackTo => {
                self.now = self.begin().savepoints.last().ok_or("3B001")?.clone();
                self.begin().failed = false;
                // If a query of the proxy has failed, its portal is newer than the savepoint.
                self.portals.retain(|name, _| name.as_bytes() != session::internal::NAME);
                "ROLLBACK"
            }
            _ => return Ok(None),
        }))
    }

    fn perform_utility(
        &mut self,
        sql: &Sql,
        in_block: bool,
        store: &mut Store,
    ) -> Result<&'static str, Failure> {
        Ok(match sql {
            Sql::CommitInside(_) if in_block => {
                return Err(if self.now.read_only { "25006" } else { "2D000" });
            }
            Sql::DeferredViolation | Sql::CopyIn | Sql::CreateFunction | Sql::CreateTemp | Sql::DropTemp
                if self.now.read_only =>
            {
                return Err("25006");
            }
            Sql::CreateFunction | Sql::Load if self.now.setting("role") != "none" => return Err("42501"),
            Sql::DeferredViolation => {
                self.now.violates_constraint = true;
                "INSERT 0 2"
            }
            Sql::CommitInside(value) => {
                self.write(*value)?;
                self.commit(store)?;
                self.begin();
                "DO"
            }
            Sql::CopyIn => {
                self.answers.push(Message::new(b'G').bytes([0]).short(1).short(0));
                self.flush = true;
                "COPY"
            }
            Sql::CopyOut => {
                self.answers.push(Message::new(b'H').bytes([0]).short(1).short(0));
                self.answers.extend(["1\n", "2\n", "3\n"].map(|line| Message::new(b'd').bytes(line)));
                self.answers.push(Message::new(b'c'));
                "COPY 3"
            }
            Sql::CreateFunction => {
                store.has_function = true;
                "CREATE FUNCTION"
            }
            Sql::Prepare { name, statement, source } => {
                let (sql, source) = ((**statement).clone(), Some(source.clone()));
                self.prepare(name, Prepared { sql, source, added_columns: Some(store.added_columns) })?;
                "PREPARE"
            }
            Sql::Deallocate(Some(name)) => {
                self.prepared.remove(name).ok_or("26000")?;
                "DEALLOCATE"
            }
            Sql::Deallocate(None) => {
                self.prepared.retain(|name, _| name.is_empty());
                "DEALLOCATE ALL"
            }
            Sql::DiscardAll if in_block => return Err("25001"),
            Sql::DiscardAll => {
                self.prepared.retain(|name, _| name.is_empty());
                self.now.settings.clear();
                self.close_cursor();
                (self.advisory_locks, self.now.temporary_table, self.now.listen) = (0, false, Some(false));
                self.commit(store)?;
                "DISCARD ALL"
            }
            _ => self.change_session(sql)?,
        })
    }

    fn change_session(&mut self, sql: &Sql) -> Result<&'static str, Failure> {
        Ok(match sql {
            Sql::Set { value: Some(value), .. } if value == "bad" => return Err("22023"),
            Sql::Set { name, value: Some(value), local: true } => {
                self.now.local_settings.insert(name.clone(), value.clone());
                "SET"
            }
            Sql::Set { name, value, .. } => {
                self.now.set(name, value.as_deref());
                if value.is_some() { "SET" } else { "RESET" }
            }
            Sql::ResetAuthorization => {
                self.now.set("role", None);
                "SET"
            }
            Sql::ResetAll => {
                self.now.reset_all();
                "RESET"
            }
            Sql::DiscardSequences => "DISCARD SEQUENCES",
            Sql::CreateTemp if self.now.temporary_table => return Err("42P07"),
            Sql::DropTemp if !self.now.temporary_table => return Err("42P01"),
            Sql::CreateTemp | Sql::DropTemp | Sql::DiscardTemp => {
                self.now.temporary_table = *sql == Sql::CreateTemp;
                match sql {
                    Sql::CreateTemp => "CREATE TABLE",
                    Sql::DropTemp => "DROP TABLE",
                    _ => "DISCARD TEMP",
                }
            }
            Sql::Declare if self.now.held_cursor => return Err("42P03"),
            Sql::Declare => {
                self.now.held_cursor = true;
                "DECLARE CURSOR"
            }
            Sql::CloseCursor { all: false } if !self.now.held_cursor => return Err("34000"),
            Sql::CloseCursor { all } => {
                self.close_cursor();
                if *all { "CLOSE CURSOR ALL" } else { "CLOSE CURSOR" }
            }
            Sql::Listen | Sql::Unlisten { .. } => {
                self.now.listen = Some(*sql == Sql::Listen);
                if *sql == Sql::Listen { "LISTEN" } else { "UNLISTEN" }
            }
            Sql::Notify => {
                self.now.notify = Some(NOTIFICATION);
                "NOTIFY"
            }
            Sql::Load => {
                self.loaded = true;
                "LOAD"
            }
            _ => {
                self.confusion = Some(format!("{sql:?}"));
                return Err("XX000");
            }
        })
    }

    /// No rollback opens a cursor again.
    fn close_cursor(&mut self) {
        let transaction = self.begin();
        for state in transaction.savepoints.iter_mut().chain([&mut transaction.start]) {
            state.held_cursor = false;
        }
        self.now.held_cursor = false;
    }

    fn write(&mut self, value: u32) -> Result<(), Failure> {
        if self.now.read_only {
            return Err("25006");
        }
        self.now.rows.push(value);
        Ok(())
    }

    fn warn_unless(&mut self, is_fine: bool, sqlstate: &str) {
        if !is_fine {
            self.answers.push(Message::report("WARNING", sqlstate));
            self.flush = true;
        }
    }

    /// The row of the view `state`.
    fn probe(&self) -> String {
        let settings = ["work_mem", "application_name", "app.tenant", "app.entered", "app.hidden", "role"];
        let objects = [
            self.now.temporary_table,
            self.advisory_locks > 0,
            self.now.held_cursor,
            self.listening,
            self.loaded,
        ];
        let from_sql = self.prepared.iter().filter(|(_, prepared)| prepared.source.is_some());
        let names = from_sql.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(",");
        let settings = settings.map(|name| self.now.setting(name)).join("|");
        format!("{settings}|{}|{names}", objects.map(boolean).join("|"))
    }
}
