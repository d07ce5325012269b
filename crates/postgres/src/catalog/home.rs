//! Notes in the data in which namespace its cluster runs, so that a copy of the volumes can tell that it is one.
//!
//! The note is the comment of [`MEMBER_GROUP`]. It is replicated, so all members of a copy agree on whether the copy
//! has been separated from its original. Tested by `tests/agent`.

use std::fmt;

use crate::server::quoting::quote_literal;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError};
use crate::settings::MEMBER_GROUP;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Home {
    pub namespace: String,
    /// A copy of the volumes keeps the identity. A restored cluster and another site have their own.
    pub identity: String,
}

/// The stored format.
impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.identity)
    }
}

impl Home {
    /// Returns `None` if no primary has written the note yet, or if a user has replaced it.
    pub async fn read(session: &Session) -> Result<Option<Self>, SqlError> {
        const QUERY: &str = "SELECT (SELECT shobj_description(oid, 'pg_authid') FROM pg_authid WHERE rolname = $1::text::name)";
        let comment: Option<RawText> =
            session.value("read the namespace of the data", QUERY, &[&MEMBER_GROUP]).await?;
        Ok(comment.and_then(|comment| Self::parse(&comment.to_string())))
    }

    fn parse(text: &str) -> Option<Self> {
        let (namespace, identity) = text.split_once('/')?;
        Some(Self { namespace: namespace.to_owned(), identity: identity.to_owned() })
    }

    pub async fn write(&self, session: &Session) -> Result<(), SqlError> {
        const WHAT: &str = "note the namespace of the data";
        let value = self.to_string();
        let text = quote_literal(&value).map_err(|_| SqlError::Answer { what: WHAT, value })?;
        session.batch(WHAT, &format!("COMMENT ON ROLE {MEMBER_GROUP} IS {text}")).await
    }

    pub fn is_copy_of(&self, noted: &Self) -> bool {
        self.identity == noted.identity && self.namespace != noted.namespace
    }
}

#[cfg(test)]
mod tests {
    use super::Home;

    #[test]
    fn only_the_same_identity_in_another_namespace_is_a_copy() {
        let own = Home { namespace: "shop".to_owned(), identity: "uid".to_owned() };
        assert_eq!(own.to_string(), "shop/uid");
        for (noted, is_copy) in
            [("old/uid", true), ("shop/uid", false), ("old/site", false), ("a remark", false)]
        {
            assert_eq!(Home::parse(noted).is_some_and(|it| own.is_copy_of(&it)), is_copy, "{noted}");
        }
    }
}
