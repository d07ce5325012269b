//! Finds the line of `pg_hba.conf` that PostgreSQL would apply to a client of the session proxy.
//!
//! PostgreSQL sees only the proxy's address, so the agent judges the client's. It reads the file's text, because
//! `pg_hba_file_rules` drops the quotes that tell a role `"all"` from the keyword. In doubt, it admits nobody.
//! `crates/postgres/tests/servers/proxied_login.rs` compares the result with direct logins.
//!
//! Host names are not resolved and patterns are not evaluated. A second implementation would differ from the
//! server's somewhere, and each difference can let somebody in.

use std::net::IpAddr;

use super::{Field, HbaFields, Word, fields, parts};

/// An ordinary connection over TCP, without GSSAPI encryption.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub address: IpAddr,
    pub tls: bool,
    /// The roles that `user` is a direct or indirect member of, with itself. Empty if there is no such role.
    pub groups: &'a [Vec<u8>],
}

/// What the first line that may match a client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The line asks for no more than a password.
    Password,
    Rejected,
    NoLine,
    /// The line has another method, such as `ldap`, or has options.
    OtherMethod,
    /// Only PostgreSQL can tell whether the line matches, for example because it has a host name or a pattern.
    Undecidable,
}

/// With this order, `min` is a logical *and*, and `max` an *or*.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    No,
    Unknown,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

/// `file` is the text of a `pg_hba.conf` in which PostgreSQL finds no error.
pub fn access(file: &str, client: &Client<'_>) -> Access {
    file.lines().find_map(|line| access_by_line(line, client)).unwrap_or(Access::NoLine)
}

fn access_by_line(line: &str, client: &Client<'_>) -> Option<Access> {
    if line.trim_end().ends_with('\\') {
        return Some(Access::Undecidable);
    }
    if fields(line).first()?.iter().all(|kind| kind.text == "local") {
        return None;
    }
    let Some(HbaFields { selectors, method, options }) = parts(line) else {
        return Some(Access::Undecidable);
    };
    match client.matches(&selectors) {
        Match::No => None,
        Match::Unknown => Some(Access::Undecidable),
        Match::Yes => Some(match only_word(&method).map(|method| method.text.as_str()) {
            Some("reject") => Access::Rejected,
            Some("scram-sha-256" | "md5" | "trust") if options.is_empty() => Access::Password,
            _ => Access::OtherMethod,
        }),
    }
}

impl Client<'_> {
    fn matches(&self, selectors: &[Field<'_>]) -> Match {
        let [kind, databases, roles, address @ ..] = selectors else { return Match::Unknown };
        let kind = match only_word(kind).map(|kind| kind.text.as_str()) {
            Some("host" | "hostnogssenc") => Match::Yes,
            Some("hostgssenc") => Match::No,
            Some("hostssl") => self.tls.into(),
            Some("hostnossl") => (!self.tls).into(),
            _ => Match::Unknown,
        };
        let database = databases.iter().map(|word| self.matches_database(word)).fold(Match::No, Match::max);
        let role = roles.iter().map(|word| self.matches_role(word)).fold(Match::No, Match::max);
        kind.min(database).min(role).min(self.matches_address(address).map_or(Match::Unknown, Match::from))
    }

    fn matches_database(&self, word: &Word<'_>) -> Match {
        match word.unquoted() {
            Some("all") => Match::Yes,
            Some("sameuser") => (self.database == self.user).into(),
            Some("samerole" | "samegroup") => self.is_member_of(self.database),
            Some("replication") => Match::No,
            _ => word.matches_name(self.database),
        }
    }

    fn matches_role(&self, word: &Word<'_>) -> Match {
        match (word.unquoted(), word.unquoted().and_then(|text| text.strip_prefix('+'))) {
            (Some("all"), _) => Match::Yes,
            (_, Some(group)) => self.is_member_of(group),
            _ => word.matches_name(self.user),
        }
    }

    fn is_member_of(&self, group: &str) -> Match {
        // PostgreSQL may or may not cut a longer name before it looks the role up.
        const MAX_NAME: usize = 63;
        if group.len() > MAX_NAME {
            return Match::Unknown;
        }
        self.groups.iter().any(|name| name == group.as_bytes()).into()
    }

    /// `None` for a host name, `samehost`, `samenet`, and unusual notations such as `10.1/16`.
    fn matches_address(&self, fields: &[Field<'_>]) -> Option<bool> {
        let ((network, width), mask) = match fields {
            [address] if only_word(address)?.unquoted() == Some("all") => return Some(true),
            [range] => {
                let (network, length) = only_word(range)?.text.split_once('/')?;
                let (network, width) = bits(network.parse().ok()?);
                let host_bits = width.checked_sub(length.parse().ok()?)?;
                ((network, width), u128::MAX.checked_shl(host_bits).unwrap_or(0))
            }
            [network, mask] => {
                (bits(only_word(network)?.text.parse().ok()?), bits(only_word(mask)?.text.parse().ok()?).0)
            }
            _ => return None,
        };
        let (address, address_width) = bits(self.address.to_canonical());
        Some(address_width == width && (address ^ network) & mask == 0)
    }
}

impl Word<'_> {
    fn unquoted(&self) -> Option<&str> {
        (!self.quoted).then_some(&self.text)
    }

    fn matches_name(&self, name: &str) -> Match {
        if self.text.starts_with(['/', '@']) { Match::Unknown } else { (self.text == name).into() }
    }
}

fn only_word<'a, 'b>(field: &'a [Word<'b>]) -> Option<&'a Word<'b>> {
    if let [word] = field { Some(word) } else { None }
}

/// An address as a number, and how many bits its family has.
fn bits(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (address.to_bits().into(), u32::BITS),
        IpAddr::V6(address) => (address.to_bits(), u128::BITS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access_from(address: &str, file: &str) -> Access {
        let (address, groups) = (address.parse().unwrap(), &[b"app".to_vec()]);
        access(file, &Client { user: "app", database: "shop", address, tls: true, groups })
    }

    #[test]
    fn an_address_matches_only_lines_of_its_family() {
        for (address, range, expected) in [
            ("fd00::5", "fd00::/64", Access::Password),
            ("fd00:1::5", "fd00::/64", Access::NoLine),
            ("fd00::5", "fd00:: ffff::", Access::Password),
            ("fd00::5", "::/0", Access::Password),
            ("fd00::5", "0.0.0.0/0", Access::NoLine),
            ("10.0.0.5", "::/0", Access::NoLine),
            ("::ffff:10.0.0.5", "10.0.0.4/31", Access::Password),
        ] {
            assert_eq!(access_from(address, &format!("host all all {range} md5")), expected, "{range}");
        }
    }

    #[test]
    fn a_line_that_cannot_be_judged_matters_only_if_nothing_else_rules_it_out() {
        for (line, expected) in [
            ("host all all samenet reject", Access::Undecidable),
            ("host all all 10.1/16 reject", Access::Undecidable),
            ("host all \"/^a\" all reject", Access::Undecidable),
            ("include other.conf", Access::Undecidable),
            ("host all other \\", Access::Undecidable),
            ("host all app,/^b all reject", Access::Rejected),
            ("host all other example.org reject", Access::Password),
            ("hostnossl /^s all all reject", Access::Password),
            ("# a comment\n\nlocal all all reject", Access::Password),
        ] {
            assert_eq!(access_from("10.0.0.5", &format!("{line}\nhost all all all md5")), expected, "{line}");
        }
    }
}
