//! Renders `pg_hba.conf` and `pg_ident.conf`, which decide who may connect and as which role.
//!
//! The agent's lines come before the user's lines from the cluster's spec, and enforce these rules:
//! - While the gate is closed, only the agent and replicating members are admitted (§4 step 6, I13).
//! - Replication over the network needs a certificate of this cluster (I10).
//! - The superuser needs its password or a certificate to log in over the network.
//! - A team's role enters only the databases that [`TeamAccess`] opens to it.
//!
//! Refused clients get SQLSTATE 28000 (P25). `tests/servers/gate.rs` tests the gate on real servers.

mod teams;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

use ha::Incarnation;
use parameters::hba::{self, Refused};

pub use parameters::hba::Reference;
pub(crate) use teams::DatabaseAccess;
pub use teams::{TEAM_GROUP, TeamAccess};

/// PostgreSQL's superuser. The agent logs in with this role over the Unix socket.
pub const SUPERUSER: &str = "postgres";
/// The name of the operating system user that runs the agent and PostgreSQL (P26).
pub const OS_USER: &str = "postgres";
/// The group of the members' replication roles (`m_…`), and the common name in their client certificate.
pub const MEMBER_GROUP: &str = "matriarch_replication";
/// The role that users' queries for metrics run as. It has no password; the agent logs in over the Unix socket.
pub const MONITOR_ROLE: &str = "matriarch_monitor";
/// The `pg_ident.conf` map from the members' client certificate to their replication roles.
pub const MEMBER_MAP: &str = "matriarch_members";
/// The `pg_ident.conf` map from the operating system user to the superuser.
const AGENT_MAP: &str = "matriarch";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GateState {
    /// Clients can connect too, as far as the user's lines allow.
    Open,
    /// Only the agent and replicating members can connect.
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HbaLine {
    line: String,
    /// An extra line that is rendered before `line` and requires the superuser's password. Without it, a line
    /// such as `host all all 10.0.0.0/8 trust` would admit the superuser without a password.
    before: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{line:?} {why}")]
pub struct HbaLineError {
    line: String,
    why: Refused,
}

impl HbaLine {
    /// Refuses a line that users may not write, such as a `local` line. This is not a full syntax check:
    /// PostgreSQL reports the remaining errors in `pg_hba_file_rules`.
    pub fn new(text: &str) -> Result<Self, HbaLineError> {
        let line = || text.trim_end_matches([' ', '\t']).to_owned();
        hba::check(text).map_err(|why| HbaLineError { line: line(), why })?;
        Ok(Self { before: hba::with_password(text, SUPERUSER), line: line() })
    }

    /// Replaces each reference to a Secret with `@path`, which makes PostgreSQL read the value from a file.
    /// The value must not be in the line, because PostgreSQL logs the whole line after each failed login.
    /// `file` supplies the path. If it returns `None`, the line becomes a `reject` line.
    pub fn with_options_from(
        self,
        file: impl Fn(&Reference) -> Option<PathBuf>,
    ) -> Result<Self, HbaLineError> {
        self.references()?;
        let file = |reference: &Reference| file(reference)?.into_os_string().into_string().ok();
        Ok(Self { line: hba::resolve(&self.line, file), ..self })
    }

    /// The options that take their value from a Secret.
    pub fn references(&self) -> Result<Vec<Reference>, HbaLineError> {
        hba::references(&self.line).map_err(|why| HbaLineError { line: self.line.clone(), why })
    }

    pub fn as_str(&self) -> &str {
        &self.line
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hba {
    pub gate: GateState,
    /// The name of the operating system user; in pods [`OS_USER`].
    pub os_user: String,
    /// The common name in the members' client certificate.
    pub member_common_name: String,
    /// The members whose replication roles may log in with the members' client certificate.
    pub members: BTreeSet<Incarnation>,
    /// Whether the superuser may log in over the network, with its password or a certificate.
    pub superuser_over_network: bool,
    /// The user's lines, which are rendered after the agent's lines.
    pub user_lines: Vec<HbaLine>,
    /// `None` restricts no team, which suits only a server without clients.
    pub teams: Option<TeamAccess>,
    /// `(database, role)`: the role may log in to that database over the Unix socket while the gate is
    /// closed. The agent uses this login to run the user's SQL checks after a restore ([`crate::verification::checks`]).
    pub checked: Option<(String, String)>,
}

impl Hba {
    pub fn closed() -> Self {
        Self {
            gate: GateState::Closed,
            os_user: OS_USER.to_owned(),
            member_common_name: MEMBER_GROUP.to_owned(),
            members: BTreeSet::new(),
            superuser_over_network: true,
            user_lines: Vec::new(),
            teams: None,
            checked: None,
        }
    }

    #[must_use]
    pub fn with_gate(&self, gate: GateState) -> Self {
        Self { gate, ..self.clone() }
    }

    pub fn render(&self) -> String {
        let mut out = String::from("# Rendered by the agent; edits are lost.\n");
        let mut add = |text: &str| {
            out.push_str(text);
            out.push('\n');
        };
        add(&format!("local all {SUPERUSER} peer map={AGENT_MAP}"));
        add(&format!("local replication {SUPERUSER} peer map={AGENT_MAP}"));
        add(&format!("hostssl replication +{MEMBER_GROUP} all cert map={MEMBER_MAP}"));
        // `pg_rewind` logs in to the database `postgres` and reads files through SQL functions. The files
        // reveal no more than the WAL stream does. This login must work while the gate is closed, because a
        // new primary may be unable to commit until a diverged standby has rewound (I12).
        add(&format!("hostssl {SUPERUSER} +{MEMBER_GROUP} all cert map={MEMBER_MAP}"));
        // Reject all other logins of the replication roles, and all other replication (I10). The superuser is
        // not locked out by `+group`, which matches only roles that were explicitly added to the group.
        add(&format!("host all +{MEMBER_GROUP} all reject"));
        add("host replication all all reject");
        match self.gate {
            GateState::Closed => {
                if let Some((database, role)) = &self.checked {
                    add(&format!("local {} {} peer map={AGENT_MAP}", quote(database), quote(role)));
                }
                add("local all all reject");
                add("host all all all reject");
            }
            GateState::Open => {
                add(&format!("local all {MONITOR_ROLE} peer map={AGENT_MAP}"));
                if !self.superuser_over_network {
                    add(&format!("host all {SUPERUSER} all reject"));
                }
                if let Some(line) = self.teams.as_ref().and_then(TeamAccess::line_for_refused_roles) {
                    add(&line);
                }
                if !self.user_lines.is_empty() {
                    for line in self.teams.iter().flat_map(TeamAccess::lines_before_users) {
                        add(&line);
                    }
                }
                for line in &self.user_lines {
                    if let Some(own) = &line.before {
                        add(own);
                    }
                    add(line.as_str());
                }
                for line in self.teams.iter().flat_map(TeamAccess::lines_after_users) {
                    add(&line);
                }
                add("hostssl all all all scram-sha-256");
            }
        }
        out
    }

    /// Renders `pg_ident.conf`. Each member needs a line, because PostgreSQL 15 has no role name patterns.
    pub fn render_ident(&self) -> String {
        let mut out = String::from("# Rendered by the agent; edits are lost.\n");
        // Writing to a String cannot fail.
        let _ = writeln!(out, "{AGENT_MAP} {} {SUPERUSER}", quote(&self.os_user));
        let _ = writeln!(out, "{AGENT_MAP} {} {MONITOR_ROLE}", quote(&self.os_user));
        if let Some((_, role)) = &self.checked {
            let _ = writeln!(out, "{AGENT_MAP} {} {}", quote(&self.os_user), quote(role));
        }
        for member in &self.members {
            let role = ha::types::application_name(*member);
            let _ = writeln!(out, "{MEMBER_MAP} {} {role}", quote(&self.member_common_name));
        }
        out
    }
}

/// Quotes a name. A leading slash would start a regular expression even in quotes, and a control character
/// could end the line. A name with either is replaced with the empty name, which matches nothing.
fn quote(text: &str) -> String {
    if text.starts_with('/') || text.chars().any(char::is_control) {
        return "\"\"".to_owned();
    }
    format!("\"{}\"", text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p21_the_gate_admits_the_agent_and_replication_only() {
        let mut hba = Hba::closed();
        hba.user_lines = vec![HbaLine::new("host all all 10.0.0.0/8 trust").unwrap()];
        let closed = hba.render();
        assert!(!closed.contains("trust") && !closed.contains("scram"));
        assert!(closed.ends_with("local all all reject\nhost all all all reject\n"));
        let open = hba.with_gate(GateState::Open).render();
        let place = |text: &str| open.find(text).unwrap();
        assert!(place("host replication all all reject") < place("trust"));
        assert!(place("host all postgres 10.0.0.0/8 scram-sha-256") < place("trust"));
        assert!(place("trust") < place("hostssl all all all scram-sha-256"));
    }

    #[test]
    fn the_gate_lets_checks_in_over_the_socket_alone() {
        let hba = Hba { checked: Some(("shop".to_owned(), "app".to_owned())), ..Hba::closed() };
        let closed = hba.render();
        assert!(closed.ends_with(
            "local \"shop\" \"app\" peer map=matriarch\nlocal all all reject\nhost all all all reject\n"
        ));
        assert!(hba.render_ident().contains("matriarch \"postgres\" \"app\"\n"));
        assert!(!hba.with_gate(GateState::Open).render().contains("shop"));
    }

    #[test]
    fn i10_each_member_has_its_own_role_and_map_line() {
        let mut hba = Hba::closed();
        hba.members = [Incarnation(1), Incarnation(2)].into();
        let ident = hba.render_ident();
        assert!(ident.contains("matriarch \"postgres\" postgres\n"));
        assert!(ident.contains("matriarch_members \"matriarch_replication\" m_0000000000000001\n"));
        assert_eq!(ident.lines().count(), 5);
        hba.os_user = "/^.*$".into();
        assert!(hba.render_ident().contains("matriarch \"\" postgres"));
    }

    #[test]
    fn a_users_line_is_checked_and_its_refusal_shows_it() {
        assert_eq!(HbaLine::new("host all all all reject \t").unwrap().as_str(), "host all all all reject");
        let error = HbaLine::new("host all @users all trust").unwrap_err().to_string();
        assert_eq!(
            error,
            "\"host all @users all trust\" must not read another file (@file); write the names themselves"
        );
    }
}
