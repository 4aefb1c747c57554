//! The rustls client configuration for HTTPS health checks.
//!
//! Certificates are verified against the system's certificate authorities, unless the check turns
//! verification off.

use std::sync::{Arc, OnceLock};
use std::{fs, io};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tidings_api::certificates::{SYSTEM_CA_BUNDLE_PATHS, crypto_provider};

use super::CheckError;

/// Builds the TLS configuration for one connection. With `skip_verify`, any server certificate is accepted.
pub(super) fn client_config(skip_verify: bool) -> Result<ClientConfig, CheckError> {
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the usual versions");
    let builder = if skip_verify {
        builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(crypto_provider())))
    } else {
        builder.with_root_certificates(system_roots()?)
    };
    let mut config = builder.with_no_client_auth();
    // A resumed session would skip the certificate, which may have expired since.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Returns the certificate authorities that this system trusts.
///
/// The result is cached after the first successful read. A failure is not cached, because it may be due to a
/// temporary lack of file descriptors.
fn system_roots() -> Result<Arc<RootCertStore>, CheckError> {
    const UNVERIFIABLE_CERTIFICATE_REASON: &str = "its certificate can't be verified";
    static CACHED_ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = CACHED_ROOTS.get() {
        return Ok(Arc::clone(roots));
    }
    for path in SYSTEM_CA_BUNDLE_PATHS {
        let pem = match fs::read(path) {
            Ok(pem) => pem,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => {
                return Err(CheckError::from_io_error(
                    UNVERIFIABLE_CERTIFICATE_REASON,
                    format_args!("{path}: "),
                    &error,
                ));
            }
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
        if !roots.is_empty() {
            return Ok(Arc::clone(CACHED_ROOTS.get_or_init(|| Arc::new(roots))));
        }
    }
    Err(CheckError::new(
        UNVERIFIABLE_CERTIFICATE_REASON,
        "this system has no trusted certificate authorities",
    ))
}

/// A verifier that accepts any certificate, but still checks that the server holds its private key.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
