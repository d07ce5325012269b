//! The validity period of a certificate, and when the certificate is renewed.

use crate::authority::BACKDATED;
use jiff::{SignedDuration, Timestamp};
use thiserror::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    /// When a cluster's own authority issued the certificate.
    pub fn issued_at(&self) -> Timestamp {
        self.not_before.saturating_add(BACKDATED).unwrap_or(self.not_before)
    }

    /// The time at which renewal is due: after two thirds of the certificate's life.
    pub fn renew_from(&self) -> Timestamp {
        let life = self.not_after.duration_since(self.not_before);
        self.not_before.saturating_add(life / 3 * 2).unwrap_or(self.not_after)
    }
}

#[derive(Debug, Error)]
pub enum ValidityError {
    #[error("not a PEM block")]
    Pem(#[source] x509_parser::nom::Err<x509_parser::error::PEMError>),
    #[error("not an X.509 certificate")]
    Parse(#[source] x509_parser::nom::Err<x509_parser::error::X509Error>),
    #[error("a date of the certificate is out of range")]
    Date(#[source] jiff::Error),
}

/// Reads the validity of the first certificate in `pem`.
pub fn validity(pem: &str) -> Result<Validity, ValidityError> {
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(ValidityError::Pem)?;
    let certificate = block.parse_x509().map_err(ValidityError::Parse)?;
    let dates = certificate.validity();
    Ok(Validity {
        not_before: Timestamp::from_second(dates.not_before.timestamp()).map_err(ValidityError::Date)?,
        not_after: Timestamp::from_second(dates.not_after.timestamp()).map_err(ValidityError::Date)?,
    })
}

/// Whether the certificate is past two thirds of its life. An unreadable certificate needs renewal, too.
pub fn needs_renewal(pem: &str, now: Timestamp) -> bool {
    validity(pem).map_or(true, |validity| now >= validity.renew_from())
}

/// Returns `(not_before, not_after)` for a new certificate, in whole seconds and in rcgen's time type.
pub(crate) fn period<T>(now: Timestamp, lifetime: SignedDuration) -> (T, T)
where
    T: From<std::time::SystemTime>,
{
    let at = |instant: Timestamp| {
        let whole = Timestamp::from_second(instant.as_second()).unwrap_or(instant);
        T::from(std::time::SystemTime::from(whole))
    };
    let until = now.saturating_add(lifetime).unwrap_or(Timestamp::MAX);
    let from = now.saturating_sub(BACKDATED).unwrap_or(Timestamp::MIN);
    (at(from), at(until))
}
