//! Explains TLS failures. rustls reports most of its deliberate limits as if the server were broken.

use std::sync::Arc;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerIncompatible};

use crate::services::health_check::CheckError;

pub(super) const HANDSHAKE_FAILED_REASON: &str = "its TLS handshake fails";

/// A key in the server's chain with which no signature can be verified.
#[derive(Debug)]
pub(super) enum UnsupportedKey {
    RsaSize { bits: usize },
    Algorithm,
}

impl fmt::Display for UnsupportedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RsaSize { bits } => write!(
                f,
                "the certificate chain has an RSA key of {bits} bits, but verification needs 2048 to 8192 bits"
            ),
            Self::Algorithm => f.write_str("the server signs the handshake with an unsupported algorithm"),
        }
    }
}

impl std::error::Error for UnsupportedKey {}

impl From<UnsupportedKey> for Error {
    fn from(key: UnsupportedKey) -> Self {
        CertificateError::Other(OtherError(Arc::new(key))).into()
    }
}

/// The reason why a trusted certificate must not sign for a server.
#[derive(Debug)]
pub(super) enum UnusableRoot {
    NotAnAuthority,
    OutOfDate,
}

impl fmt::Display for UnusableRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotAnAuthority => {
                "the trusted issuer is not a certificate authority: give it CA:TRUE and keyCertSign, or trust the \
                 server's own certificate"
            }
            Self::OutOfDate => "the trusted issuer has expired or is not valid yet: renew its certificate",
        })
    }
}

impl std::error::Error for UnusableRoot {}

impl From<UnusableRoot> for Error {
    fn from(root: UnusableRoot) -> Self {
        CertificateError::Other(OtherError(Arc::new(root))).into()
    }
}

/// Returns the error for a failed handshake with `host_port`.
pub(in crate::services::health_check) fn handshake_error(host_port: &str, error: &io::Error) -> CheckError {
    let detail = rustls_error(error).and_then(explain).unwrap_or_else(|| error.to_string());
    CheckError::new(HANDSHAKE_FAILED_REASON, format_args!("{host_port}: {detail}"))
}

/// Returns whether `error` is a TLS alert. In TLS 1.3, a server rejects a client only after the client has
/// finished its handshake, so the alert arrives in place of the response.
pub(in crate::services::health_check) fn is_alert(error: &io::Error) -> bool {
    matches!(rustls_error(error), Some(Error::AlertReceived(_)))
}

fn rustls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

#[expect(clippy::wildcard_enum_match_arm, reason = "rustls's own message suits all other errors")]
fn explain(error: &Error) -> Option<String> {
    let explanation = match error {
        Error::InvalidCertificate(error) => return explain_certificate_error(error),
        Error::AlertReceived(AlertDescription::ProtocolVersion)
        | Error::PeerIncompatible(PeerIncompatible::ServerDoesNotSupportTls12Or13) => {
            "the server supports neither TLS 1.2 nor TLS 1.3"
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity) => {
            "the server refused the handshake: it may require a client certificate, a TLS version before 1.2, \
             or a cipher other than AES-GCM or ChaCha20 with ECDHE"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate, which checks do not present"
        }
        _ => return None,
    };
    Some(explanation.to_owned())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "rustls's own message suits all other errors")]
fn explain_certificate_error(error: &CertificateError) -> Option<String> {
    let explanation = match error {
        CertificateError::Other(OtherError(error))
            if error.is::<UnsupportedKey>() || error.is::<UnusableRoot>() =>
        {
            return Some(error.to_string());
        }
        CertificateError::Other(OtherError(error))
            if matches!(error.downcast_ref(), Some(webpki::Error::UnsupportedCertVersion)) =>
        {
            "the certificate is not X.509 version 3, so it has no subject alternative names to verify"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the certificate chain is signed with an unsupported algorithm, such as SHA-1"
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "the certificate has no subject alternative names, and its common name is not used"
        }
        CertificateError::NotValidForNameContext { presented, .. }
            if presented.iter().any(|name| name.contains("*.") && name.matches('.').count() == 1) =>
        {
            return Some(format!("{error}; a wildcard needs two labels after it, as in *.example.com"));
        }
        _ => return None,
    };
    Some(explanation.to_owned())
}
