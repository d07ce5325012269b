//! The request for one PostgresRole, and the order in which its Secret and PostgreSQL get a new password.
//!
//! 1. The leader applies the role, and leaves its password alone. If it refuses, the Secret stays as it is.
//! 2. The operator writes the password into the Secret, so that it is stored before anybody needs it.
//! 3. The leader sets the password.

use api::{
    PostgresCluster, PostgresRole,
    databases::{ComingPassword, Mark, WantedPassword, WantedRole, group_refusal},
    health::{Reason, WantedCondition},
    names,
};
use k8s_openapi::api::core::v1::Secret;
use kubernetes::{Calls, FieldManager};
use postgres::catalog::scram::Verifier;

use super::{
    context::DatabasesContext,
    databases_secret::digest_of,
    failures::Failures,
    login_secret::{self, Password},
    recent_reads::{Changed, key_of},
    resource::{Resource, ResourceRefusal, report_on},
};
use crate::build::secrets::{ClusterAddress, stray_characters, template};

pub(super) struct RoleRequest<'a> {
    pub(super) cluster: &'a PostgresCluster,
    pub(super) role: &'a PostgresRole,
    pub(super) resource: &'a Resource,
    /// Without a digest.
    pub(super) mark: Mark,
    /// Whether the leader's list has this resource already.
    pub(super) is_published: bool,
    /// The role's Secret, if this reconciliation has read it already.
    pub(super) listed_secret: Option<&'a Secret>,
    pub(super) context: &'a DatabasesContext,
}

pub(super) struct PreparedRole {
    pub(super) wanted: WantedRole,
    /// The name of the role's Secret, if that exists.
    pub(super) secret: Option<String>,
    /// Why the password or the Secret stays as it is, while the rest of the role is applied.
    pub(super) held_back: Option<ResourceRefusal>,
    pub(super) coming: Option<ComingPassword>,
}

