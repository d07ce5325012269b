//! Connects with tokio-postgres. TLS comes from a rustls connector, which always verifies the certificate.

use anyhow::Result;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::QUERY;
use crate::secret::{file, read};

pub(crate) async fn is_encrypted(way: &str) -> Result<bool> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(file("ca.crt")?)? {
        roots.add(certificate?)?;
    }
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but sqlx uses it here too")]
    let tls = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
    let tls = MakeRustlsConnect::new(tls);
    let (client, connection) = if way == "uri" {
        tokio_postgres::connect(&read("uri")?, tls).await?
    } else {
        let mut config = Config::new();
        config
            .host(read("host")?)
            .port(read("port")?.parse()?)
            .dbname(read("database")?)
            .user(read("username")?)
            .password(read("password")?)
            .ssl_mode(SslMode::Require);
        config.connect(tls).await?
    };
    let connection = tokio::spawn(connection);
    let encrypted = client.query_one(QUERY, &[]).await?.try_get(0)?;
    drop(client);
    connection.await??;
    Ok(encrypted)
}
