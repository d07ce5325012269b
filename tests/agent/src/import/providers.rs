//! Imports with the manifests of `examples/import`. Matriarch is a real cluster. The other sources are imitated after
//! their documentation, their scripts and published dumps; their own changes to PostgreSQL are missing.

use anyhow::{Context as _, Result, ensure};
use api::databases::{FIRST_FORMAT, WantedDatabase, WantedObjects};
use api::names::ports;
use jiff::Timestamp;
use libtest_mimic::Trial;
use pki::{Authority, Leaf};
use postgres::Binaries;
use serde_json::{Value, json};

use super::comparison::{Expected, compare};
use super::endpoint::Endpoint;
use super::fixture::{self, ImportingCluster, fill_shop, on_import_from, run_next_migration};
use super::source::{PLAIN_SOURCE, SOURCE_HOST, SOURCE_PASSWORD, SOURCE_PORT, SourceOptions};
use crate::databases;
use crate::objects;
use crate::suite::{NETWORK, trial, unless_hanging};
use crate::test_cluster::{TestCluster, until};

struct Imitation {
    manifest: &'static str,
    server: SourceOptions<'static>,
    /// Creates what the provider creates, and the application's empty database.
    script: &'static str,
    tables_belong_to: &'static str,
    /// The keys of the manifest's `tlsSecret`.
    tls_keys: &'static [&'static str],
    shows_passwords: bool,
    expected: Expected<'static>,
    /// Names that the status must report: databases that are left out, changed roles and disabled triggers.
    reported: &'static [&'static str],
}

const RDS: Imitation = Imitation {
    manifest: include_str!("../../../../examples/import/rds.yaml"),
    server: SourceOptions {
        superuser: "rdsadmin",
        hba: "host rdsadmin all all reject\nhostssl all all all md5",
        settings: "shared_preload_libraries = pg_stat_statements\nidle_in_transaction_session_timeout = 1d",
        ..PLAIN_SOURCE
    },
    script: include_str!("sql/rds.sql"),
    tables_belong_to: "postgres",
    tls_keys: &["ca.crt"],
    shows_passwords: false,
    expected: Expected { postgres_becomes: "shop", ..Expected::database("shop") },
    reported: &["rdsadmin", "rdsrepladmin", "reporter", "awsdms_intercept_ddl"],
};

const CLOUD_SQL: Imitation = Imitation {
    manifest: include_str!("../../../../examples/import/cloud-sql.yaml"),
    server: SourceOptions {
        superuser: "cloudsqladmin",
        locale: "en_US.UTF8",
        certified_as: "instance.invalid",
        hba: "host cloudsqladmin all all reject\nhostssl all all all md5 clientcert=verify-ca",
        ..PLAIN_SOURCE
    },
    script: concat!(include_str!("sql/foreign_extension.sql"), include_str!("sql/cloud_sql.sql")),
    tables_belong_to: "postgres",
    tls_keys: &["ca.crt", "tls.crt", "tls.key"],
    shows_passwords: false,
    expected: Expected {
        excluded_schemas: &["google_vacuum_mgmt"],
        excluded_extensions: &["google_vacuum_mgmt"],
        ..RDS.expected
    },
    reported: &["cloudsqladmin", "cloudsqlreplica", "reporter"],
};

const BITNAMI: Imitation = Imitation {
    manifest: include_str!("../../../../examples/import/bitnami.yaml"),
    server: SourceOptions {
        hba: "host all all all md5",
        settings: "ssl = off\nshared_preload_libraries = pgaudit\nclient_min_messages = error",
        ..PLAIN_SOURCE
    },
    script: "ALTER ROLE postgres PASSWORD :'password'; CREATE ROLE repl_user LOGIN REPLICATION PASSWORD 'other'",
    tables_belong_to: "postgres",
    tls_keys: &[],
    shows_passwords: true,
    expected: Expected { source_database: "postgres", ..RDS.expected },
    reported: &["repl_user"],
};

