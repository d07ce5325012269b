//! At a standby site, finds the passwords that a takeover would change.
//!
//! Only the operator has the password of a PostgresRole, and only the members have the replicated verifier.
//! So the status names each verifier's salt, and the operator answers with its own password's verifier for
//! that salt.

use std::collections::BTreeMap;
use std::time::Duration;

use api::databases::ComingPassword;
use ha::Instant;
use postgres::Session;
use postgres::catalog::databases::{RolePassword, read_role_passwords};
use postgres::catalog::scram::Verifier;

use crate::acts::upkeep::passwords::list_differing_secrets;
use crate::clock;
use crate::databases::apply::read_wanted;
use crate::member::Member;

/// The operator answers a new salt within this time, unless it is away or the cluster is paused.
const ANSWER_TIME: Duration = Duration::from_secs(60);
const MAX_NAMED_ROLES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtTakeover {
    Stays,
    Changes,
    /// The operator has not answered the present salt yet.
    Unknown,
}

#[derive(Default)]
pub(super) struct PasswordComparison {
    /// The digest of the operator's list that `coming` is from.
    version: Option<String>,
    coming: Vec<ComingPassword>,
    unanswered_since: Option<Instant>,
    pub(super) salts: BTreeMap<String, String>,
}

impl PasswordComparison {
    /// Returns the warning of the standby site `site`. It goes into the stores, so it has only names.
    pub(super) async fn compare(
        &mut self,
        member: &Member,
        session: &Session,
        site: &str,
    ) -> anyhow::Result<Option<String>> {
        self.read_coming(member).await?;
        let names: Vec<&str> = self.coming.iter().map(|it| it.role.as_str()).collect();
        let present = read_role_passwords(session, &names).await?;
        self.salts = present
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), comparable(it)?.salt_text())))
            .collect();
        let changing = name_roles(&self.coming, &present, AtTakeover::Changes);
        let unknown = name_roles(&self.coming, &present, AtTakeover::Unknown);
        let now = clock::now();
        self.unanswered_since = unknown.is_some().then_some(self.unanswered_since.unwrap_or(now));
        let is_overdue = self.unanswered_since.is_some_and(|since| now.since(since) >= ANSWER_TIME);

        let mut parts = Vec::new();
        let secrets = list_differing_secrets(member, session).await?;
        if !secrets.is_empty() {
            parts.push(format!(
                "a takeover by {site} would lock clients out, because it has other passwords in {}: store the \
                 active site's passwords in a Secret at {site}, and name that in spec.appPasswordSecret and \
                 spec.superuserPasswordSecret",
                secrets.join(" and ")
            ));
        }
        if let Some(roles) = changing {
            parts.push(format!(
                "a takeover by {site} would change the passwords of its PostgresRoles {roles}: copy each \
                 password from the active site into a Secret at {site}, and name that in spec.passwordSecret"
            ));
        }
        if let Some(roles) = unknown.filter(|_| is_overdue) {
            parts.push(format!(
                "{site} cannot compare the passwords of its PostgresRoles {roles}: check that its operator \
                 runs, and that it is not paused"
            ));
        }
        Ok((!parts.is_empty()).then(|| parts.join("; ")))
    }

    async fn read_coming(&mut self, member: &Member) -> anyhow::Result<()> {
        let version = member.cluster_config.get().databases;
        if version.is_none() {
            self.coming.clear();
        } else if version != self.version {
            let wanted = read_wanted(&member.calls, &member.config.namespace, &member.config.cluster);
            self.coming = wanted.await?.coming_passwords;
        }
        self.version = version;
        Ok(())
    }
}

/// A role can give itself a verifier of any size and cost, which the operator must not have to repeat.
fn comparable(password: &RolePassword) -> Option<&Verifier> {
    password.verifier.as_ref().filter(|it| it.has_default_form())
}

fn foresee(coming: &ComingPassword, present: &RolePassword) -> AtTakeover {
    let is_generated = coming.password.as_ref().is_none_or(|it| it.generated);
    if is_generated && !present.is_from_resource {
        return AtTakeover::Stays;
    }
    let Some((coming, present)) = coming.password.as_ref().zip(comparable(present)) else {
        return AtTakeover::Changes;
    };
    match Verifier::parse(&coming.verifier).filter(|it| it.salt_text() == present.salt_text()) {
        Some(answer) if answer == *present => AtTakeover::Stays,
        Some(_) => AtTakeover::Changes,
        None => AtTakeover::Unknown,
    }
}

/// Names the resources with this `outcome`. A role that has no password yet has no client to lock out.
fn name_roles(
    coming: &[ComingPassword],
    present: &BTreeMap<String, RolePassword>,
    outcome: AtTakeover,
) -> Option<String> {
    let affected =
        coming.iter().filter(|it| present.get(&it.role).is_some_and(|now| foresee(it, now) == outcome));
    let names: Vec<&str> = affected.map(|it| it.resource.as_str()).collect();
    (!names.is_empty()).then(|| text::name_some(&names, MAX_NAMED_ROLES))
}

#[cfg(test)]
mod tests {
    use api::databases::WantedPassword;

    use super::*;

    #[test]
    fn only_a_password_that_the_takeover_would_replace_by_another_is_a_change() {
        let replicated = Verifier::new("east");
        let answer = |password| Verifier::with_salt_text(password, &replicated.salt_text());
        for (answer, generated, is_from_resource, expected) in [
            (answer("east"), false, true, AtTakeover::Stays),
            (answer("west"), true, true, AtTakeover::Changes),
            (None, true, true, AtTakeover::Changes),
            (None, true, false, AtTakeover::Stays),
            (answer("west"), true, false, AtTakeover::Stays),
            (answer("west"), false, false, AtTakeover::Changes),
            (Some(Verifier::new("east")), false, true, AtTakeover::Unknown),
        ] {
            let password = answer.map(|it| WantedPassword { verifier: it.as_str().to_owned(), generated });
            let coming = ComingPassword { role: "shop".to_owned(), resource: "a/b".to_owned(), password };
            let present = RolePassword { verifier: Some(replicated.clone()), is_from_resource };
            assert_eq!(foresee(&coming, &present), expected, "{coming:?} {present:?}");
        }
    }
}
