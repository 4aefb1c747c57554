//! Certificates and private keys in PEM files.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{CertificateError, InconsistentKeys, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use crate::error::{CliError, ExitKind};

/// Where systems keep the certificates of the authorities that they trust: Debian, Fedora, openSUSE, and Alpine or macOS.
pub const SYSTEM_CA_BUNDLE_PATHS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The cryptography that all connections use.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// What a server needs to speak TLS.
pub struct TlsIdentity {
    pub server_config: Arc<ServerConfig>,
    /// The server's own certificate, and then those between it and the authority.
    pub chain: Vec<CertificateDer<'static>>,
    /// When the server's own certificate expires, if that is known.
    pub expires_at: Option<SystemTime>,
}

/// Reads a certificate and its private key from two files, which may be the same.
pub fn load_identity(certificate: &Path, key: &Path) -> Result<TlsIdentity, CliError> {
    let chain = read_certificates(certificate)?;
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the usual versions")
        .with_no_client_auth()
        .with_single_cert(chain.clone(), read_private_key(key)?);
    let mut config = config.map_err(|error| {
        let certificate = certificate.display();
        let key = key.display();
        if let rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) = error {
            let fact = format!("the key {key} does not fit the certificate {certificate}");
            let fix = "give the key that the certificate was made for; where a file has several certificates, the agent's own comes first";
            return CliError::new(ExitKind::Failed, fact, fix);
        }
        let fact = format!("the certificate {certificate} with the key {key} can't be used: {error}");
        CliError::new(ExitKind::Failed, fact, "make a key of ECDSA or RSA, and a certificate for it")
    })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsIdentity {
        server_config: Arc::new(config),
        expires_at: chain.first().and_then(certificate_expiry),
        chain,
    })
}

/// Reads the certificates in the file `path`: at least one.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CliError> {
    let refuse = |fact: String| {
        let fix = "give a PEM file, which has a line -----BEGIN CERTIFICATE-----";
        CliError::new(ExitKind::Failed, format!("the certificate file {} {fact}", path.display()), fix)
    };
    let text = fs::read(path).map_err(|error| refuse(format!("can't be read: {error}")))?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(strip_bom(&text)).collect();
    match all {
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) => Err(refuse("has no certificate in PEM".to_owned())),
        Err(error) => Err(refuse(format!("is damaged: {error}"))),
    }
}

fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, CliError> {
    let refuse = |fact: String, fix: &str| {
        CliError::new(ExitKind::Failed, format!("the key file {} {fact}", path.display()), fix)
    };
    let text = fs::read(path).map_err(|error| {
        refuse(format!("can't be read: {error}"), "name a file that the agent's user may read")
    })?;
    if text.windows(ENCRYPTED_KEY_MARKER.len()).any(|part| part == ENCRYPTED_KEY_MARKER) {
        let fix = "write it without a passphrase: openssl pkey -in FILE -out NEW-FILE";
        return Err(refuse("is encrypted".to_owned(), fix));
    }
    PrivateKeyDer::from_pem_slice(strip_bom(&text)).map_err(|error| {
        let fix = "give a PEM file, which has a line -----BEGIN PRIVATE KEY-----";
        refuse(format!("is not a private key: {error}"), fix)
    })
}

/// A word in each file with an encrypted key.
const ENCRYPTED_KEY_MARKER: &[u8] = b"ENCRYPTED";

/// `text` without a byte order mark, which would hide its first line.
fn strip_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// When a certificate expires. `None` if it never does, or if that is not understood.
fn certificate_expiry(certificate: &CertificateDer<'static>) -> Option<SystemTime> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).ok()?;
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider()).build().ok()?;
    // The library does not tell the end of a certificate, but an error does: this one is of the year 9999.
    let late = UnixTime::since_unix_epoch(Duration::from_secs(253_402_214_400));
    let name = ServerName::try_from("localhost").ok()?;
    match verifier.verify_server_cert(certificate, &[], &name, &[], late) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(to_system_time(not_after))
        }
        _ => None,
    }
}

/// A time of the library as one of the system.
pub fn to_system_time(time: UnixTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(time.as_secs())
}
