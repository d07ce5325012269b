//! The name of the directory in which a cluster keeps its WAL and backups (B1).

use std::fmt;

use super::Record;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupDirectory {
    pub cluster_uid: String,
    /// Each takeover from a partner site begins a directory. A cluster without a site stays at 1.
    pub tenure: u16,
    /// The major version, if an upgrade to it has begun the directory.
    pub upgraded_to: Option<u16>,
}

impl BackupDirectory {
    /// The last part of a UID is longer than any suffix.
    pub fn parse(name: &str) -> Self {
        let (name, upgraded_to) = split_number(name, "-");
        let (name, tenure) = split_number(name, "-t");
        Self { cluster_uid: name.to_owned(), tenure: tenure.unwrap_or(1), upgraded_to }
    }

    /// Whether the same cluster has written to `earlier` before.
    pub fn succeeds(&self, earlier: &Self) -> bool {
        self.cluster_uid == earlier.cluster_uid
            && (self.tenure, self.upgraded_to) > (earlier.tenure, earlier.upgraded_to)
    }
}

fn split_number<'a>(name: &'a str, separator: &str) -> (&'a str, Option<u16>) {
    let split = name.rsplit_once(separator).filter(|(_, digits)| (2..=5).contains(&digits.len()));
    split.and_then(|(rest, digits)| Some((rest, Some(digits.parse().ok()?)))).unwrap_or((name, None))
}

impl fmt::Display for BackupDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cluster_uid)?;
        if self.tenure > 1 {
            write!(f, "-t{:02}", self.tenure)?;
        }
        self.upgraded_to.map_or(Ok(()), |major| write!(f, "-{major}"))
    }
}

impl Record {
    pub fn backup_directory(&self) -> BackupDirectory {
        if let Some(start) = self.start_notice() {
            return start.tenure.directory();
        }
        BackupDirectory {
            cluster_uid: self.cluster_uid.clone(),
            tenure: 1,
            upgraded_to: self.upgraded.as_ref().map(|it| it.major),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BackupDirectory;

    #[test]
    fn names_are_read_back_and_ordered() {
        for uid in ["5f0c1a2e-0000-4000-8000-000000000018", "shop-eu"] {
            let names = ["", "-17", "-18", "-t02", "-t02-19", "-t104"].map(|suffix| format!("{uid}{suffix}"));
            let all = names.clone().map(|name| BackupDirectory::parse(&name));
            assert_eq!(all.clone().map(|it| it.to_string()), names);
            assert!(all.windows(2).all(|it| it[1].succeeds(&it[0]) && !it[0].succeeds(&it[1])));
        }
    }
}
