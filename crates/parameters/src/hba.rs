//! Validates the lines that users add to `pg_hba.conf`.
//!
//! The operator and the agent both validate lines with this module. A line must never become two lines or
//! include another file. It must not grant access to the Unix socket, which is reserved for the agent.
//! PostgreSQL checks everything else, and reports errors in `pg_hba_file_rules`.
//!
//! [`with_password`] keeps a permissive line from admitting the superuser without a password. [`references`]
//! finds options whose value is in a Secret. Also tested by `crates/postgres/tests/servers/gate.rs`.

pub mod client;
mod secret;

pub use secret::{Reference, clear_text, references, resolve};

/// The connection types that a line may begin with: all that PostgreSQL knows, except `local`.
pub const KINDS: [&str; 5] = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];

/// Why a line is refused. `Display` gives the message for the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The line contains a control character other than tab, such as a line break or NUL.
    Control,
    Continued,
    File,
    Local,
    /// The line does not begin with one of [`KINDS`]. For example, it is an `include` or a comment.
    Kind,
    /// The line lacks one of the five required fields: type, database, user, address and method.
    TooShort,
    /// A reference to a Secret is in an unsupported option, or is not the option's entire value.
    Reference,
    /// A reference to a Secret, `option=$(key)`, is too long. PostgreSQL reads the Secret's value from a file
    /// that is named after the reference, and file names have a length limit.
    LongKey,
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Control => "has a line break or another control character",
            Self::Continued => "must not end with a backslash, which would join it with the next line",
            Self::File => "must not read another file (@file); write the names themselves",
            Self::Local => {
                "must not be a local line: the Unix socket is the agent's; begin with hostssl or host"
            }
            Self::Kind => "must begin with host, hostssl, hostnossl, hostgssenc or hostnogssenc",
            Self::TooShort => {
                "write: hostssl database user address method, for example hostssl all all 10.0.0.0/8 scram-sha-256"
            }
            Self::Reference => {
                "must name a key of the Secret as the whole value of ldapbinddn, ldapbindpasswd or radiussecrets, such as ldapbindpasswd=$(bind-password); keys have letters, digits, -, _ and ."
            }
            Self::LongKey => "names keys of the Secret that are too long; one option has room for 200 characters",
        })
    }
}

pub fn check(line: &str) -> Result<(), Refused> {
    if line.chars().any(|c| c.is_control() && c != '\t') {
        return Err(Refused::Control);
    }
    if line.trim_end_matches([' ', '\t']).ends_with('\\') {
        return Err(Refused::Continued);
    }
    if line.split([' ', '\t', ',']).any(|word| word.trim_start_matches('"').starts_with('@')) {
        return Err(Refused::File);
    }
    let mut words = line.split_whitespace();
    match words.next().unwrap_or_default() {
        "local" => Err(Refused::Local),
        kind if !KINDS.contains(&kind) => Err(Refused::Kind),
        _ if words.count() < 4 => Err(Refused::TooShort),
        _ => Ok(()),
    }
}

/// Authentication methods that are safe for the superuser. Each one rejects the login, requires a password,
/// or requires a certificate from the cluster's authority.
const STRICT_METHODS: [&str; 5] = ["scram-sha-256", "md5", "password", "cert", "reject"];

/// Returns an extra line to insert before `line`. The extra line matches the same connections, but only for
/// `superuser`, and requires a password. Returns `None` if `line` uses one of the `STRICT_METHODS`, or cannot
/// match the superuser.
pub fn with_password(line: &str, superuser: &str) -> Option<String> {
    let HbaFields { selectors, method, options } = parts(line)?;
    if !selectors.get(ROLES)?.iter().any(|role| role.may_match(superuser)) {
        return None;
    }
    if method.iter().all(|method| STRICT_METHODS.contains(&method.text.as_str())) {
        return None;
    }
    let certificate =
        options.iter().filter(|option| option.iter().any(|one| one.text.starts_with("clientcert=")));
    let mut line: Vec<String> = selectors.iter().map(original_text).collect();
    if let Some(roles) = line.get_mut(ROLES) {
        superuser.clone_into(roles);
    }
    line.push("scram-sha-256".to_owned());
    line.extend(certificate.map(original_text));
    Some(line.join(" "))
}

/// A field is a comma-separated list of words.
type Field<'a> = Vec<Word<'a>>;

struct HbaFields<'a> {
    /// Type, database, roles and address, followed by the mask if it is a separate field.
    selectors: Vec<Field<'a>>,
    method: Field<'a>,
    options: Vec<Field<'a>>,
}

const ROLES: usize = 2;

fn parts(line: &str) -> Option<HbaFields<'_>> {
    let mut selectors = fields(line);
    let has_mask = selectors.get(4)?.iter().all(Word::is_mask);
    let method_at = if has_mask { 5 } else { 4 };
    if selectors.len() <= method_at {
        return None;
    }
    let options = selectors.split_off(method_at + 1);
    Some(HbaFields { method: selectors.pop()?, selectors, options })
}

fn original_text(field: &Field<'_>) -> String {
    field.iter().map(|word| word.raw).collect::<Vec<_>>().join(",")
}

/// A word as PostgreSQL reads it.
#[derive(Debug, Default)]
struct Word<'a> {
    /// The original text, with quotes.
    raw: &'a str,
    /// The text without quotes.
    text: String,
    /// Whether the word begins with a quote, in which case it is neither a keyword nor a group.
    quoted: bool,
}

