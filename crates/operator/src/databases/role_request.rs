//! The request for one PostgresRole, and the order in which its Secret and PostgreSQL get a new password.
//!
//! 1. The leader applies the role, and leaves its password alone. If it refuses, the Secret stays as it is.
//! 2. The operator writes the password into the Secret, so that it is stored before anybody needs it.
//! 3. The leader sets the password.

use api::{
    Capability, PostgresCluster, PostgresRole,
    conditions::reasons,
    databases::{Mark, WantedPassword, WantedRole, group_refusal},
    names,
};
use k8s_openapi::api::core::v1::Secret;
use kubernetes::{Calls, FieldManager, conditions::WantedCondition};

use super::{
    admission::members_support,
    databases_secret::digest_of,
    failures::Failures,
    login_secret::{self, Password},
    resource::{Resource, ResourceRefusal, report_on},
};
use crate::build::secrets::{ClusterAddress, stray_characters, template};

pub(super) struct RoleRequest<'a> {
    pub(super) cluster: &'a PostgresCluster,
    pub(super) role: &'a PostgresRole,
    pub(super) resource: &'a Resource,
    /// Without a digest.
    pub(super) mark: Mark,
}

impl RoleRequest<'_> {
    /// Writes the role's Secret if that is due. Returns the request, and the Secret's name if it exists.
    /// Adds a warning about the password to `hints`.
    pub(super) async fn prepare(
        &self,
        calls: &Calls,
        failures: &mut Failures,
        address: &ClusterAddress,
        hints: &mut Vec<WantedCondition>,
    ) -> Result<(WantedRole, Option<String>), ResourceRefusal> {
        let Self { role, resource, .. } = *self;
        if !resource.is_deleted() {
            self.check_groups()?;
            self.check_attributes()?;
        }
        if resource.is_deleted() || !role.spec.login {
            return Ok((self.with_verifier(None), None));
        }
        login_secret::check_template(role)?;
        let mut user_password = None;
        if let Some(key) = &role.spec.password_secret {
            let secret = self.read_secret(calls, failures, &key.name).await?;
            user_password = Some(login_secret::user_password(&key.name, &key.key, secret.as_ref())?);
            hints.extend(stray_characters::condition(secret.iter().map(|it| (it, key.key.as_str()))));
        }
        let name = names::login_secret(resource.object_name());
        let existing = self.read_secret(calls, failures, &name).await?;
        let existing = existing.as_ref();
        login_secret::check_owner(role, existing)?;
        if let Some(existing) = existing.filter(|_| user_password.is_none()) {
            login_secret::check_password(existing)?;
            hints.extend(stray_characters::condition([(existing, "password")]));
        }
        let current = existing.and_then(Password::in_secret);
        let wanted = Password::wanted(role, current.as_ref(), user_password);
        let is_new = current.as_ref().is_none_or(|current| current.text != wanted.text);
        // The request that is safe while the Secret does not have `wanted`. It is one that the leader has
        // accepted, if there is any.
        let with_current =
            existing.and_then(login_secret::verifier_of).map(|it| self.with_verifier(Some(it)));
        let held = with_current.filter(|it| self.is_accepted(it)).unwrap_or_else(|| self.with_verifier(None));
        let is_due = !is_new || self.is_accepted(&held) || self.cannot_ask_first();
        let there = existing.map(|_| name.clone());
        let Some(password) = (if is_due { Some(wanted) } else { current }) else { return Ok((held, there)) };
        // The proxy refuses replication connections.
        let direct = role.spec.replication.then(|| address.bypassing_proxy(self.cluster));
        let address = direct.as_ref().unwrap_or(address);
        let (mut secret, verifier) =
            login_secret::build_secret(role, &resource.name, existing, &password, address);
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
        let write = calls.apply(FieldManager::OPERATOR, &secret);
        let is_written = login_secret::is_current(existing, &secret)
            || failures.attempt(resource, "write the role's Secret", write).await.is_some();
        if !is_written && is_new && self.cannot_ask_first() && !self.is_accepted(&held) {
            return Err(ResourceRefusal::new(reasons::WAITING, format!("the Secret {name} was not written")));
        }
        Ok(if is_written && is_due {
            (self.with_verifier(Some(verifier)), Some(name))
        } else {
            (held, there)
        })
    }

    async fn read_secret(
        &self,
        calls: &Calls,
        failures: &mut Failures,
        name: &str,
    ) -> Result<Option<Secret>, ResourceRefusal> {
        let read = calls.get::<Secret>(self.resource.namespace(), name);
        let secret = failures.attempt(self.resource, "read a Secret of the role", read).await;
        secret
            .ok_or_else(|| ResourceRefusal::new(reasons::WAITING, format!("the Secret {name} was not read")))
    }

    fn check_groups(&self) -> Result<(), ResourceRefusal> {
        let groups = &self.role.spec.member_of;
        if let Some(why) = groups.iter().find_map(|group| group_refusal(group)) {
            return Err(ResourceRefusal::of_invalid_spec(why));
        }
        if self.resource.foreign && !groups.is_empty() {
            let why = "spec.memberOf: only a PostgresRole in the cluster's own namespace may have the rights of other roles; \
                       remove it";
            return Err(ResourceRefusal::of_invalid_spec(why));
        }
        Ok(())
    }

    fn check_attributes(&self) -> Result<(), ResourceRefusal> {
        let spec = &self.role.spec;
        let limited = [
            // By SQL, a role could take the names of other namespaces, and any number of them.
            ("createdb", spec.createdb, "create databases; remove it, and make a PostgresDatabase for each"),
            ("createrole", spec.createrole, "create roles; remove it, and make a PostgresRole for each"),
            ("replication", spec.replication, "read all databases; remove it"),
            ("bypassrls", spec.bypassrls, "bypass row security; remove it"),
            ("inherit", spec.inherit == Some(false), "decide about the rights of other roles; remove it"),
        ];
        match limited.into_iter().find(|(_, is_set, _)| *is_set && self.resource.foreign) {
            Some((field, _, what)) => Err(ResourceRefusal::of_invalid_spec(format!(
                "spec.{field}: only a PostgresRole in the cluster's own namespace may {what}"
            ))),
            None => Ok(()),
        }
    }

    fn is_accepted(&self, request: &WantedRole) -> bool {
        let report = report_on(self.cluster, self.resource);
        report.is_some_and(|report| report.digest == request.mark.digest && report.error.is_none())
    }

    /// If an older agent adopts a role without a password, it takes the first generated one for a change and
    /// replaces the role's own. So it gets the password at once, unless it is known to refuse the role.
    fn cannot_ask_first(&self) -> bool {
        self.mark.adopt
            && !members_support(self.cluster, Capability::ObjectNamespaces)
            && report_on(self.cluster, self.resource).is_none_or(|report| report.error.is_none())
    }

    fn with_verifier(&self, verifier: Option<String>) -> WantedRole {
        let (spec, lives) = (&self.role.spec, !self.resource.is_deleted());
        let generated = spec.password_secret.is_none();
        let mut wanted = WantedRole {
            mark: self.mark.clone(),
            name: self.resource.name.clone(),
            login: spec.login && lives,
            password: verifier.map(|verifier| WantedPassword { verifier, generated }),
            member_of: if lives { spec.member_of.clone() } else { Vec::new() },
            createdb: spec.createdb && lives,
            replication: spec.replication && lives,
            createrole: spec.createrole && lives,
            bypassrls: spec.bypassrls && lives,
            noinherit: spec.inherit == Some(false),
            connection_limit: spec.connection_limit,
            parameters: spec.parameters.clone(),
        };
        wanted.mark.digest = digest_of(&wanted);
        wanted
    }
}
