//! The SQL that the model understands, and how the proxy must classify it. Every text also runs on a real server
//! that has [`SCHEMA`].

/// What a real database needs for this vocabulary.
pub const SCHEMA: &str = include_str!("schema.sql");

/// Returns one row with the whole state of the session.
pub const PROBE: &str = "TABLE state";
pub const COUNT: &str = "SELECT count(*) FROM ledger";
/// A read for the lexer, which adds 0 to the ledger.
pub const WRITING_VIEW: &str = "TABLE writing_view";
/// Two more such reads. Their views call `pg_notify` and `set_config` themselves.
pub const NOTIFYING_VIEW: &str = "TABLE notifying_view";
pub const SETTING_VIEW: &str = "TABLE setting_view";
/// Its result gains a column by [`crate::backend::Migration::AddColumn`].
pub const SHAPE: &str = "SELECT * FROM shape";
pub const ECHO: &str = "SELECT $1::text";
pub const DIVIDE_BY_ZERO: &str = "SELECT 1/0";
/// Fails only at the commit.
pub const DEFERRED_VIOLATION: &str = "INSERT INTO deferred VALUES (1), (1)";
pub const CREATE_FUNCTION: &str = "CREATE OR REPLACE FUNCTION enter(text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.entered', $1, false)$$";
pub const FUNCTION_BODY: &str = "SELECT set_config('app.entered', $1, false)";
pub const CREATE_TEMP: &str = "CREATE TEMP TABLE scratch (n int)";
pub const DROP_TEMP: &str = "DROP TABLE scratch";
pub const LOCK: &str = "SELECT pg_advisory_lock(1)";
pub const UNLOCK: &str = "SELECT pg_advisory_unlock(1)";
pub const DECLARE: &str = "DECLARE c CURSOR WITH HOLD FOR SELECT 1";
pub const LOAD: &str = "LOAD 'auto_explain'";
pub const COPY_IN: &str = "COPY ledger FROM STDIN";
pub const COPY_OUT: &str = "COPY (SELECT generate_series(1, 3)) TO STDOUT";
/// What asyncpg's pool sends when a connection is released.
pub const ASYNCPG_RESET: &str = "SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;";
/// What Npgsql's pool sends for a connection that has prepared statements.
pub const NPGSQL_RESET: &str = "SET SESSION AUTHORIZATION DEFAULT;RESET ALL;CLOSE ALL;UNLISTEN *;SELECT pg_advisory_unlock_all();DISCARD SEQUENCES;DISCARD TEMP";

pub fn insert(value: impl std::fmt::Display) -> String {
    format!("INSERT INTO ledger VALUES ({value})")
}

pub fn large_insert(value: u32, width: usize) -> String {
    format!("{} RETURNING repeat('x', {width})", insert(value))
}

pub fn large_read(width: usize, rows: usize) -> String {
    format!("SELECT repeat('x', {width}) FROM generate_series(1, {rows})")
}

pub fn commit_inside(value: u32) -> String {
    format!("DO $$BEGIN {}; COMMIT; END$$", insert(value))
}

pub fn set_config(name: &str, value: &str) -> String {
    format!("SELECT set_config('{name}', '{value}', false)")
}

/// Sets `app.hidden` without naming it.
pub fn set_computed(value: &str) -> String {
    format!("SELECT set_config('app' || '.hidden', '{value}', false)")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sql {
    Empty,
    Constant(String),
    Echo,
    Rows {
        width: usize,
        rows: usize,
    },
    Probe,
    Count,
    Shape,
    WritingView,
    NotifyingView,
    SettingView,
    DivideByZero,
    /// `None` is the parameter `$1`.
    Insert {
        value: Option<u32>,
        returning: Option<usize>,
    },
    DeferredViolation,
    CommitInside(u32),
    CopyIn,
    CopyOut,
    /// `None` is `RESET`.
    Set {
        name: String,
        value: Option<String>,
        local: bool,
    },
    SetConfig {
        name: String,
        value: String,
        computed: bool,
    },
    /// A call of the function of [`CREATE_FUNCTION`].
    Enter(String),
    CreateFunction,
    ResetAll,
    ResetAuthorization,
    Show(String),
    Begin {
        read_only: bool,
    },
    Commit {
        chain: bool,
    },
    Rollback,
    Savepoint,
    Release,
    RollbackTo,
    /// `source` is the whole string that it was part of.
    Prepare {
        name: String,
        statement: Box<Sql>,
        source: String,
    },
    Execute(String),
    /// `None` is `ALL`.
    Deallocate(Option<String>),
    DiscardAll,
    DiscardTemp,
    DiscardSequences,
    CreateTemp,
    DropTemp,
    Lock,
    Unlock,
    UnlockAll,
    Declare,
    CloseCursor {
        all: bool,
    },
    Listen,
    Unlisten {
        all: bool,
    },
    Notify,
    Load,
    Internal(crate::backend::Internal),
}

/// The classes of statements, as `docs/proxy.md` describes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Control,
    Read,
    Write,
    Opaque,
}

