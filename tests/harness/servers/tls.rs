//! TLS certificates for servers and clients on loopback.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use super::ServerConfig;
use crate::folders::generated;

/// Returns the path of `NAME.pem`, or of its private key `NAME.key`.
///
/// `ca` and `other-ca` are certificate authorities. `ca` has signed `server` (for loopback), `client`, `elsewhere` (for
/// another host) and `expired`.
pub fn certificate(file: &str) -> String {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| generated("certificates", include_str!("tls.rs"), generate));
    FOLDER.join(file).to_str().expect("a path in UTF-8").to_owned()
}

impl ServerConfig {
    /// Adds a TLS port that presents the [`certificate`] with this name.
    pub fn tls(mut self, name: &str) -> Self {
        let authority = certificate("ca.pem");
        self.tls_authority = Some(authority.clone());
        self.args(&["--tls-ca-cert-file", &authority, "--tls-auth-clients", "no"])
            .args(&["--tls-cert-file", &certificate(&format!("{name}.pem"))])
            .args(&["--tls-key-file", &certificate(&format!("{name}.key"))])
    }
}

fn generate(folder: &Path) -> anyhow::Result<()> {
    const LOOPBACK: &[&str] = &["localhost", "127.0.0.1"];
    let issuer = authority(folder, "ca")?;
    authority(folder, "other-ca")?;

    for (name, hosts, expiry_year) in [
        ("server", LOOPBACK, 4000),
        ("client", &["client"], 4000),
        ("elsewhere", &["redis.example.com"], 4000),
        ("expired", LOOPBACK, 2020),
    ] {
        let key = KeyPair::generate()?;
        let mut params = params(name, hosts)?;
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        save(&folder.join(name), &params.signed_by(&key, &issuer)?, &key)?;
    }
    Ok(())
}

fn authority(folder: &Path, name: &str) -> anyhow::Result<Issuer<'static, KeyPair>> {
    let key = KeyPair::generate()?;
    let mut params = params(name, &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    save(&folder.join(name), &params.self_signed(&key)?, &key)?;
    Ok(Issuer::new(params, key))
}

fn params(name: &str, hosts: &[&str]) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn save(path: &Path, certificate: &Certificate, key: &KeyPair) -> std::io::Result<()> {
    fs::write(path.with_extension("pem"), certificate.pem())?;
    fs::write(path.with_extension("key"), key.serialize_pem())
}