const ZALANDO: Imitation = Imitation {
    manifest: include_str!("../../../../examples/import/zalando.yaml"),
    server: SourceOptions {
        certified_as: "spilo.invalid",
        hba: "hostnossl all all all reject\nhostssl all all all md5",
        settings: "shared_preload_libraries = pg_stat_statements",
        ..PLAIN_SOURCE
    },
    script: concat!(include_str!("sql/foreign_extension.sql"), include_str!("sql/zalando.sql")),
    tables_belong_to: "shop",
    tls_keys: &[],
    shows_passwords: true,
    expected: Expected {
        excluded_schemas: &["metric_helpers", "user_management"],
        excluded_extensions: &["pg_stat_kcache", "set_user"],
        ..Expected::database("shop")
    },
    reported: &["imported_postgres", "standby", "pooler"],
};

const CLOUDNATIVE_PG: Imitation = Imitation {
    manifest: include_str!("../../../../examples/import/cloudnative-pg.yaml"),
    server: SourceOptions {
        locale: "C",
        hba: "hostssl all streaming_replica,cnpg_pooler_pgbouncer all cert\nhost all all all scram-sha-256",
        settings: "wal_level = logical\nssl_min_protocol_version = 'TLSv1.3'",
        ..PLAIN_SOURCE
    },
    script: include_str!("sql/cloudnative_pg.sql"),
    tables_belong_to: "app",
    tls_keys: &["ca.crt"],
    shows_passwords: false,
    expected: Expected::database("app"),
    reported: &["streaming_replica", "reporter"],
};

pub(super) fn trials() -> Vec<Trial> {
    let imitated = |name: &str, imitation: &'static Imitation| {
        on_import_from(name, imitation.server, async move |importing| imitation.run(importing).await)
    };
    vec![
        imitated("from-rds", &RDS),
        imitated("from-cloud-sql", &CLOUD_SQL).with_kind("long major=17"),
        imitated("from-bitnami", &BITNAMI).with_kind("long major=17"),
        imitated("from-zalando", &ZALANDO).with_kind("long major=17"),
        imitated("from-cloudnative-pg", &CLOUDNATIVE_PG).with_kind("long"),
        trial("import::from-matriarch", from_matriarch).with_kind("long"),
    ]
}

impl Imitation {
    async fn run(&self, importing: &ImportingCluster) -> Result<()> {
        const NEXT_TRANSACTION: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot())";
        let (cluster, admin) = (&importing.cluster, importing.source.admin());
        admin.sql("postgres", self.script).await?;
        fill_shop(&admin, self.expected.source_database, self.tables_belong_to).await?;
        let import = apply_manifest(cluster, self.manifest, SOURCE_HOST, SOURCE_PORT)?;
        put_secrets(cluster, &import, &importing.source.authority, self.tls_keys)?;
        if self.tables_belong_to != "postgres" {
            fixture::trust(cluster, self.tables_belong_to);
        }

        let before = admin.sql("postgres", NEXT_TRANSACTION).await?;
        importing.import().await?;
        ensure!(admin.sql("postgres", NEXT_TRANSACTION).await? == before, "the source was written to");
        let report = cluster.status()["import"]["report"].to_string();
        println!("the report: {report}");
        importing.compare(&self.expected).await?;
        for name in self.reported {
            ensure!(report.contains(name), "the status does not name {name}");
        }
        let reporter =
            Endpoint::new(cluster.member("pg-0").address, ports::POSTGRES, "reporter", SOURCE_PASSWORD);
        let login = reporter.sql(self.expected.database, "SELECT count(*) FROM events").await;
        ensure!(login.is_ok() == self.shows_passwords, "with its old password, another role gets {login:?}");
        run_next_migration(cluster).await
    }
}

/// Returns the manifest's `import`.
fn apply_manifest(cluster: &TestCluster, manifest: &str, host: &str, port: u16) -> Result<api::Import> {
    let mut bootstrap = serde_yaml::from_str::<Value>(manifest)?["spec"]["bootstrap"].take();
    bootstrap["import"]["host"] = host.into();
    bootstrap["import"]["port"] = port.into();
    cluster.change_settings(&json!({"init": {"sql": []}}));
    fixture::apply_bootstrap(cluster, &bootstrap);
    cluster.settings().import.context("the manifest imports nothing")
}

