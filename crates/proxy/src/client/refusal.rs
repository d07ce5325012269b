//! The ways in which a login fails, and what the client is told.

use std::io;

use session::message::{self, Severity};
use session::tags::backend;
use session::{scram, startup};

#[derive(Debug)]
pub(super) enum Refusal {
    /// The client has gone, or its TLS handshake failed.
    Abandoned,
    /// With the SQLSTATE and the text.
    Invalid(&'static str, String),
    /// With the SQLSTATE and the text. PostgreSQL demands something that the proxy cannot do.
    Unsupported(&'static str, String),
    TimedOut,
    Evicted,
    TooManyClients(usize),
    /// With the text. The primary serves, but its agent does not keep up with the logins.
    AgentBusy(String),
    /// With the text. The pool or the server has no place.
    NoConnection(String),
    Terminating,
    /// With the reason why the last attempt failed, if there was one.
    NoPrimary(Option<String>),
    /// The same for the read Service.
    NoReader(Option<String>),
    /// The agent that chose the SCRAM nonce is gone, and a client cannot be asked to begin again.
    LeaderLost,
    ByAgent {
        sqlstate: String,
        message: String,
        hint: Option<String>,
    },
    /// With the body of the server's `ErrorResponse`.
    ByServer(Vec<u8>),
}

impl Refusal {
    pub(super) fn protocol(text: &str) -> Self {
        Self::Invalid("08P01", text.to_owned())
    }

    /// The label in the metrics.
    pub(super) fn result(&self) -> &'static str {
        match self {
            Self::Abandoned => "abandoned",
            Self::Invalid(..) => "invalid",
            Self::TimedOut => "timed_out",
            Self::Evicted => "evicted",
            Self::TooManyClients(_) => "too_many_clients",
            Self::AgentBusy(_) => "agent_busy",
            Self::NoConnection(_) => "no_connection",
            Self::Terminating => "terminating",
            Self::NoPrimary(_) | Self::LeaderLost => "no_primary",
            Self::NoReader(_) => "no_reader",
            Self::ByAgent { .. } => "refused",
            Self::ByServer(_) | Self::Unsupported(..) => "refused_by_server",
        }
    }

    pub(super) fn message(&self) -> Vec<u8> {
        const AGAIN: Option<&str> = Some("Connect again.");
        let reason = |why: &Option<String>| why.as_ref().map_or_default(|why| format!(": {why}"));
        let mut out = Vec::new();
        let mut fatal = |sqlstate: &str, text: &str, hint: Option<&str>| {
            message::error(&mut out, Severity::Fatal, sqlstate, text, hint);
        };
        match self {
            Self::Abandoned => {}
            Self::Invalid(sqlstate, text) | Self::Unsupported(sqlstate, text) => fatal(sqlstate, text, None),
            Self::TimedOut => fatal("57014", "canceling authentication due to timeout", None),
            Self::Evicted => {
                fatal("53300", "the proxy has too many unfinished logins, and this is the oldest", AGAIN);
            }
            Self::TooManyClients(limit) => fatal(
                "53300",
                &format!("sorry, too many clients already: this proxy serves at most {limit}"),
                Some("Close sessions, or raise spec.proxy.replicas."),
            ),
            Self::AgentBusy(text) => fatal(
                "53300",
                text,
                Some(
                    "Keep connections open for longer, or give the members more CPU. If few logins wait, see the log of the primary's agent.",
                ),
            ),
            Self::NoConnection(text) => fatal(
                "53300",
                text,
                Some(
                    "Look for long transactions and pinned sessions, or raise the limit: max_connections, CONNECTION LIMIT or spec.proxy.poolSize.",
                ),
            ),
            Self::Terminating => fatal("57P03", "this proxy is shutting down", AGAIN),
            Self::NoPrimary(obstacle) => fatal(
                "57P03",
                &format!("no primary accepted the login within the proxy's holdTimeout{}", reason(obstacle)),
                Some("See the conditions of the PostgresCluster."),
            ),
            Self::NoReader(obstacle) => fatal(
                "57P03",
                &format!(
                    "no member of the read Service accepted the login within the proxy's holdTimeout{}",
                    reason(obstacle)
                ),
                Some(
                    "It has the standbys that stream and lag by at most spec.services.read.maxLag. See the status of the PostgresCluster, or set spec.services.read.includeMaster.",
                ),
            ),
            Self::LeaderLost => fatal("57P03", "the proxy lost the leader during authentication", AGAIN),
            Self::ByAgent { sqlstate, message, hint } => fatal(sqlstate, message, hint.as_deref()),
            Self::ByServer(body) => {
                message::write(&mut out, backend::ERROR, |out| out.extend_from_slice(body));
            }
        }
        out
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::protocol(&error.to_string()),
            _ => Self::Abandoned,
        }
    }
}

impl From<startup::Error> for Refusal {
    fn from(error: startup::Error) -> Self {
        Self::Invalid(error.sqlstate(), error.to_string())
    }
}

impl From<scram::Error> for Refusal {
    fn from(error: scram::Error) -> Self {
        Self::Invalid(error.sqlstate(), error.to_string())
    }
}
