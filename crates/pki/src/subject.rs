//! Reads whom an existing certificate names, so that it can be renewed without knowing why it has these names.

use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};

use crate::Authority;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertifiedNames {
    /// Empty if the subject has none.
    pub common_name: String,
    /// The DNS names among the alternative names, in their order.
    pub hosts: Vec<String>,
}

impl CertifiedNames {
    /// Reads the first certificate in `pem`. Returns `None` if that is unreadable.
    pub fn of(pem: &str) -> Option<Self> {
        let (_, block) = parse_x509_pem(pem.as_bytes()).ok()?;
        let certificate = block.parse_x509().ok()?;
        let common_name = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
        let alternative = certificate.subject_alternative_name().ok()?;
        let hosts = alternative.iter().flat_map(|it| &it.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(host) => Some((*host).to_owned()),
            _ => None,
        });
        Some(Self { common_name: common_name.unwrap_or_default().to_owned(), hosts: hosts.collect() })
    }
}

impl Authority {
    /// Whether the first certificate in `pem` has this authority's signature, even if it has expired.
    pub fn has_signed(&self, pem: &str) -> bool {
        let blocks = [self.certificate_pem(), pem].map(|pem| parse_x509_pem(pem.as_bytes()));
        let [Ok((_, own)), Ok((_, other))] = blocks else { return false };
        let (Ok(own), Ok(other)) = (own.parse_x509(), other.parse_x509()) else { return false };
        other.verify_signature(Some(own.public_key())).is_ok()
    }
}
