//! Whom commands trust over HTTPS, and what is wrong if they don't.

use std::path::Path;
use std::sync::Arc;

use rustls::CertificateError;
use tidings_api::certificates;
use tidings_api::error::{CliError, ExitKind};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::client::endpoint::ApiEndpoint;

/// The settings of a client that trusts the authorities in the file `ca`, or those of this system.
pub(super) fn build_tls_config(ca: Option<&Path>) -> Result<TlsConfig, CliError> {
    let of_system = || certificates::SYSTEM_CA_BUNDLE_PATHS.iter().map(Path::new).find(|file| file.exists());
    let file = ca.or_else(of_system).ok_or_else(|| {
        let fact = "this system has no trusted certificate authorities for https://";
        CliError::new(ExitKind::Failed, fact, SPECIFY_CA_HINT)
    })?;
    let all = certificates::read_certificates(file)?;
    let all = all.iter().map(|certificate| Certificate::from_der(certificate).to_owned()).collect();
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(all)))
        .unversioned_rustls_crypto_provider(certificates::crypto_provider())
        .build())
}

const SPECIFY_CA_HINT: &str = "name the certificate of the agent's authority by --api-ca or TIDINGS_API_CA";

/// What is wrong with the TLS of the agent at `api`, and what to do. `None` if `error` is about something else.
pub(super) fn describe_tls_error(api: &ApiEndpoint, error: &ureq::Error) -> Option<(String, String)> {
    let error = if let ureq::Error::Rustls(error) = error {
        error
    } else if let ureq::Error::Io(error) = error {
        error.get_ref()?.downcast_ref()?
    } else {
        return None;
    };
    let rustls::Error::InvalidCertificate(fault) = error else {
        if let rustls::Error::InvalidMessage(_) = error {
            let fix = "use http://, or start the agent with --api-cert and --api-key";
            return Some((format!("{api} does not serve HTTPS"), fix.to_owned()));
        }
        let fix = "look at the agent's log, and at the network between it and this machine";
        return Some((format!("the HTTPS connection with {api} failed: {error}"), fix.to_owned()));
    };
    let (fact, fix) = describe_certificate_error(fault);
    Some((format!("the certificate of {api} {fact}"), fix.to_owned()))
}

fn describe_certificate_error(fault: &CertificateError) -> (String, &'static str) {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext, UnknownIssuer,
    };
    let date = |time| humantime::format_rfc3339_seconds(certificates::to_system_time(time));
    let renew = "renew the file that the agent's api_cert names, and send the agent SIGHUP";
    let clock = "set the clock of this machine, or make a new certificate";
    let name = "ask by a name of the certificate, or make one that has this name as well";
    if let ExpiredContext { not_after, .. } = fault {
        (format!("has expired at {}", date(*not_after)), renew)
    } else if *fault == Expired {
        ("has expired".to_owned(), renew)
    } else if let NotValidYetContext { not_before, .. } = fault {
        (format!("is valid from {} on", date(*not_before)), clock)
    } else if *fault == NotValidYet {
        ("is not valid yet".to_owned(), clock)
    } else if let NotValidForNameContext { expected, presented } = fault {
        let names = if presented.is_empty() { "no name".to_owned() } else { presented.join(", ") };
        (format!("is not for {}, but for {names}", expected.to_str()), name)
    } else if *fault == NotValidForName {
        ("is for another name".to_owned(), name)
    } else if [UnknownIssuer, BadSignature].contains(fault) {
        ("is from an authority that is not trusted here".to_owned(), SPECIFY_CA_HINT)
    } else if format!("{fault:?}").contains("CaUsedAsEndEntity") {
        let fix = "make one that is only for the agent: openssl req -x509 with -addext basicConstraints=critical,CA:FALSE";
        ("is that of an authority, which a server may not use".to_owned(), fix)
    } else {
        (format!("can't be trusted: {fault}"), "make another one")
    }
}
