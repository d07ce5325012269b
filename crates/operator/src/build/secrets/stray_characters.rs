//! Finds passwords that their users have probably not meant: a hash, or one with the line break that `echo` adds.
//!
//! They are reported and not corrected, because applications that read the Secret may log in with them already.

use api::health::{Kind, Reason, WantedCondition};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use postgres::catalog::scram::{Verifier, is_changed_by_normalization};

/// The condition `PasswordSuspicious`, if one of these keys of Secrets has such a password.
pub fn condition<'a>(places: impl IntoIterator<Item = (&'a Secret, &'a str)>) -> Option<WantedCondition> {
    let describe = |(secret, key): (&Secret, &str)| {
        let password = &secret.data.as_ref()?.get(key)?.0;
        let (reason, fault) = if str::from_utf8(password).is_ok_and(|it| is_hash(it.trim())) {
            (Reason::LooksLikeHash, HASH_FAULT)
        } else {
            (Reason::StrayCharacters, find_stray_character(password)?)
        };
        Some((reason, format!("the key {key} of the Secret {} {fault}", secret.name_any())))
    };
    let (all_reasons, faults): (Vec<_>, Vec<_>) = places.into_iter().filter_map(describe).unzip();
    Some(WantedCondition::new(Kind::PasswordSuspicious, true, *all_reasons.first()?, faults.join("; ")))
}

const HASH_FAULT: &str = "is a hash, whose text counts as the password, so the password that it was made from does \
                          not log in: store the password itself";

/// Whether PostgreSQL would take this text for a hash in `ALTER ROLE … PASSWORD`.
fn is_hash(text: &str) -> bool {
    let is_digest =
        |digits: &str| digits.len() == 32 && digits.bytes().all(|it| b"0123456789abcdef".contains(&it));
    Verifier::parse(text).is_some() || text.strip_prefix("md5").is_some_and(is_digest)
}

fn find_stray_character(password: &[u8]) -> Option<&'static str> {
    let Ok(password) = str::from_utf8(password) else {
        return Some("is not UTF-8, so a generated password takes its place: store yours again as UTF-8");
    };
    Some(if password.ends_with(['\n', '\r']) {
        "ends with a line break, which is part of the password, so the password as you type it does not log in: store it \
         again without, as printf %s or kubectl's --from-literal do"
    } else if password.starts_with('\u{feff}') {
        "begins with a byte order mark, with which some drivers cannot log in: store it again as UTF-8 without BOM"
    } else if password.contains(char::is_control) {
        "has a control character, such as a tab or a line break, which is part of the password: store it again without"
    } else if password.trim() != password {
        "begins or ends with a space, which is part of the password, so the password without it does not log in: store it \
         again without"
    } else if is_changed_by_normalization(password) {
        "has a character that PostgreSQL replaces, such as a no-break space or a separate accent, so drivers that do not \
         replace it cannot log in: store a password without such characters"
    } else {
        return None;
    })
}
