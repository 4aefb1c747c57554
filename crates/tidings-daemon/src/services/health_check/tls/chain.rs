//! Verifies that a server's certificate chains to a trusted authority, even if it has `CA:TRUE`.
//!
//! `openssl req -x509` sets that flag by default. RFC 5280 and Go allow it in a server's certificate, but
//! webpki refuses it and has no option for that. To keep all of webpki's other checks, such as name
//! constraints and path lengths, we give it a copy in which the flag is cleared, and check the issuer's
//! signature against the original.

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::parse_x509_certificate;

pub(super) fn verify_chain(
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    now: UnixTime,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
) -> Result<(), Error> {
    let verify = |certificate: &CertificateDer<'_>, algorithms: &[&dyn SignatureVerificationAlgorithm]| {
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, roots, intermediates, now, algorithms)
    };
    let Some(copy) = clear_ca_flag(end_entity) else { return verify(end_entity, algorithms) };
    let (_, original) = parse_x509_certificate(end_entity).map_err(|_| CertificateError::BadEncoding)?;
    let (_, modified) = parse_x509_certificate(&copy).map_err(|_| CertificateError::BadEncoding)?;
    let original = original.tbs_certificate.as_ref();
    let modified = modified.tbs_certificate.as_ref();
    let adapters: Vec<_> = algorithms
        .iter()
        .map(|&algorithm| OriginalMessageAdapter { algorithm, original, modified })
        .collect();
    let algorithms: Vec<_> = adapters.iter().map(|adapter| adapter as _).collect();
    verify(&copy, &algorithms)
}

/// Returns a copy of `certificate` with `CA:FALSE`, or `None` if it does not have `CA:TRUE`.
fn clear_ca_flag(certificate: &[u8]) -> Option<CertificateDer<'static>> {
    const SEQUENCE_TAG: u8 = 0x30;
    const BOOLEAN_TAG: u8 = 0x01;
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??;
    let [SEQUENCE_TAG, _, BOOLEAN_TAG, 1, flag @ 0xff, ..] = constraints.value else { return None };
    let flag_index = std::ptr::from_ref(flag).addr() - certificate.as_ptr().addr();
    let mut copy = certificate.to_vec();
    copy[flag_index] = 0;
    Some(copy.into())
}

/// Makes `algorithm` verify a signature over `original` when it is asked about `modified`.
#[derive(Debug)]
struct OriginalMessageAdapter<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    original: &'a [u8],
    modified: &'a [u8],
}

impl SignatureVerificationAlgorithm for OriginalMessageAdapter<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = if message == self.modified { self.original } else { message };
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clears_the_ca_flag_and_survives_any_damage() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["a".to_owned()]).expect("a valid name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
        let certificate = params.self_signed(&key).expect("a certificate");
        let certificate = certificate.der();
        let copy = clear_ca_flag(certificate).expect("a certificate with the flag");
        assert!(!parse_x509_certificate(&copy).expect("a valid certificate").1.is_ca());
        assert_eq!(clear_ca_flag(&copy), None);
        for index in 0..certificate.len() {
            assert_eq!(clear_ca_flag(&certificate[..index]), None);
            for byte in [0, 1, 0x7f, 0x80, 0x83, 0xff] {
                let mut damaged = certificate.to_vec();
                damaged[index] = byte;
                clear_ca_flag(&damaged);
            }
        }
    }
}