fn put_secrets(
    cluster: &TestCluster,
    import: &api::Import,
    authority: &Authority,
    tls_keys: &[&str],
) -> Result<()> {
    // In a provider's bundle, the right authority is not the first.
    let other = Authority::create("other region", Timestamp::now())?;
    let bundle = [other.certificate_pem(), authority.certificate_pem()].concat();
    let client = authority.issue(&Leaf::client("not a role"), Timestamp::now())?;
    let mut files = vec![
        ("ca.crt", bundle.as_str()),
        ("tls.crt", client.certificate_pem()),
        ("tls.key", client.key_pem()),
    ];
    files.retain(|(key, _)| tls_keys.contains(key));
    let password = import.password_secret.as_ref().context("the manifest names no password")?;
    let password_file = (password.key.as_str(), SOURCE_PASSWORD);
    objects::put_secret(&cluster.api, &password.name, &[password_file]);
    if let Some(name) = &import.tls_secret {
        files.extend((*name == password.name).then_some(password_file));
        objects::put_secret(&cluster.api, name, &files);
    }
    Ok(())
}

async fn from_matriarch(binaries: &Binaries) -> Result<()> {
    const MANIFEST: &str = include_str!("../../../../examples/import/matriarch.yaml");
    let (old, new) =
        (TestCluster::new(NETWORK + 1, binaries).await, TestCluster::new(NETWORK, binaries).await);
    old.writer.stop();
    new.writer.stop();
    let test = async {
        let host = old.member("pg-0").address.to_string();
        let authority = start_as_source(&old, &host).await.inspect_err(|_| old.print_logs())?;
        let [source, target] = [&old, &new].map(|it| Endpoint::superuser_of(it.member("pg-0")));
        fill_shop(&source, "app", "app").await?;
        put_secrets(&new, &apply_manifest(&new, MANIFEST, &host, ports::POSTGRES)?, &authority, &["ca.crt"])?;
        fixture::trust(&new, "app");
        for member in &new.members {
            member.start();
        }
        fixture::wait_for_leader(&new).await?;
        new.wait_for_roles("a standby of the copy", "pg-0", Some("pg-1")).await?;
        println!("the report: {}", new.status()["import"]["report"]);
        compare(&source, &target, &Expected::database("app")).await?;
        let members = "SELECT rolname FROM pg_roles WHERE rolname ~ '^m_'";
        let (theirs, ours) = (source.sql("app", members).await?, target.sql("app", members).await?);
        ensure!(
            !theirs.is_empty() && !theirs.lines().any(|it| ours.contains(it)),
            "old members have roles: {ours}"
        );

        // The standby has everything too, although it has imported nothing.
        new.change_settings(&json!({"handoverAway": ["pg-0"]}));
        new.wait_for_roles("the switchover", "pg-1", None).await?;
        run_next_migration(&new).await
    };
    unless_hanging(Box::pin(test)).await.inspect_err(|_| new.print_logs())
}

/// Starts a cluster with a PostgresRole, a PostgresDatabase and a certificate for `host`.
async fn start_as_source(cluster: &TestCluster, host: &str) -> Result<Authority> {
    let authority = objects::put_certificates_also_for(&cluster.api, &[host]);
    objects::put_app_secret(&cluster.api, SOURCE_PASSWORD);
    cluster.change_settings(&json!({"postgres": {"hba": [PLAIN_SOURCE.hba]}}));
    cluster.start_both().await?;
    let database = WantedDatabase {
        mark: databases::mark("d"),
        name: "team".to_owned(),
        owner: "team".to_owned(),
        owner_uid: Some("r".to_owned()),
        ..WantedDatabase::default()
    };
    let roles = vec![databases::role("r", "team")];
    let wanted = WantedObjects {
        report_extensions: true,
        format: FIRST_FORMAT,
        roles,
        databases: vec![database],
        ..WantedObjects::default()
    };
    databases::request_objects(cluster, &wanted, "first");
    let made = json!([{"uid": "d", "digest": "1"}, {"uid": "r", "digest": "1"}]);
    until("the role and the database", || databases::reports(cluster, "pg-0", &made)).await?;
    Ok(authority)
}
