//! Verifies the certificates of checked servers.
//!
//! Unlike rustls's default verifier, this one follows Consul in accepting a certificate with `CA:TRUE`, a
//! certificate that is itself in the trust store, and, if verification is skipped, an X.509 v1 certificate or
//! a short RSA key.

use std::iter::once;
use std::ops::RangeInclusive;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;
use x509_parser::num_bigint::BigUint;
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::PublicKey;

use super::chain::verify_chain;
use super::errors::UnsupportedKey;
use super::trust_store::TrustStore;

/// The sizes of RSA keys with which the crypto provider verifies signatures.
const SUPPORTED_RSA_BITS: RangeInclusive<usize> = 2_048..=8_192;

#[derive(Debug)]
pub(super) struct CertificateVerifier {
    /// With `None`, any certificate is accepted.
    pub(super) trust_store: Option<&'static TrustStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateVerifier {
    /// Checks with `verify` that the server holds the private key of `certificate`.
    fn verify_handshake_signature(
        &self,
        certificate: &CertificateDer<'_>,
        verify: impl FnOnce(&SubjectPublicKeyInfoDer<'_>) -> Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (_, certificate) =
            parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
        match unsupported_rsa_key(&certificate) {
            None => verify(&certificate.subject_pki.raw.into()),
            // Leaving the signature unchecked gives an impostor nothing, because a certificate of its own
            // would be accepted too.
            Some(_) if self.trust_store.is_none() => Ok(HandshakeSignatureValid::assertion()),
            Some(key) => Err(key.into()),
        }
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(store) = self.trust_store else {
            return Ok(ServerCertVerified::assertion());
        };
        if store.contains(end_entity) {
            // A trusted certificate needs no issuer. webpki looks for one only after it has checked the
            // validity period and the key usage.
            match verify_chain(end_entity, &[], &RootCertStore::empty(), now, self.algorithms.all) {
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
                result => result?,
            }
        } else {
            let issuers: Vec<_> = once(end_entity)
                .chain(intermediates)
                .filter_map(|certificate| Some(parse_x509_certificate(certificate).ok()?.1.issuer.as_raw()))
                .collect();
            let (roots, unusable_root) = store.roots_for(&issuers, now);
            let unknown_issuer = unusable_root.map_or(CertificateError::UnknownIssuer.into(), Error::from);
            match verify_chain(end_entity, intermediates, &roots, now, self.algorithms.all) {
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                    return Err(unknown_issuer);
                }
                // Unless its key is unusable, the authority merely has the same name as the real issuer.
                Err(Error::InvalidCertificate(CertificateError::BadSignature)) => {
                    let key = unsupported_issuer_key(&issuers, intermediates, store);
                    return Err(key.map_or(CertificateError::UnknownIssuer.into(), Error::from));
                }
                result => result?,
            }
        }
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(certificate, |key_info| {
            let key = RawPublicKeyEntity::try_from(key_info).map_err(|_| CertificateError::BadEncoding)?;
            // In TLS 1.2, an ECDSA scheme does not name the curve, so it maps to several algorithms.
            let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
            for algorithm in schemes.flat_map(|(_, algorithms)| *algorithms) {
                match key.verify_signature(*algorithm, message, signature.signature()) {
                    Ok(()) => return Ok(HandshakeSignatureValid::assertion()),
                    Err(webpki::Error::InvalidSignatureForPublicKey) => {
                        return Err(CertificateError::BadSignature.into());
                    }
                    Err(_) => {}
                }
            }
            Err(UnsupportedKey::Algorithm.into())
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(certificate, |key_info| {
            verify_tls13_signature_with_raw_key(message, key_info, signature, &self.algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn unsupported_rsa_key(certificate: &X509Certificate<'_>) -> Option<UnsupportedKey> {
    let Ok(PublicKey::RSA(key)) = certificate.subject_pki.parsed() else { return None };
    // `key_size` is wrong unless the size is a multiple of eight.
    let bits = usize::try_from(BigUint::from_bytes_be(key.modulus).bits()).ok()?;
    (!SUPPORTED_RSA_BITS.contains(&bits)).then_some(UnsupportedKey::RsaSize { bits })
}

/// Looks for an issuer in the chain whose key has an unsupported size, which webpki reports as a bad
/// signature.
fn unsupported_issuer_key(
    issuers: &[&[u8]],
    intermediates: &[CertificateDer<'_>],
    store: &TrustStore,
) -> Option<UnsupportedKey> {
    intermediates
        .iter()
        .chain(store.with_subjects(issuers))
        .filter_map(|certificate| parse_x509_certificate(certificate).ok())
        .filter(|(_, candidate)| issuers.contains(&candidate.subject.as_raw()))
        .find_map(|(_, issuer)| unsupported_rsa_key(&issuer))
}
