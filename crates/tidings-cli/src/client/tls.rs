//! Configures the client's TLS, and explains TLS failures to the user.
//!
//! Each kind of certificate error gets its own message and suggested fix.

use std::path::Path;
use std::sync::Arc;

use rustls::CertificateError;
use tidings_api::certificates;
use tidings_api::error::{CliError, ExitKind};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::client::endpoint::ApiEndpoint;

/// Builds a TLS configuration that trusts the certificate authorities in `ca_file`, or those of the system if
/// `ca_file` is `None`.
pub(super) fn build_tls_config(ca_file: Option<&Path>) -> Result<TlsConfig, CliError> {
    let find_system_bundle =
        || certificates::SYSTEM_CA_BUNDLE_PATHS.iter().map(Path::new).find(|file| file.exists());
    let file = ca_file.or_else(find_system_bundle).ok_or_else(|| {
        let message = "cannot verify the agent's certificate: no CA certificates were found on this system";
        CliError::new(ExitKind::Failed, message, SPECIFY_CA_HINT)
    })?;
    let roots = certificates::read_certificates(file)?;
    let roots = roots.iter().map(|certificate| Certificate::from_der(certificate).to_owned()).collect();
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .unversioned_rustls_crypto_provider(certificates::crypto_provider())
        .build())
}

const SPECIFY_CA_HINT: &str =
    "pass the certificate of the CA that signed the agent's certificate with --api-ca or TIDINGS_API_CA";

/// Returns a message and a suggested fix for a TLS failure with `endpoint`, or `None` if `error` is not a TLS
/// error.
pub(super) fn describe_tls_error(endpoint: &ApiEndpoint, error: &ureq::Error) -> Option<(String, String)> {
    let error = if let ureq::Error::Rustls(error) = error {
        error
    } else if let ureq::Error::Io(error) = error {
        error.get_ref()?.downcast_ref()?
    } else {
        return None;
    };
    let rustls::Error::InvalidCertificate(certificate_error) = error else {
        if let rustls::Error::InvalidMessage(_) = error {
            let fix = "use http://, or start the agent with --api-cert and --api-key";
            return Some((format!("{endpoint} does not serve HTTPS"), fix.to_owned()));
        }
        let fix = "check the agent's log, and the network between this machine and the agent";
        return Some((format!("the HTTPS connection to {endpoint} failed: {error}"), fix.to_owned()));
    };
    let (message, fix) = describe_certificate_error(certificate_error);
    Some((format!("the certificate of {endpoint} {message}"), fix.to_owned()))
}

fn describe_certificate_error(certificate_error: &CertificateError) -> (String, &'static str) {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext, UnknownIssuer,
    };
    let format_time = |time| humantime::format_rfc3339_seconds(certificates::to_system_time(time));
    let renew_fix =
        "renew the certificate in the agent's --api-cert file, and send SIGHUP to the agent to load it";
    let clock_fix = "check this machine's clock, or issue a new certificate";
    let name_fix = "use a host name from the certificate in --api, or issue a certificate that also covers this host name";
    if let ExpiredContext { not_after, .. } = certificate_error {
        (format!("expired at {}", format_time(*not_after)), renew_fix)
    } else if *certificate_error == Expired {
        ("has expired".to_owned(), renew_fix)
    } else if let NotValidYetContext { not_before, .. } = certificate_error {
        (format!("is not valid until {}", format_time(*not_before)), clock_fix)
    } else if *certificate_error == NotValidYet {
        ("is not valid yet".to_owned(), clock_fix)
    } else if let NotValidForNameContext { expected, presented } = certificate_error {
        let names = if presented.is_empty() { "no host name".to_owned() } else { presented.join(", ") };
        (format!("is not valid for {}: it covers {names}", expected.to_str()), name_fix)
    } else if *certificate_error == NotValidForName {
        ("is not valid for this host name".to_owned(), name_fix)
    } else if [UnknownIssuer, BadSignature].contains(certificate_error) {
        ("is signed by a certificate authority that this command does not trust".to_owned(), SPECIFY_CA_HINT)
    } else if format!("{certificate_error:?}").contains("CaUsedAsEndEntity") {
        let fix = "issue a server certificate for the agent, for example with openssl req -x509 -addext basicConstraints=critical,CA:FALSE";
        ("is a CA certificate, which cannot be used as a server certificate".to_owned(), fix)
    } else {
        (format!("is invalid: {certificate_error}"), "issue a new certificate for the agent")
    }
}