/// Splits a string into statements. `None` is a syntax error.
pub fn parse(text: &str) -> Option<Vec<Sql>> {
    if let Some(internal) = crate::backend::Internal::recognize(text) {
        return Some(vec![Sql::Internal(internal)]);
    }
    if text.starts_with("DO ") {
        return Some(vec![Sql::parse(text, text)?]);
    }
    text.split(';')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(|part| Sql::parse(part, text))
        .collect()
}

impl Sql {
    fn parse(text: &str, source: &str) -> Option<Self> {
        Some(match text {
            PROBE => Self::Probe,
            COUNT => Self::Count,
            WRITING_VIEW => Self::WritingView,
            NOTIFYING_VIEW => Self::NotifyingView,
            SETTING_VIEW => Self::SettingView,
            SHAPE => Self::Shape,
            ECHO => Self::Echo,
            DIVIDE_BY_ZERO => Self::DivideByZero,
            DEFERRED_VIOLATION => Self::DeferredViolation,
            CREATE_FUNCTION => Self::CreateFunction,
            CREATE_TEMP => Self::CreateTemp,
            DROP_TEMP => Self::DropTemp,
            LOCK => Self::Lock,
            UNLOCK => Self::Unlock,
            DECLARE => Self::Declare,
            LOAD => Self::Load,
            COPY_IN => Self::CopyIn,
            COPY_OUT => Self::CopyOut,
            "SELECT pg_advisory_unlock_all()" | "SELECT pg_catalog.pg_advisory_unlock_all()" => {
                Self::UnlockAll
            }
            "BEGIN" | "START TRANSACTION" => Self::Begin { read_only: false },
            "BEGIN READ ONLY" | "START TRANSACTION READ ONLY" => Self::Begin { read_only: true },
            "COMMIT" | "END" => Self::Commit { chain: false },
            "COMMIT AND CHAIN" => Self::Commit { chain: true },
            "ROLLBACK" | "ABORT" => Self::Rollback,
            "SAVEPOINT s" | session::internal::SAVEPOINT => Self::Savepoint,
            "RELEASE s" => Self::Release,
            "ROLLBACK TO s" | session::internal::UNDO_GUARD => Self::RollbackTo,
            "RESET ALL" => Self::ResetAll,
            "SET SESSION AUTHORIZATION DEFAULT" => Self::ResetAuthorization,
            "DEALLOCATE ALL" => Self::Deallocate(None),
            "DISCARD ALL" => Self::DiscardAll,
            "DISCARD TEMP" => Self::DiscardTemp,
            "DISCARD SEQUENCES" => Self::DiscardSequences,
            "CLOSE ALL" => Self::CloseCursor { all: true },
            "CLOSE c" => Self::CloseCursor { all: false },
            "LISTEN news" => Self::Listen,
            "UNLISTEN news" | "UNLISTEN *" => Self::Unlisten { all: text.ends_with('*') },
            "NOTIFY news" => Self::Notify,
            _ => return Self::parse_with_arguments(text, source),
        })
    }

