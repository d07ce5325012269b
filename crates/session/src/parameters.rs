//! The parameters that a server reports with `ParameterStatus`.

use crate::io::Parameters;
use crate::sql::Dialect;

pub(crate) const ENCODING: &[u8] = b"client_encoding";
pub(crate) const STANDARD_STRINGS: &[u8] = b"standard_conforming_strings";

/// The encodings that only clients may use.
const NOT_ASCII_SAFE: [&[u8]; 7] =
    [b"SJIS", b"SHIFT_JIS_2004", b"BIG5", b"GBK", b"GB18030", b"UHC", b"JOHAB"];

pub(crate) fn get<'a>(parameters: &'a Parameters, name: &[u8]) -> Option<&'a [u8]> {
    parameters.iter().find(|(known, _)| known == name).map(|(_, value)| &value[..])
}

/// Returns whether the value is new.
pub(crate) fn set(parameters: &mut Parameters, name: &[u8], value: &[u8]) -> bool {
    if get(parameters, name) == Some(value) {
        return false;
    }
    parameters.retain(|(known, _)| known != name);
    parameters.push((name.to_vec(), value.to_vec()));
    true
}

pub(crate) fn dialect(parameters: &Parameters) -> Dialect {
    Dialect {
        standard_strings: get(parameters, STANDARD_STRINGS).map(|value| value == b"on"),
        ascii_safe: get(parameters, ENCODING).map(|value| !NOT_ASCII_SAFE.contains(&value)),
    }
}
