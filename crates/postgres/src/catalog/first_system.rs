//! The system identifier that the data had before its first major upgrade.
//!
//! What the agent stores in roles carries an identifier, because `pg_dumpall` copies roles to other clusters.
//! `pg_upgrade` changes that identifier, so a file in the data directory keeps the first one. Clones and backups
//! copy the file, and dumps do not.

use std::io::ErrorKind;
use std::path::Path;

use crate::files::durable::{self, DurableError};

const FILE: &str = "first-system";

/// Makes a constant query that can read the column `system_identifier` of the table `first_system`.
macro_rules! with_first_system {
    ($query:literal) => {
        concat!(
            "WITH first_system (system_identifier) AS (
                SELECT coalesce(pg_read_file('first-system', 0::int8, 32::int8, true)::int8, system_identifier)
                  FROM pg_control_system()) ",
            $query
        )
    };
}
pub(crate) use with_first_system;

/// Writes the file into the data directory `new`. `identifier` is the present one of the directory `old`.
pub fn carry_over(old: &Path, identifier: u64, new: &Path) -> Result<(), DurableError> {
    let path = old.join(FILE);
    let first = match std::fs::read(&path) {
        // SQL shows the identifier as a signed number.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            format!("{}\n", identifier.cast_signed()).into_bytes()
        }
        read => read.map_err(DurableError::at("read", &path))?,
    };
    durable::write(&new.join(FILE), &first, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_identifier_outlives_a_second_upgrade() {
        let [first, second, third] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        carry_over(first.path(), u64::MAX, second.path()).unwrap();
        carry_over(second.path(), 2, third.path()).unwrap();
        assert_eq!(std::fs::read_to_string(third.path().join(FILE)).unwrap(), "-1\n");
    }
}