    fn parse_with_arguments(text: &str, source: &str) -> Option<Self> {
        let after = |prefix| text.strip_prefix(prefix);
        let quoted = |index: usize| text.split('\'').nth(2 * index + 1).map(str::to_owned);
        let mut numbers =
            text.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse::<u32>().ok());
        Some(if let Some(rest) = after("INSERT INTO ledger VALUES (") {
            let value = numbers.next().filter(|_| !rest.starts_with('$'));
            Self::Insert { value, returning: numbers.next().map(|width| width as usize) }
        } else if after("SELECT repeat(").is_some() {
            Self::Rows { width: numbers.next()? as usize, rows: numbers.nth(1)? as usize }
        } else if after("DO ").is_some() {
            Self::CommitInside(numbers.next()?)
        } else if after("SELECT set_config('app' || ").is_some() {
            Self::SetConfig { name: "app.hidden".to_owned(), value: quoted(2)?, computed: true }
        } else if after("SELECT set_config(").is_some() {
            Self::SetConfig { name: quoted(0)?, value: quoted(1)?, computed: false }
        } else if after("SELECT enter(").is_some() {
            Self::Enter(quoted(0)?)
        } else if let Some(number) = after("SELECT ").filter(|rest| rest.parse::<u32>().is_ok()) {
            Self::Constant(number.to_owned())
        } else if let Some(role) = after("SET ROLE ") {
            Self::Set { name: "role".to_owned(), value: Some(role.to_owned()), local: false }
        } else if let Some(rest) = after("SET LOCAL ").or(after("SET ")) {
            let name = rest.split(' ').next()?.to_owned();
            Self::Set { name, value: Some(quoted(0)?), local: after("SET LOCAL ").is_some() }
        } else if let Some(name) = after("RESET ") {
            Self::Set { name: name.to_lowercase(), value: None, local: false }
        } else if let Some(rest) = after("PREPARE ") {
            let (name, statement) = rest.split_once(" AS ")?;
            Self::Prepare {
                name: name.to_owned(),
                statement: Box::new(Self::parse(statement, source)?),
                source: source.to_owned(),
            }
        } else if let Some(name) = after("EXECUTE ") {
            Self::Execute(name.to_owned())
        } else if let Some(name) = after("DEALLOCATE ") {
            Self::Deallocate(Some(name.to_owned()))
        } else {
            Self::Show(after("SHOW ")?.to_owned())
        })
    }

    pub fn class(&self) -> Class {
        match self {
            Self::Constant(_)
            | Self::Echo
            | Self::Rows { .. }
            | Self::Probe
            | Self::Count
            | Self::Shape
            | Self::WritingView
            | Self::NotifyingView
            | Self::SettingView
            | Self::DivideByZero => Class::Read,
            Self::Insert { .. }
            | Self::DeferredViolation
            | Self::SetConfig { .. }
            | Self::Enter(_)
            | Self::Execute(_)
            | Self::Lock
            | Self::Unlock
            | Self::Notify => Class::Write,
            Self::CommitInside(_)
            | Self::CopyIn
            | Self::CopyOut
            | Self::CreateFunction
            | Self::Commit { chain: true }
            | Self::Prepare { .. }
            | Self::CreateTemp
            | Self::DropTemp
            | Self::Declare
            | Self::Listen
            | Self::Load
            | Self::Internal(_) => Class::Opaque,
            _ => Class::Control,
        }
    }

    /// Whether it is a read that does more, which only a scan can tell.
    pub fn is_view_with_effect(&self) -> bool {
        matches!(self, Self::WritingView | Self::NotifyingView | Self::SettingView)
    }

    /// Whether it may run in a failed transaction block.
    pub fn leaves_failure(&self) -> bool {
        matches!(self, Self::Commit { .. } | Self::Rollback | Self::RollbackTo)
    }

    pub fn begins_or_ends_block(&self) -> bool {
        matches!(self, Self::Begin { .. }) || self.leaves_failure()
    }

    /// Whether it may make a session dirty.
    pub fn dirties(&self, in_block: bool) -> bool {
        match self {
            // After the last two, only a census tells whether others are left.
            Self::SetConfig { .. }
            | Self::SettingView
            | Self::Execute(_)
            | Self::Lock
            | Self::Unlock
            | Self::CloseCursor { all: false }
            | Self::Unlisten { all: false } => true,
            Self::Set { local: false, .. }
            | Self::ResetAll
            | Self::ResetAuthorization
            | Self::Deallocate(_)
            | Self::DiscardAll
            | Self::DiscardTemp
            | Self::DiscardSequences => in_block,
            _ => self.class() == Class::Opaque,
        }
    }
}
