//! Lets an option in a user's `pg_hba.conf` line take its value from a Secret. The user writes a *reference*
//! to a key of the Secret, such as `ldapbindpasswd=$(password)`.
//!
//! In the generated `pg_hba.conf`, each reference becomes `@file`, which makes PostgreSQL read the option and
//! its value from that file. The value is quoted there, so that it cannot add options to the line.
//! References are allowed only in options that accept any text. So a changed Secret can neither make
//! `pg_hba.conf` invalid nor leak into an error message.

use super::{HbaFields, Refused, Word, original_text, parts};

/// The only option whose value is a list. Each item is one `$(key)`.
const LIST_OPTION: &str = "radiussecrets";
const PASSWORD_OPTIONS: [&str; 2] = ["ldapbindpasswd", LIST_OPTION];
const SUPPORTED_OPTIONS: [&str; 3] = ["ldapbinddn", "ldapbindpasswd", LIST_OPTION];
/// The length limit of a whole reference, `option=$(key)`. A reference is used as a file name, which may have
/// at most 255 bytes.
const MAX_REFERENCE_LENGTH: usize = 200;

/// An option that takes its value from the Secret. `Display` gives the form that users write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The option, such as `ldapbindpasswd`.
    pub option: &'static str,
    /// The keys in the Secret. Only a list option can have more than one.
    pub keys: Vec<String>,
}

impl std::fmt::Display for Reference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let keys: Vec<String> = self.keys.iter().map(|key| format!("$({key})")).collect();
        write!(f, "{}={}", self.option, keys.join(","))
    }
}

impl Reference {
    /// Parses a word. Returns `None` unless the word is an option that takes its value from the Secret.
    fn of(word: &Word<'_>) -> Result<Option<Self>, Refused> {
        let Some((option, value)) = word.text.split_once('=') else { return Ok(None) };
        if !value.contains("$(") {
            return Ok(None);
        }
        let items =
            if option == LIST_OPTION { value.split(',').map(str::trim).collect() } else { vec![value] };
        let keys: Option<Vec<String>> = items.into_iter().map(key).collect();
        let option = SUPPORTED_OPTIONS.into_iter().find(|it| *it == option);
        let (Some(option), Some(keys)) = (option, keys) else { return Err(Refused::Reference) };
        let reference = Self { option, keys };
        if reference.to_string().len() > MAX_REFERENCE_LENGTH {
            Err(Refused::LongKey)
        } else {
            Ok(Some(reference))
        }
    }

    /// Formats `option=value` as the content of the file that PostgreSQL includes. `values` holds the
    /// Secret's value for each key.
    pub fn with_values(&self, values: &[&str]) -> String {
        let value = if self.option == LIST_OPTION {
            values.iter().copied().map(quote).collect::<Vec<_>>().join(",")
        } else {
            values.concat()
        };
        format!("{}={}", self.option, quote(&value))
    }
}

fn key(text: &str) -> Option<String> {
    let key = text.strip_prefix("$(")?.strip_suffix(')')?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (!key.is_empty() && key.bytes().all(allowed)).then(|| key.to_owned())
}

fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

/// The options of a line that take their value from the Secret.
///
/// # Errors
/// If a reference is malformed, too long, or in an unsupported option.
pub fn references(line: &str) -> Result<Vec<Reference>, Refused> {
    let options = parts(line).map_or_default(|parts| parts.options);
    options.iter().flatten().filter_map(|word| Reference::of(word).transpose()).collect()
}

/// Replaces each reference in the line by `@path`, where `file` supplies the path. If `file` returns `None`,
/// the line becomes a `reject` line. Omitting the line instead would let its clients fall through to the next
/// matching line.
pub fn resolve(line: &str, file: impl Fn(&Reference) -> Option<String>) -> String {
    if references(line).is_ok_and(|references| references.is_empty()) {
        return line.to_owned();
    }
    let Some(HbaFields { selectors, method, options }) = parts(line) else { return line.to_owned() };
    let word = |word: &Word<'_>| match Reference::of(word) {
        Ok(Some(reference)) => file(&reference).map(|file| format!("@{}", quote(&file))),
        Ok(None) => Some(word.raw.to_owned()),
        Err(_) => None,
    };
    let options: Option<Vec<String>> = options.iter().flatten().map(word).collect();
    let mut line: Vec<String> = selectors.iter().map(original_text).collect();
    match options {
        Some(options) => line.extend(std::iter::once(original_text(&method)).chain(options)),
        None => line.push("reject".to_owned()),
    }
    line.join(" ")
}

