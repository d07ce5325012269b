//! Classifies the text of a Query or Parse message with a lexer. There is no parser: in doubt a text is opaque.

/// An identifier as PostgreSQL stores it: folded unless it is quoted, and cut to 63 bytes.
pub type Name = Vec<u8>;

/// The session's settings that change how text is split into tokens. `None` means unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialect {
    /// `standard_conforming_strings`
    pub standard_strings: Option<bool>,
    /// False for a `client_encoding` such as SJIS, in which a later byte of a character can look like ASCII.
    pub ascii_safe: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// No statement, or only statements of [`Change`], `SHOW`, `SET LOCAL`, `SAVEPOINT` and `RELEASE`.
    Control,
    /// `BEGIN` or `START TRANSACTION`, alone.
    Begin,
    /// `COMMIT` or `END`, alone and without a chain.
    Commit,
    /// `ROLLBACK` or `ABORT`, alone and without a chain.
    Rollback,
    /// `ROLLBACK TO`, alone.
    RollbackTo,
    Read,
    Write,
    Opaque,
}

/// What a control statement does to the session, if its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A `SET` without `LOCAL`, or the `RESET` of one setting. `text` is this statement alone. `setting` is in
    /// lower case, and is the name that `set_config` takes, such as `role` or `session_authorization`.
    Set {
        setting: Name,
        text: Vec<u8>,
    },
    ResetAll,
    DiscardAll,
    DiscardTemp,
    CloseAll,
    UnlistenAll,
    UnlockAll,
    /// `CLOSE` or `UNLISTEN` with a name. Only a census tells whether others are left.
    ReleaseOne,
}

/// What the lexer found in one text, which can have several statements.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
pub struct Statement {
    pub kind: Kind,
    /// In order, and only for [`Kind::Control`].
    pub changes: Vec<Change>,
    /// The name of each `DEALLOCATE` that has one, in order.
    pub deallocates: Vec<Name>,
    /// The names in `EXECUTE` (also behind `EXPLAIN` or `CREATE TABLE AS`) and in `PREPARE`.
    pub uses_prepared: Vec<Name>,
    /// Names in front of a parenthesis that may be functions and are not built in.
    pub calls: Vec<Name>,
    /// The settings with a dot in their name that the text sets, in lower case and ASCII.
    pub custom_settings: Vec<Name>,
    /// Only a census tells the session's state afterwards. True for every opaque text.
    pub dirties: bool,
    /// It may set a custom setting that `custom_settings` lacks.
    pub hides_setting: bool,
    /// It may run `LOAD`.
    pub loads: bool,
    /// An opaque text that may end a transaction block in which it runs.
    pub may_end_block: bool,
    /// Its first statement is `ROLLBACK` or `ABORT`, without a chain or a savepoint.
    pub starts_with_rollback: bool,
    /// It may make the server ask for `COPY` data.
    pub may_copy_in: bool,
    /// It may create or change a function or a trigger.
    pub may_define: bool,
}

impl Statement {
    /// A statement of this kind about which there is nothing else to say.
    pub const fn plain(kind: Kind) -> Self {
        Self {
            kind,
            changes: Vec::new(),
            deallocates: Vec::new(),
            uses_prepared: Vec::new(),
            calls: Vec::new(),
            custom_settings: Vec::new(),
            dirties: false,
            hides_setting: false,
            loads: false,
            may_end_block: false,
            starts_with_rollback: false,
            may_copy_in: false,
            may_define: false,
        }
    }

    /// A text that could do anything.
    pub fn unreadable() -> Self {
        Self {
            dirties: true,
            hides_setting: true,
            loads: true,
            may_end_block: true,
            may_copy_in: true,
            may_define: true,
            ..Self::plain(Kind::Opaque)
        }
    }
}

pub fn classify(_text: &[u8], _dialect: Dialect) -> Statement {
    Statement::unreadable()
}

/// Finds the one statement `PREPARE name` in `text`. `pg_prepared_statements` shows the whole string that it
/// was part of, and the other statements must not run again. `None` if there is not exactly one.
pub fn find_prepare<'a>(_text: &'a [u8], _name: &[u8], _dialect: Dialect) -> Option<&'a [u8]> {
    None
}
