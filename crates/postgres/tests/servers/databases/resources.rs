//! Resources that a test edits and applies as the agent does, and logins that try what a role can do.

use postgres::catalog::databases::{
    AppliedDatabase, Difference, apply_database, read_database_differences, read_role_differences,
    record_generations,
};

use super::tenants::{claim_of, role_of, tenant};
use super::*;

/// A primary that lets every role in without a password, because a SCRAM login is slow in a debug build.
pub(super) async fn trusting(lab: &Arc<PgLab>) -> PgMember {
    let mut one = PgMember::new(lab, 1);
    one.settings.hba.user_lines = vec![HbaLine::new("host all all 127.0.0.1/32 trust").unwrap()];
    // Compressing the pages of new databases would take a fifth of the time of a series of edits.
    one.settings.user = user_parameters(&[("shared_buffers", "32MB"), ("wal_compression", "off")], &[]);
    one.initialize().await;
    one.set_names(Names::Alone).await;
    one
}

pub(super) fn new_role(namespace: &str, name: &str) -> RoleSpec {
    let mut role = role_of(namespace, &format!("role {name}"), name);
    role.claim.generation = Some(0);
    role
}

/// Applies `role` as a new generation.
pub(super) async fn edit_role(session: &Session, role: &mut RoleSpec) -> Result<(), DatabasesError> {
    role.claim.generation = role.claim.generation.map(|generation| generation + 1);
    ensure_role(session, role).await.map(drop)
}

pub(super) async fn make_role(session: &Session, namespace: &str, name: &str) -> RoleSpec {
    let mut role = new_role(namespace, name);
    edit_role(session, &mut role).await.unwrap();
    role
}

/// What an upgraded agent does with a resource that an older one has applied.
pub(super) async fn upgrade_role(session: &Session, role: &mut RoleSpec) -> Vec<Difference> {
    role.claim.generation = Some(7);
    record_generations(session, &[(role.claim.uid.clone(), 7)].into()).await.unwrap();
    let _refused_or_not = ensure_role(session, role).await;
    read_role_differences(session, role).await.unwrap()
}

#[derive(Debug)]
pub(super) struct DatabaseOutcome {
    pub(super) result: Result<AppliedDatabase, DatabasesError>,
    pub(super) differences: Vec<Difference>,
}

#[derive(Debug, Clone)]
pub(super) struct DatabaseResource {
    pub(super) spec: DatabaseSpec,
    pub(super) contents: DatabaseContents,
}

impl DatabaseResource {
    pub(super) fn new(namespace: &str, name: &str, owner: &str) -> Self {
        let mut claim = claim_of(&format!("database {name}"), tenant(namespace, &[]));
        claim.generation = Some(0);
        let contents = DatabaseContents { tenant: claim.tenant.clone(), ..DatabaseContents::default() };
        let spec =
            DatabaseSpec { claim, name: name.to_owned(), owner: owner.to_owned(), ..database("", false) };
        Self { spec, contents }
    }

    pub(super) fn grant(&mut self, role: &str, access: Access, schemas: &[&str]) -> &mut Self {
        let schemas = schemas.iter().map(|schema| (*schema).to_owned()).collect();
        self.contents.grants.insert(role.to_owned(), Grant { access, namespace: None, schemas });
        self
    }

    /// Applies the resource as a new generation.
    pub(super) async fn edit(&mut self, member: &PgMember) -> Result<(), DatabasesError> {
        self.spec.claim.generation = self.spec.claim.generation.map(|generation| generation + 1);
        self.apply(member).await.result.map(drop)
    }

    pub(super) async fn apply(&mut self, member: &PgMember) -> DatabaseOutcome {
        let session = member.session().await;
        let result = self.apply_from(member, &session).await;
        let differences = read_database_differences(&session, &self.spec, &self.contents).await.unwrap();
        DatabaseOutcome { result, differences }
    }

    pub(super) async fn apply_from(
        &mut self,
        member: &PgMember,
        session: &Session,
    ) -> Result<AppliedDatabase, DatabasesError> {
        self.contents.generation = self.spec.claim.generation;
        self.spec.options.is_private =
            self.contents.connect == Some(postgres::catalog::databases::Connect::Granted);
        let enter = || Session::open_database(&member.layout, &self.spec.name, TIMEOUT);
        apply_database(session, enter, &self.spec, &self.contents).await
    }
}

/// Logs in and runs `statements`. The error is the SQLSTATE.
pub(super) async fn run_as(
    member: &PgMember,
    role: &str,
    database: &str,
    statements: &str,
) -> Result<(), String> {
    let code = |error: tokio_postgres::Error| error.code().unwrap().code().to_owned();
    let client = connect(member.tcp_config(role).dbname(database)).await.map_err(code)?;
    client.batch_execute(statements).await.map_err(code)
}

/// The result of [`run_as`] for a role that lacks a privilege.
pub(super) fn denied() -> Result<(), String> {
    Err("42501".to_owned())
}
