//! Loads TLS certificates and private keys from PEM files.
//!
//! The daemon uses this to serve HTTPS, and the client to load the certificate authorities that it trusts.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{InconsistentKeys, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use x509_parser::parse_x509_certificate;

use crate::error::{CliError, ExitKind};
use crate::user_input::read_pem_file;

/// The paths of the system's bundle of trusted CA certificates on Debian, Fedora, openSUSE, and Alpine or
/// macOS, in this order.
pub const SYSTEM_CA_BUNDLE_PATHS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the rustls crypto provider that all TLS connections use.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// A server's certificate chain, with a rustls configuration that serves it.
pub struct TlsIdentity {
    pub server_config: Arc<ServerConfig>,
    /// The server's certificate, followed by any intermediate certificates.
    pub chain: Vec<CertificateDer<'static>>,
    /// When the server's certificate expires, or `None` if that could not be determined.
    pub expires_at: Option<SystemTime>,
}

/// Loads a certificate chain and its private key from PEM files. Both paths may refer to the same file.
pub fn load_identity(certificate_path: &Path, key_path: &Path) -> Result<TlsIdentity, CliError> {
    let chain = read_certificates(certificate_path)?;
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the usual versions")
        .with_no_client_auth()
        .with_single_cert(chain.clone(), read_private_key(key_path)?);
    let mut config = config.map_err(|error| {
        let certificate_path = certificate_path.display();
        let key_path = key_path.display();
        if let rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) = error {
            let message =
                format!("the private key {key_path} does not match the certificate {certificate_path}");
            let suggested_fix = "use the private key that the certificate was issued for; if the \
                 certificate file contains a chain, put the agent's own certificate first";
            return CliError::new(ExitKind::Failed, message, suggested_fix);
        }
        let message =
            format!("cannot use the certificate {certificate_path} with the private key {key_path}: {error}");
        let suggested_fix = "create an ECDSA or RSA private key and a certificate for that key";
        CliError::new(ExitKind::Failed, message, suggested_fix)
    })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsIdentity {
        server_config: Arc::new(config),
        expires_at: chain.first().and_then(certificate_expiry),
        chain,
    })
}

/// Reads all certificates in the PEM file at `path`. Fails if the file has none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CliError> {
    let file_error = |message: String| {
        let suggested_fix = "use a readable PEM file that contains the line -----BEGIN CERTIFICATE-----";
        CliError::new(
            ExitKind::Failed,
            format!("the certificate file {} {message}", path.display()),
            suggested_fix,
        )
    };
    let pem = read_pem_file(path).map_err(|error| file_error(format!("cannot be read: {error}")))?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(file_error("contains no PEM certificate".to_owned())),
        Err(error) => Err(file_error(format!("is damaged: {error}"))),
    }
}

fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, CliError> {
    let file_error = |message: String, fix: &str| {
        CliError::new(ExitKind::Failed, format!("the TLS private key file {} {message}", path.display()), fix)
    };
    let pem = read_pem_file(path).map_err(|error| {
        file_error(
            format!("cannot be read: {error}"),
            "check that the file exists and that the agent's user can read it",
        )
    })?;
    if pem.windows(ENCRYPTED_KEY_MARKER.len()).any(|window| window == ENCRYPTED_KEY_MARKER) {
        let suggested_fix = "remove the passphrase with: openssl pkey -in FILE -out NEW-FILE";
        return Err(file_error("is protected by a passphrase".to_owned(), suggested_fix));
    }
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| {
        let suggested_fix = "use a PEM file that contains the line -----BEGIN PRIVATE KEY-----";
        file_error(format!("contains no valid private key: {error}"), suggested_fix)
    })
}

/// The word that appears in the header of every passphrase-protected PEM key.
const ENCRYPTED_KEY_MARKER: &[u8] = b"ENCRYPTED";

/// Returns when `certificate` expires, or `None` if it never expires or cannot be parsed.
fn certificate_expiry(certificate: &CertificateDer<'static>) -> Option<SystemTime> {
    /// The date that RFC 5280 reserves for "never", 9999-12-31, in seconds since the Unix epoch.
    const NEVER: u64 = 253_402_214_400;
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let seconds = u64::try_from(certificate.validity.not_after.timestamp()).ok()?;
    (seconds < NEVER).then(|| UNIX_EPOCH + Duration::from_secs(seconds))
}

/// Converts a rustls timestamp to a `SystemTime`.
pub fn to_system_time(time: UnixTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(time.as_secs())
}
