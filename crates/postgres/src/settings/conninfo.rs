//! Builds the libpq connection strings with which a member streams, clones and rewinds.
//!
//! The strings never contain a password, since members authenticate by certificate.

use std::net::IpAddr;
use std::path::PathBuf;

use ha::Incarnation;

use super::own_sessions::SessionSettings;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTls {
    /// The client certificate (PEM).
    pub certificate: PathBuf,
    /// The key (PEM). libpq refuses a key file that other users can read.
    pub key: PathBuf,
    /// The trusted CA certificates (PEM).
    pub authority: PathBuf,
}

/// A server to stream, clone or rewind from. It is always one member, never a Service (P20).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamServer {
    /// The address to connect to, so that no DNS is needed (K5).
    pub address: IpAddr,
    /// The name that the server's certificate must have.
    pub server_name: String,
    pub port: u16,
    /// The TLS files with which the connecting member proves that it belongs to the cluster.
    pub tls: ClientTls,
}

/// The purpose of a connection determines its `application_name` and its timeouts (§2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionPurpose {
    /// Streaming replication. `synchronous_standby_names` lists the member by this application name.
    Stream,
    /// The stream of a reporting member or a shadow. `synchronous_standby_names` never lists this application
    /// name, so the member acknowledges no commit, even if its volume once had another role.
    PassiveStream,
    /// Cloning with `pg_basebackup`, which reports flush positions as a standby does. It needs a different
    /// application name, or its reports would count as the member's acknowledgements (P14).
    Clone,
    Rewind,
}

impl ConnectionPurpose {
    pub fn application_name(self, incarnation: Incarnation) -> String {
        match self {
            Self::Stream => ha::types::application_name(incarnation),
            Self::PassiveStream => ha::types::passive_application_name(incarnation),
            Self::Clone => format!("c_{incarnation}"),
            Self::Rewind => format!("r_{incarnation}"),
        }
    }
}

impl UpstreamServer {
    /// The connection string for this server. `incarnation` identifies the connecting member.
    ///
    /// The member logs in with its certificate, as its own role (`m_…`). A streaming connection detects an
    /// unreachable server within 5 s, so that the standby can follow another leader. A clone or rewind gives
    /// up on such a server only after two minutes, because it would have to start over.
    pub fn conninfo(
        &self,
        incarnation: Incarnation,
        purpose: ConnectionPurpose,
        database: Option<&str>,
    ) -> String {
        let mut pairs = Vec::new();
        let mut set = |key: &str, value: &str| pairs.push(quote_pair(key, value));
        set("hostaddr", &self.address.to_string());
        set("host", &self.server_name);
        set("port", &self.port.to_string());
        set("user", &ha::types::application_name(incarnation));
        if let Some(database) = database {
            set("dbname", database);
        }
        set("application_name", &purpose.application_name(incarnation));
        set("sslmode", "verify-full");
        set("sslcert", &self.tls.certificate.to_string_lossy());
        set("sslkey", &self.tls.key.to_string_lossy());
        set("sslrootcert", &self.tls.authority.to_string_lossy());
        set("ssl_min_protocol_version", "TLSv1.2");
        set("gssencmode", "disable");
        set("connect_timeout", "5");
        set("keepalives", "1");
        let settings = SessionSettings::for_replication();
        if matches!(purpose, ConnectionPurpose::Stream | ConnectionPurpose::PassiveStream) {
            set("keepalives_idle", "2");
            set("keepalives_interval", "1");
            set("keepalives_count", "3");
            set("tcp_user_timeout", "5000");
            set("options", &settings.with("wal_sender_timeout", "5s").options());
        } else {
            set("keepalives_idle", "30");
            set("keepalives_interval", "10");
            set("keepalives_count", "9");
            set("tcp_user_timeout", "120000");
            // `pg_basebackup` does not answer the server while it flushes to a slow disk. So it needs a
            // longer `wal_sender_timeout` than a standby does.
            set("options", &settings.with("wal_sender_timeout", "10min").options());
        }
        pairs.join(" ")
    }
}

/// One keyword of a connection string with its value, which may be any text.
pub fn quote_pair(key: &str, value: &str) -> String {
    format!("{key}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k5_the_address_is_dialled_values_are_quoted_and_cloning_has_another_name() {
        let tls = ClientTls { certificate: "/a b/c".into(), key: "/k'".into(), authority: r"/x\y".into() };
        let upstream = UpstreamServer {
            address: "10.0.0.1".parse().unwrap(),
            server_name: "pg-0.pg-pods".into(),
            port: 5432,
            tls,
        };
        let stream = upstream.conninfo(Incarnation(0xAB), ConnectionPurpose::Stream, None);
        assert!(
            stream
                .starts_with("hostaddr='10.0.0.1' host='pg-0.pg-pods' port='5432' user='m_00000000000000ab'")
        );
        assert!(stream.contains(r"sslkey='/k\'' sslrootcert='/x\\y'"), "{stream}");
        assert!(stream.contains("application_name='m_00000000000000ab'"));
        for purpose in [ConnectionPurpose::Stream, ConnectionPurpose::PassiveStream] {
            let stream = upstream.conninfo(Incarnation(0xAB), purpose, None);
            assert!(stream.contains("-c wal_sender_timeout=5s'"), "a silent member is noticed soon");
        }
        let clone = upstream.conninfo(Incarnation(0xAB), ConnectionPurpose::Clone, Some("postgres"));
        assert!(
            clone.contains("application_name='c_00000000000000ab'") && clone.contains("dbname='postgres'")
        );
        assert!(clone.contains("-c wal_sender_timeout=10min'"), "{clone}");
    }
}