impl Word<'_> {
    /// Whether this word may match `role`. Any `+group` or `/regex` counts as a match, because only the
    /// server can evaluate it.
    fn may_match(&self, role: &str) -> bool {
        self.text == role
            || self.text.starts_with('/')
            || !self.quoted && (self.text == "all" || self.text.starts_with('+'))
    }

    /// Whether this word is an IP mask rather than an authentication method. Every method name contains a
    /// character that cannot occur in a mask.
    fn is_mask(&self) -> bool {
        self.text.chars().all(|c| c.is_ascii_hexdigit() || ".:xX%".contains(c))
    }
}

/// The fields of a line, split as PostgreSQL does it (`next_field_expand` in its `hba.c`).
fn fields(line: &str) -> Vec<Field<'_>> {
    let mut rest = line;
    let mut fields = Vec::new();
    loop {
        let mut field = Vec::new();
        while let Some((word, continues)) = next_word(&mut rest) {
            field.push(word);
            if !continues {
                break;
            }
        }
        if field.is_empty() {
            return fields;
        }
        fields.push(field);
    }
}

/// The next word, and whether a comma directly follows it. A comma continues the field.
fn next_word<'a>(rest: &mut &'a str) -> Option<(Word<'a>, bool)> {
    let line = rest.trim_start_matches([' ', '\t', ',']);
    let mut word = Word::default();
    let (mut in_quotes, mut after_quote, mut any_quote) = (false, false, false);
    let (mut end, mut next) = (line.len(), line.len());
    let mut continues = false;
    for (at, c) in line.char_indices() {
        if !in_quotes && [' ', '\t', ',', '#'].contains(&c) {
            continues = c == ',';
            // A comment takes the rest of the line.
            (end, next) = (at, if c == '#' { line.len() } else { at + usize::from(continues) });
            break;
        }
        // Inside quotes, a doubled quote stands for one quote character.
        if c != '"' || after_quote {
            word.text.push(c);
        }
        after_quote = in_quotes && c == '"' && !after_quote;
        if c == '"' {
            in_quotes = !in_quotes;
            any_quote = true;
            word.quoted |= word.text.is_empty();
        }
    }
    word.raw = line.get(..end).unwrap_or_default();
    *rest = line.get(next..).unwrap_or_default();
    (any_quote || !word.text.is_empty()).then_some((word, continues))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissive_lines_still_require_the_superusers_password() {
        let own = |line| with_password(line, "postgres");
        for (line, before) in [
            ("host all all 10.0.0.0/8 trust", "host all postgres 10.0.0.0/8 scram-sha-256"),
            ("host\tall app,postgres samenet trust", "host all postgres samenet scram-sha-256"),
            ("host all app, postgres all trust", "host all postgres all scram-sha-256"),
            (
                "host a,b \"postgres\" 10.0.0.0 255.0.0.0 ident",
                "host a,b postgres 10.0.0.0 255.0.0.0 scram-sha-256",
            ),
            ("host \"my db\" all ::1 ffff::0 trust", "host \"my db\" postgres ::1 ffff::0 scram-sha-256"),
            ("host all all bad.example \"trust\"", "host all postgres bad.example scram-sha-256"),
            ("host all post\"gres\" all trust # us", "host all postgres all scram-sha-256"),
            ("host all +staff all trust", "host all postgres all scram-sha-256"),
            ("host all /^p all trust", "host all postgres all scram-sha-256"),
            (
                "hostssl all all all ldap ldapserver=a ldapbindpasswd=\"x y\"",
                "hostssl all postgres all scram-sha-256",
            ),
            (
                "hostssl all all all trust clientcert=verify-full",
                "hostssl all postgres all scram-sha-256 clientcert=verify-full",
            ),
        ] {
            assert_eq!(own(line).as_deref(), Some(before), "{line}");
        }
        for line in [
            "host all app 10.0.0.0/8 trust",
            "host all \"all\" 10.0.0.0/8 trust",
            "host postgres \"+staff\",app all trust",
            "host all all 10.0.0.0/8 reject",
            "host all postgres 10.0.0.0 255.0.0.0 md5",
            "hostssl all all all scram-sha-256 clientcert=verify-ca",
            "hostssl all all all cert",
        ] {
            assert_eq!(own(line), None, "{line}");
        }
    }

    #[test]
    fn only_single_host_lines_without_includes_are_accepted() {
        assert_eq!(check("hostssl all all 10.0.0.0/8 scram-sha-256"), Ok(()));
        assert_eq!(check("host\tall all all reject \t"), Ok(()));
        for (bad, why) in [
            ("host all all 0/0 trust\nlocal all all trust", Refused::Control),
            ("host all all all trust \\", Refused::Continued),
            ("host all all all trust \\ \t", Refused::Continued),
            ("include other.conf", Refused::Kind),
            ("local all all trust", Refused::Local),
            ("", Refused::Kind),
            ("# x", Refused::Kind),
            ("host all @users all trust", Refused::File),
            ("host all postgres,\"@users\" all trust", Refused::File),
            ("host all all trust", Refused::TooShort),
        ] {
            assert_eq!(check(bad), Err(why), "{bad:?}");
        }
    }
}
