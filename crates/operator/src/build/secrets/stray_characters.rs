//! Finds characters in a password that its user has probably not meant, such as the line break that `echo` adds.
//!
//! They are reported and not removed, because applications that read the Secret may log in with them already.

use api::conditions::{reasons, types};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kubernetes::conditions::WantedCondition;
use postgres::catalog::scram::is_changed_by_normalization;

/// The condition `PasswordSuspicious`, if one of these keys of Secrets has such a password.
pub fn condition<'a>(places: impl IntoIterator<Item = (&'a Secret, &'a str)>) -> Option<WantedCondition> {
    let describe = |(secret, key): (&Secret, &str)| {
        let fault = find_fault(&secret.data.as_ref()?.get(key)?.0)?;
        Some(format!("the key {key} of the Secret {} {fault}", secret.name_any()))
    };
    let faults: Vec<String> = places.into_iter().filter_map(describe).collect();
    let message = faults.join("; ");
    (!faults.is_empty())
        .then(|| WantedCondition::new(types::PASSWORD_SUSPICIOUS, true, reasons::STRAY_CHARACTERS, message))
}

fn find_fault(password: &[u8]) -> Option<&'static str> {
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
