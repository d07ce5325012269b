//! Sets up the files that the members of one test share: certificates, locales and a fresh data directory.

use std::path::{Path, PathBuf};

use postgres::command::initdb::Initdb;
use postgres::settings::conninfo::ClientTls;
use postgres::settings::{MEMBER_GROUP, ServerTls};
use postgres::{Binaries, Layout};

use super::COPY_TIMEOUT;

pub(crate) struct PgLab {
    pub(crate) binaries: Binaries,
    root: tempfile::TempDir,
    pub(crate) server_tls: ServerTls,
    pub(crate) client_tls: ClientTls,
}

impl PgLab {
    pub(super) fn new(binaries: Binaries) -> Self {
        let root = tempfile::Builder::new().prefix("pg").tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let mut authority = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        authority.distinguished_name.push(rcgen::DnType::CommonName, "test authority");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        std::fs::write(path("ca.crt"), authority.self_signed(&key).unwrap().pem()).unwrap();
        let issuer = rcgen::Issuer::new(authority, key);
        let leaf = |file: &str, common_name: &str, names: Vec<String>| {
            let mut leaf = rcgen::CertificateParams::new(names).unwrap();
            leaf.distinguished_name = rcgen::DistinguishedName::new();
            leaf.distinguished_name.push(rcgen::DnType::CommonName, common_name);
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            std::fs::write(path(&format!("{file}.crt")), leaf.signed_by(&key, &issuer).unwrap().pem())
                .unwrap();
            let key_path = path(&format!("{file}.key"));
            std::fs::write(&key_path, key.serialize_pem()).unwrap();
            let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
            std::fs::set_permissions(key_path, private).unwrap();
        };
        std::fs::write(path("commit_guard.so"), guard::LIBRARY).unwrap();
        leaf("server", "pg", vec!["pg.test".to_owned()]);
        leaf("client", MEMBER_GROUP, vec![]);
        Self {
            binaries,
            server_tls: ServerTls {
                certificate: path("server.crt"),
                key: path("server.key"),
                authority: path("ca.crt"),
            },
            client_tls: ClientTls {
                certificate: path("client.crt"),
                key: path("client.key"),
                authority: path("ca.crt"),
            },
            root,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.root.path()
    }

    pub(crate) fn commit_guard(&self) -> PathBuf {
        self.path().join("commit_guard.so")
    }

    /// Builds a libc locale that the test images lack. Servers that this test starts later can use it.
    pub(crate) async fn make_locale(&self, name: &str) {
        let path = self.path().join("locale");
        std::fs::create_dir_all(&path).unwrap();
        let made = tokio::process::Command::new("localedef")
            .args(["--no-archive", "-f", "UTF-8", "-i", name])
            .arg(path.join(format!("{name}.utf8")))
            .output()
            .await
            .expect("localedef is there");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }

    /// The environment variable with which a server finds the locales that the test has built.
    pub(crate) fn locales(&self) -> Option<(&'static str, PathBuf)> {
        let path = self.path().join("locale");
        path.exists().then_some(("LOCPATH", path))
    }
}

/// Creates a data directory. `cargo xtask` gives the tests of a run a common directory. To save time, `initdb`
/// then runs only once per major version, and each test copies the result.
pub(super) async fn initdb(binaries: &Binaries, layout: &Layout) {
    let Some(shared) = std::env::var_os("MATRIARCH_SHARED").map(PathBuf::from) else {
        Initdb::default().run(binaries, layout, COPY_TIMEOUT).await.unwrap();
        return;
    };
    let kept = Layout::new(shared.join(format!("initdb-{}", binaries.major())));
    {
        let lock = std::fs::File::create(shared.join("initdb.lock")).unwrap();
        let _alone = tokio::task::spawn_blocking(move || lock.lock().map(|()| lock)).await.unwrap().unwrap();
        if !kept.has_data() {
            std::fs::create_dir_all(kept.volume()).unwrap();
            Initdb::default().run(binaries, &kept, COPY_TIMEOUT).await.unwrap();
        }
    }
    copy_below(&kept.data(), &layout.data());
    layout.prepare().unwrap();
}

pub(crate) fn copy_below(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_below(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}
