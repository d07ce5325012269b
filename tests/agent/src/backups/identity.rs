//! Tests stores without static keys or without TLS. Two mocks on loopback stand in for AWS STS and for the
//! agent of EKS Pod Identity. They hand out the store's keys in exchange for the current token.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

use super::fixture::{BackedUpCluster, PREFIX};
use super::store::{ACCESS_KEY, KEY};
use crate::objects::CLUSTER_UID;

const ROLE: &str = "backup-role";
const EXPIRATION: &str = "2099-01-01T00:00:00Z";

struct TokenServices {
    sts_port: u16,
    pod_port: u16,
    token_file: PathBuf,
    /// The only token that the services accept.
    accepted: Arc<Mutex<&'static str>>,
    _servers: JoinSet<()>,
}

impl TokenServices {
    async fn start(cluster: &BackedUpCluster) -> anyhow::Result<Self> {
        let [certificate, key] = cluster.store.tls_files();
        let tls = ServerConfig::builder_with_provider(pki::provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(
                vec![CertificateDer::from_pem_file(certificate)?],
                PrivateKeyDer::from_pem_file(key)?,
            )?;
        let (sts, pod) = (TcpListener::bind("127.0.0.1:0").await?, TcpListener::bind("127.0.0.1:0").await?);
        let (sts_port, pod_port) = (sts.local_addr()?.port(), pod.local_addr()?.port());
        let (accepted, mut servers) = (Arc::new(Mutex::new("")), JoinSet::new());
        servers.spawn(serve(sts, Some(TlsAcceptor::from(Arc::new(tls))), Arc::clone(&accepted)));
        servers.spawn(serve(pod, None, Arc::clone(&accepted)));
        let token_file = cluster.root().join("token");
        let services = Self { sts_port, pod_port, token_file, accepted, _servers: servers };
        services.rotate("first-token")?;
        Ok(services)
    }

    /// Replaces the token atomically, as the kubelet does. The former one is no longer accepted.
    fn rotate(&self, token: &'static str) -> anyhow::Result<()> {
        let new = self.token_file.with_extension("new");
        std::fs::write(&new, token)?;
        std::fs::rename(new, &self.token_file)?;
        *self.accepted.lock().unwrap() = token;
        Ok(())
    }

    fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ROLE_ARN", ROLE.to_owned()),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", self.token_file.display().to_string()),
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                format!("http://127.0.0.1:{}/v1/credentials", self.pod_port),
            ),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", self.token_file.display().to_string()),
        ]
    }

    fn repository(&self, cluster: &BackedUpCluster, prefix: &str, identity: &str) -> Value {
        let mut repository = cluster.store.repository(prefix);
        (repository["s3"]["credentialsSecret"], repository["s3"]["identity"]) = (json!(""), json!(identity));
        if identity == "webIdentity" {
            repository["s3"]["stsEndpoint"] = json!(format!("localhost:{}", self.sts_port));
        }
        repository
    }
}

async fn serve(listener: TcpListener, tls: Option<TlsAcceptor>, accepted: Arc<Mutex<&'static str>>) {
    let mut requests = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let (tls, token) = (tls.clone(), *accepted.lock().unwrap());
        requests.spawn(async move {
            if let Some(tls) = tls {
                let keys = format!(
                    "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
                     <AccessKeyId>{ACCESS_KEY}</AccessKeyId><SecretAccessKey>{KEY}</SecretAccessKey>\
                     <SessionToken>session</SessionToken><Expiration>{EXPIRATION}</Expiration>\
                     </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
                );
                let expected = [format!("RoleArn={ROLE}&"), format!("WebIdentityToken={token} ")];
                answer(tls.accept(stream).await?, &expected, &keys).await
            } else {
                let keys = json!({"AccessKeyId": ACCESS_KEY, "SecretAccessKey": KEY, "Token": "session", "Expiration": EXPIRATION});
                answer(stream, &["GET /v1/credentials ".to_owned(), format!("authorization:{token}\r")], &keys.to_string()).await
            }
        });
    }
}

/// Answers one request with `keys` if it contains everything in `expected`, and refuses it otherwise.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    expected: &[String],
    keys: &str,
) -> std::io::Result<()> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await? > 0 {}
    let (status, body) = if expected.iter().all(|part| request.contains(part)) {
        ("200 OK", keys)
    } else {
        ("403 Forbidden", "<Error><Code>AccessDenied</Code></Error>")
    };
    let response =
        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

fn use_repository(cluster: &BackedUpCluster, repository: &Value) {
    cluster.change_settings(&json!({"backup": {"repositories": [repository], "schedules": []}}));
}

pub(super) async fn replaces_keys(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let services = TokenServices::start(cluster).await?;
    cluster.store.start().await?;
    use_repository(cluster, &services.repository(cluster, PREFIX, "webIdentity"));
    cluster.member("pg-0").start();
    cluster.wait_for_words(&["needs the variable AWS_ROLE_ARN"]).await?;

    cluster.kill_all();
    cluster.member("pg-0").start_with(&services.variables());
    cluster.wait_for_backups(1).await?;

    *services.accepted.lock().unwrap() = "second-token";
    let segment = cluster.switch_wal("pg-0").await?;
    let problem = cluster.wait_for_problem("the role trusts the ServiceAccount").await?;
    ensure!(!problem.contains("first-token"), "the status shows the token: {problem}");
    services.rotate("second-token")?;
    cluster.wait_for_mark("pg-0", &format!("{segment}.done")).await?;
    cluster.store.find(PREFIX, &segment).map_err(anyhow::Error::msg)?;

    use_repository(cluster, &services.repository(cluster, "second", "podIdentity"));
    let has_backup = || cluster.store.find("second", "backup.manifest").map(drop);
    crate::test_cluster::until("a backup with the pod's identity", has_backup).await
}

pub(super) async fn serves_a_restore(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let services = TokenServices::start(cluster).await?;
    super::released::copy_sample(cluster)?;
    cluster.store.start().await?;
    let mut released = services.repository(cluster, "released", "webIdentity");
    released["readOnly"] = json!(true);
    cluster.change_settings(&json!({
        "backup": {"repositories": [released]},
        "restore": {"repository": "main", "clusterUid": CLUSTER_UID},
        "init": {"sql": []},
    }));
    cluster.member("pg-0").start_with(&services.variables());
    cluster.wait_for_roles("the restored member leads", "pg-0", None).await?;
    let rows = cluster.query("pg-0", "SELECT string_agg(a::text, ',' ORDER BY a) FROM public.kept").await?;
    ensure!(rows == "1,2,3", "the restored rows are {rows}");
    Ok(())
}

pub(super) async fn plain_http_is_explicit(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.store.start_without_tls().await?;
    let mut repository = cluster.store.repository(PREFIX);
    use_repository(cluster, &repository);
    cluster.member("pg-0").start();
    cluster.wait_for_words(&["add plainHttp: true"]).await?;
    repository["s3"]["plainHttp"] = json!(true);
    use_repository(cluster, &repository);
    cluster.wait_for_backups(1).await.map(drop)
}