/// Returns the name of the line's first option that holds a password in clear text.
pub fn clear_text(line: &str) -> Option<&'static str> {
    let options = parts(line)?.options;
    options.iter().flatten().find_map(|word| {
        let (option, _) = word.text.split_once('=')?;
        let password = PASSWORD_OPTIONS.into_iter().find(|it| *it == option)?;
        matches!(Reference::of(word), Ok(None)).then_some(password)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(line: &str) -> Result<Vec<String>, Refused> {
        Ok(references(line)?.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn whole_values_of_options_are_references() {
        for (line, found) in [
            ("host all all all ldap ldapserver=a ldapbindpasswd=$(pw)", vec!["ldapbindpasswd=$(pw)"]),
            (
                "host all all 10.0.0.0 255.0.0.0 ldap \"ldapbindpasswd=$(a.b_c-D)\"",
                vec!["ldapbindpasswd=$(a.b_c-D)"],
            ),
            (
                "host all all all ldap ldapbinddn=$(dn),ldapbindpasswd=\"$(pw)\" # x=$(y)",
                vec!["ldapbinddn=$(dn)", "ldapbindpasswd=$(pw)"],
            ),
            ("host all all all radius radiussecrets=\"$(a), $(b)\"", vec!["radiussecrets=$(a),$(b)"]),
            // Neither a role pattern nor `$username` is a reference.
            ("host all \"/^(a|b)$(c)\" all ldap ldapsearchfilter=\"(uid=$username)\"", vec![]),
        ] {
            assert_eq!(shown(line), Ok(found.into_iter().map(str::to_owned).collect()), "{line}");
        }
        let long = format!("ldapbindpasswd=$({})", "k".repeat(200));
        for (option, why) in [
            ("ldapbindpasswd=x$(pw)", Refused::Reference),
            ("ldapbindpasswd=$(a)$(b)", Refused::Reference),
            ("ldapbindpasswd=$()", Refused::Reference),
            ("\"ldapbindpasswd=$(bind password)\"", Refused::Reference),
            ("radiussecrets=\"$(a),clear\"", Refused::Reference),
            ("ldapport=$(port)", Refused::Reference),
            (long.as_str(), Refused::LongKey),
        ] {
            assert_eq!(references(&format!("host all all all ldap {option}")), Err(why), "{option}");
        }
    }

    #[test]
    fn a_value_stays_one_value() {
        let one = |option| Reference { option, keys: vec!["k".to_owned()] };
        let value = r#"a "b", c\ #d$(k)\"#;
        assert_eq!(one("ldapbindpasswd").with_values(&[value]), r#"ldapbindpasswd="a ""b"", c\ #d$(k)\""#);
        // List items are quoted twice, because PostgreSQL unquotes the option's value and then each item.
        assert_eq!(one(LIST_OPTION).with_values(&["a,b", "c\"d"]), r#"radiussecrets="""a,b"",""c""""d""""#);
    }

    #[test]
    fn a_line_refers_to_files_or_lets_nobody_in() {
        let line = "host  all a,b 10.0.0.0 255.0.0.0 ldap ldapserver=\"a b\" ldapbindpasswd=$(pw) # us";
        assert_eq!(
            resolve(line, |reference| Some(format!("/run/x/{reference}"))),
            "host all a,b 10.0.0.0 255.0.0.0 ldap ldapserver=\"a b\" @\"/run/x/ldapbindpasswd=$(pw)\""
        );
        assert_eq!(resolve(line, |_| None), "host all a,b 10.0.0.0 255.0.0.0 reject");
        let plain = "host  all all all trust # us";
        assert_eq!(resolve(plain, |_| None), plain);
    }

    #[test]
    fn passwords_in_clear_text_are_found() {
        let clear = |options: &str| clear_text(&format!("host all all all ldap ldapserver=a {options}"));
        assert_eq!(clear("ldapbindpasswd=secret"), Some("ldapbindpasswd"));
        assert_eq!(clear("\"radiussecrets=a b\""), Some("radiussecrets"));
        assert_eq!(clear("ldapbindpasswd=$(pw) ldaptls=1"), None);
    }
}
