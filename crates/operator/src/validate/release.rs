//! Parses PostgreSQL releases, such as 17.12, from server version strings and image tags.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PostgresRelease {
    pub major: i32,
    pub minor: u32,
}

impl fmt::Display for PostgresRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl PostgresRelease {
    /// Parses `17.12`, also with a suffix as in `17.12-bookworm`. Returns `None` if the text has no minor
    /// version, such as `17`, `17-alpine` or `19rc1`.
    pub fn parse(text: &str) -> Option<Self> {
        let (major, rest) = text.split_once('.')?;
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        Some(Self { major: major.parse().ok()?, minor: rest.get(..end)?.parse().ok()? })
    }

    pub fn of_image(image: &str, major: i32) -> Option<Self> {
        let without_digest = image.split('@').next()?;
        let (_, tag) = without_digest.rsplit('/').next()?.split_once(':')?;
        Self::parse(tag).filter(|release| release.major == major)
    }
}

/// Whether both name the official image of one minor version, as `postgres:17.12` and
/// `docker.io/library/postgres:17.12-trixie` do. A mirror or a digest is another image.
pub(super) fn is_same_official_release(one: &str, other: &str) -> bool {
    let release = |image: &str| {
        let tag = image.trim_start_matches("docker.io/library/").strip_prefix("postgres:")?;
        PostgresRelease::parse(tag).filter(|_| !tag.contains('@'))
    };
    release(one).is_some() && release(one) == release(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tag_with_a_minor_version_names_a_release() {
        for (image, wanted) in [
            ("postgres:17.12", Some("17.12")),
            ("registry.example:5000/team/postgres:17.12-bookworm", Some("17.12")),
            ("postgres:17.12@sha256:0123", Some("17.12")),
            ("postgres:17.0-1.pgdg", Some("17.0")),
            ("postgres:17", None),
            ("postgres:17-alpine3.22", None),
            ("postgres:latest", None),
            ("postgres:16.16", None),
            ("registry.example:5000/postgres", None),
            ("postgres@sha256:17.12", None),
        ] {
            let found = PostgresRelease::of_image(image, 17).map(|release| release.to_string());
            assert_eq!(found.as_deref(), wanted, "{image}");
        }
    }

    #[test]
    fn releases_are_compared_as_numbers() {
        let release = |text| PostgresRelease::parse(text).unwrap();
        assert!(release("17.9") < release("17.12"));
        assert_eq!(PostgresRelease::parse("19rc1"), None);
    }
}
