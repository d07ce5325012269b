//! Creates the rig's certificate authority, a certificate for each component and node, and a kubeconfig for
//! each client of the API server.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use serde_json::json;

use super::layout::{API_PORT, CONTROL_ADDRESS, RigLayout, Setup};
use crate::files::write;

/// Creates all certificates unless they exist. The CA's key is written to disk only because the controller
/// manager needs it to sign certificate requests.
pub(crate) fn create(layout: &RigLayout, setup: &Setup) -> Result<()> {
    if layout.kubeconfig().exists() && layout.pki("done").exists() {
        return Ok(());
    }
    let authority = RigAuthority::create(layout)?;
    let names = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
    ];
    let addresses = [setup.stack.first().first_service, CONTROL_ADDRESS, "127.0.0.1"];
    let server: Vec<String> =
        names.into_iter().chain(["localhost"]).chain(addresses).map(str::to_owned).collect();
    authority.issue("apiserver", "kube-apiserver", None, server)?;
    authority.issue("kubelet-client", "kube-apiserver-kubelet-client", Some("system:masters"), Vec::new())?;
    authority.issue("front", "front-proxy-client", None, Vec::new())?;
    for (file, user, group) in [
        ("admin", "admin", Some("system:masters")),
        ("controller-manager", "system:kube-controller-manager", None),
        ("scheduler", "system:kube-scheduler", None),
        ("proxy", "system:kube-proxy", None),
    ] {
        authority.issue(file, user, group, Vec::new())?;
        kubeconfig(layout, file, CONTROL_ADDRESS, API_PORT, &layout.inner_kubeconfig(file))?;
    }
    for node in setup.nodes() {
        let name = node.name();
        let user = format!("system:node:{name}");
        let alternatives = vec![name.clone(), setup.stack.first().node(node.0)];
        authority.issue(&name, &user, Some("system:nodes"), alternatives)?;
        kubeconfig(layout, &name, CONTROL_ADDRESS, API_PORT, &layout.inner_kubeconfig(&name))?;
    }
    let accounts = new_key().context("making the key of service accounts")?;
    write_secret(&layout.pki("accounts.key"), &accounts.serialize_pem())?;
    write(layout.pki("accounts.pub"), accounts.public_key_pem())?;
    kubeconfig(layout, "admin", "127.0.0.1", setup.relay_port, &layout.kubeconfig())?;
    write(layout.pki("done"), "")
}

struct RigAuthority<'a> {
    layout: &'a RigLayout,
    issuer: Issuer<'static, KeyPair>,
}

impl<'a> RigAuthority<'a> {
    fn create(layout: &'a RigLayout) -> Result<Self> {
        let key = new_key().context("making the authority's key")?;
        let mut params = params("rig", None, Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages =
            vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages.clear();
        let certificate = params.self_signed(&key).context("signing the authority's certificate")?;
        write(layout.pki("ca.crt"), certificate.pem())?;
        write_secret(&layout.pki("ca.key"), &key.serialize_pem())?;
        Ok(Self { layout, issuer: Issuer::new(params, key) })
    }

    fn issue(&self, file: &str, name: &str, group: Option<&str>, alternatives: Vec<String>) -> Result<()> {
        let key = new_key().with_context(|| format!("making the key of {name}"))?;
        let certificate = params(name, group, alternatives)?
            .signed_by(&key, &self.issuer)
            .with_context(|| format!("signing the certificate of {name}"))?;
        write(self.layout.pki(&format!("{file}.crt")), certificate.pem())?;
        write_secret(&self.layout.pki(&format!("{file}.key")), &key.serialize_pem())
    }
}

/// The API server verifies the client's certificate at each request. With rcgen's default, P-384, that takes 40 % of
/// its processor time.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn params(name: &str, group: Option<&str>, alternatives: Vec<String>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(alternatives).with_context(|| format!("naming {name}"))?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    if let Some(group) = group {
        params.distinguished_name.push(DnType::OrganizationName, group);
    }
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2120, 1, 1);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    // Python 3.13 and later refuse certificates without this extension. Kubernetes installers set it too.
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn kubeconfig(layout: &RigLayout, user: &str, host: &str, port: u16, path: &Path) -> Result<()> {
    let read = |file: &str| fs_err::read(layout.pki(file)).map(|bytes| BASE64.encode(bytes));
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "rig",
        "clusters": [{"name": "rig", "cluster": {
            "server": format!("https://{host}:{port}"),
            "certificate-authority-data": read("ca.crt")?,
        }}],
        "users": [{"name": user, "user": {
            "client-certificate-data": read(&format!("{user}.crt"))?,
            "client-key-data": read(&format!("{user}.key"))?,
        }}],
        "contexts": [{"name": "rig", "context": {"cluster": "rig", "user": user}}],
    });
    write_secret(path, &config.to_string())
}

fn write_secret(path: &Path, contents: &str) -> Result<()> {
    write(path, contents)?;
    Ok(fs_err::set_permissions(path, fs::Permissions::from_mode(0o600))?)
}