impl RoleRequest<'_> {
    /// Writes the role's Secret if that is due. Adds a warning about the password to `hints`.
    pub(super) async fn prepare(
        &self,
        calls: &Calls,
        failures: &mut Failures,
        address: &ClusterAddress,
        hints: &mut Vec<WantedCondition>,
    ) -> Result<PreparedRole, ResourceRefusal> {
        let Self { role, resource, .. } = *self;
        if !resource.is_deleted() {
            self.check_groups()?;
            self.check_attributes()?;
        }
        let without_password = |held_back| PreparedRole {
            wanted: self.with_password(None),
            secret: None,
            held_back,
            coming: None,
        };
        if resource.is_deleted() || !role.spec.login {
            return Ok(without_password(None));
        }
        match self.prepare_login(calls, failures, address, hints).await {
            // A fault of a Secret must not preserve rights that the resource has withdrawn.
            Err(refusal) if self.is_published => Ok(without_password(Some(refusal))),
            prepared => prepared,
        }
    }

    async fn prepare_login(
        &self,
        calls: &Calls,
        failures: &mut Failures,
        address: &ClusterAddress,
        hints: &mut Vec<WantedCondition>,
    ) -> Result<PreparedRole, ResourceRefusal> {
        let Self { role, resource, .. } = *self;
        login_secret::check_template(role)?;
        let name = names::login_secret(resource.object_name());
        let unlisted = match self.listed_secret {
            Some(_) => None,
            None => self.read_secret(calls, failures, &name).await?,
        };
        let existing = self.listed_secret.or(unlisted.as_ref());
        login_secret::check_owner(role, existing)?;
        let current = existing.and_then(Password::in_secret);
        let (user_password, held_back) =
            match (self.read_user_password(calls, failures, hints).await, &current) {
                (Ok(password), _) => (password, None),
                (Err(mut refusal), Some(current)) => {
                    refusal.message.push_str("; until then, the role keeps its password");
                    (Some(current.text.clone()), Some(refusal))
                }
                (Err(refusal), None) => return Err(refusal),
            };
        if let Some(existing) = existing.filter(|_| user_password.is_none()) {
            login_secret::check_password(existing)?;
            hints.extend(stray_characters::condition([(existing, "password")]));
        }
        // A stored password that stands in for the user's may be a generated one, so it counts as such.
        let generated = user_password.is_none() || held_back.is_some();
        let with_verifier = |verifier| self.with_password(Some(WantedPassword { verifier, generated }));
        let wanted = Password::wanted(role, current.as_ref(), user_password);
        let is_new = current.as_ref().is_none_or(|current| current.text != wanted.text);
        let coming = self.coming_password((!generated || !is_new).then_some(wanted.text.as_str()), generated);
        // The request that is safe while the Secret does not have `wanted`. It is one that the leader has
        // accepted, if there is any.
        let with_current =
            existing.and_then(login_secret::verifier_of).map(|it| with_verifier(it.as_str().to_owned()));
        let held = with_current.filter(|it| self.is_accepted(it)).unwrap_or_else(|| self.with_password(None));
        let is_due = !is_new || self.is_accepted(&held);
        let there = existing.map(|_| name.clone());
        let Some(password) = (if is_due { Some(wanted) } else { current }) else {
            return Ok(PreparedRole { wanted: held, secret: there, held_back, coming });
        };
        // The proxy refuses replication connections.
        let direct = (role.spec.replication == Some(true)).then(|| address.bypassing_proxy(self.cluster));
        let address = direct.as_ref().unwrap_or(address);
        let DatabasesContext { verifiers, recent, .. } = self.context;
        let (mut secret, verifier) =
            login_secret::build_secret(role, &resource.name, existing, &password, address, verifiers);
        hints.extend(
            role.spec
                .secret_template
                .as_ref()
                .and_then(|it| template::condition("spec.secretTemplate", &secret, it)),
        );
        // Another namespace belongs to another team, which has `spec.secretTemplate` for its labels.
        if role.metadata.namespace == self.cluster.metadata.namespace {
            self.cluster.spec.common_metadata.add_to(&mut secret.metadata);
        }
        let write = async {
            recent.note_change(&key_of(self.cluster), Changed::Secret, &secret.metadata);
            calls.apply(FieldManager::OPERATOR, &secret).await
        };
        let is_written = login_secret::is_current(existing, &secret)
            || failures.attempt(resource, "write the role's Secret", write).await.is_some();
        Ok(if is_written && is_due {
            PreparedRole { wanted: with_verifier(verifier), secret: Some(name), held_back, coming }
        } else {
            PreparedRole { wanted: held, secret: there, held_back, coming }
        })
    }

    /// Lets the members of a standby site compare `password` with the active site's, without giving it to
    /// them. It is `None` if it is yet to be generated.
    fn coming_password(&self, password: Option<&str>, generated: bool) -> Option<ComingPassword> {
        let site = self.cluster.site_status().filter(|_| self.cluster.is_standby_site())?;
        let salt = site.role_salts.get(&self.resource.name);
        let password = password.map(|password| {
            let verifier = salt.and_then(|salt| Verifier::with_salt_text(password, salt));
            WantedPassword { verifier: verifier.map_or_default(|it| it.as_str().to_owned()), generated }
        });
        let resource = format!("{}/{}", self.resource.namespace(), self.resource.object_name());
        Some(ComingPassword { role: self.resource.name.clone(), resource, password })
    }

    async fn read_user_password(
        &self,
        calls: &Calls,
        failures: &mut Failures,
        hints: &mut Vec<WantedCondition>,
    ) -> Result<Option<String>, ResourceRefusal> {
        let Some(key) = &self.role.spec.password_secret else { return Ok(None) };
        let secret = self.read_secret(calls, failures, &key.name).await?;
        let password = login_secret::user_password(&key.name, &key.key, secret.as_ref())?;
        hints.extend(stray_characters::condition(secret.iter().map(|it| (it, key.key.as_str()))));
        Ok(Some(password))
    }

    async fn read_secret(
        &self,
        calls: &Calls,
        failures: &mut Failures,
        name: &str,
    ) -> Result<Option<Secret>, ResourceRefusal> {
        let read = calls.get::<Secret>(self.resource.namespace(), name);
        let secret = failures.attempt(self.resource, "read a Secret of the role", read).await;
        secret.ok_or_else(|| ResourceRefusal::new(Reason::Waiting, format!("the Secret {name} was not read")))
    }

    fn check_groups(&self) -> Result<(), ResourceRefusal> {
        let spec = &self.role.spec;
        let fields = [("memberOf", &spec.member_of), ("adminOf", &spec.admin_of)];
        let mut groups =
            fields.into_iter().flat_map(|(field, groups)| groups.iter().map(move |it| (field, it)));
        if let Some(why) = groups.find_map(|(field, group)| group_refusal(field, group)) {
            return Err(ResourceRefusal::of_invalid_spec(why));
        }
        match spec.member_of.iter().find(|group| self.resource.foreign && group.starts_with("pg_")) {
            Some(group) => Err(ResourceRefusal::of_invalid_spec(format!(
                "spec.memberOf: {group} has rights in all databases, so only a PostgresRole in the cluster's own \
                 namespace may join it; remove it"
            ))),
            None => Ok(()),
        }
    }

    fn check_attributes(&self) -> Result<(), ResourceRefusal> {
        let spec = &self.role.spec;
        let limited = [
            // By SQL, a role could take the names of other namespaces, and any number of them.
            ("createdb", spec.createdb, "create databases; remove it, and make a PostgresDatabase for each"),
            ("createrole", spec.createrole, "create roles; remove it, and make a PostgresRole for each"),
            ("replication", spec.replication, "read all databases; remove it"),
            ("bypassrls", spec.bypassrls, "bypass row security; remove it"),
            ("adminOf", Some(!spec.admin_of.is_empty()), "add members to roles; write memberOf instead"),
        ];
        match limited.into_iter().find(|(_, value, _)| *value == Some(true) && self.resource.foreign) {
            Some((field, _, what)) => Err(ResourceRefusal::of_invalid_spec(format!(
                "spec.{field}: only a PostgresRole in the cluster's own namespace may {what}"
            ))),
            None => Ok(()),
        }
    }

    /// The request by which the leader takes away what a refused resource no longer gives.
    pub(super) fn as_refused(&self) -> WantedRole {
        WantedRole { mark: self.mark.clone(), ..self.with_password(None) }
    }

    fn is_accepted(&self, request: &WantedRole) -> bool {
        let report = report_on(self.cluster, self.resource);
        report.is_some_and(|report| report.digest == request.mark.digest && report.error.is_none())
    }

    fn with_password(&self, password: Option<WantedPassword>) -> WantedRole {
        let (spec, lives) = (&self.role.spec, !self.resource.is_deleted());
        let mut wanted = WantedRole {
            mark: self.mark.clone(),
            name: self.resource.name.clone(),
            login: spec.login && lives,
            password,
            member_of: if lives { spec.groups() } else { Vec::new() },
            admin_of: if lives { spec.admin_of.clone() } else { Vec::new() },
            denied: spec.denied_attributes(),
            createdb: spec.createdb == Some(true) && lives,
            replication: spec.replication == Some(true) && lives,
            createrole: spec.createrole == Some(true) && lives,
            bypassrls: spec.bypassrls == Some(true) && lives,
            noinherit: spec.inherit == Some(false),
            connection_limit: spec.connection_limit,
            parameters: spec.parameters.clone(),
        };
        wanted.mark.digest = digest_of(&wanted);
        wanted
    }
}
