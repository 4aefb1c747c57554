//! Loads the certificates that health checks trust: the system's, and those in `SSL_CERT_FILE` and
//! `SSL_CERT_DIR`.
//!
//! `rustls-native-certs` reads only the system's files. An operator's files may start with a byte order mark,
//! which would make it miss their first certificate.

use std::path::Path;
use std::sync::OnceLock;
use std::{env, fs, io};

use rustls::RootCertStore;
use rustls_native_certs::{ErrorKind, load_certs_from_paths};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, UnixTime};
use tidings_api::certificates::SYSTEM_CA_BUNDLE_PATHS;
use tidings_api::user_input::read_pem_file;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::errors::UnusableRoot;
use crate::services::health_check::{CheckError, CheckErrorKind};

const UNVERIFIABLE_REASON: &str = "its certificate can't be verified";
/// The directories that Go reads unless `SSL_CERT_DIR` is set.
const SYSTEM_CA_DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

type Certificates = Vec<CertificateDer<'static>>;

#[derive(Debug)]
pub(super) struct TrustStore {
    /// Each certificate, after its encoded subject. A handshake then parses only those that it needs.
    certificates: Vec<(Vec<u8>, CertificateDer<'static>)>,
}

impl TrustStore {
    /// Returns the trust store of this process, and loads it on first use.
    ///
    /// A failure is not cached, because it may be due to a temporary lack of file descriptors.
    pub(super) fn shared() -> Result<&'static Self, CheckError> {
        static CACHED: OnceLock<TrustStore> = OnceLock::new();
        if let Some(store) = CACHED.get() {
            return Ok(store);
        }
        let store = Self::load()?;
        Ok(CACHED.get_or_init(|| store))
    }

    fn load() -> Result<Self, CheckError> {
        let bundle = SYSTEM_CA_BUNDLE_PATHS.iter().map(Path::new).find(|path| path.exists());
        let mut certificates = system_certificates(bundle, None)?;
        certificates.extend(extra_certificates()?);
        certificates.extend(directory_certificates()?);
        // The system's directory has the same authorities as its bundle.
        certificates.sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
        certificates.dedup();
        if certificates.is_empty() {
            let detail =
                "this system has no trusted certificate authorities: set SSL_CERT_FILE to a PEM file";
            return Err(CheckError::new(UNVERIFIABLE_REASON, detail));
        }
        let with_subject = |certificate: CertificateDer<'static>| {
            let subject = parse_x509_certificate(&certificate).ok()?.1.subject.as_raw().to_vec();
            Some((subject, certificate))
        };
        Ok(Self { certificates: certificates.into_iter().filter_map(with_subject).collect() })
    }

    pub(super) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|(_, trusted)| trusted == certificate)
    }

    /// Returns the certificates whose encoded subject is one of `subjects`.
    pub(super) fn with_subjects<'a>(
        &'a self,
        subjects: &[&[u8]],
    ) -> impl Iterator<Item = &'a CertificateDer<'a>> {
        let matches = self.certificates.iter().filter(|(subject, _)| subjects.contains(&subject.as_slice()));
        matches.map(|(_, certificate)| certificate)
    }

    /// Returns the trusted certificates that are named as `issuers` and may sign at `now`, and why another may not.
    /// webpki checks neither the validity nor the constraints of a trust anchor.
    pub(super) fn roots_for(
        &self,
        issuers: &[&[u8]],
        now: UnixTime,
    ) -> (RootCertStore, Option<UnusableRoot>) {
        let now = now.as_secs().cast_signed();
        let mut roots = RootCertStore::empty();
        let mut unusable = None;
        for certificate in self.with_subjects(issuers) {
            let Ok((_, parsed)) = parse_x509_certificate(certificate) else { continue };
            let validity = parsed.validity.not_before.timestamp()..=parsed.validity.not_after.timestamp();
            if !is_authority(&parsed) {
                unusable = Some(UnusableRoot::NotAnAuthority);
            } else if !validity.contains(&now) {
                unusable = Some(UnusableRoot::OutOfDate);
            } else {
                roots.add_parsable_certificates([certificate.clone()]);
            }
        }
        (roots, unusable)
    }
}

/// Returns whether a trusted certificate may sign others. Version 1 cannot say so, and Go and OpenSSL accept
/// such a root.
fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    if certificate.version == X509Version::V1 {
        return certificate.issuer.as_raw() == certificate.subject.as_raw();
    }
    certificate.is_ca()
        && certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// Reads a `bundle` or a `directory` of the system. The paths are explicit, because the library would otherwise
/// let `SSL_CERT_FILE` replace the system's certificates.
fn system_certificates(bundle: Option<&Path>, directory: Option<&Path>) -> Result<Certificates, CheckError> {
    let loaded = load_certs_from_paths(bundle, directory);
    for error in loaded.errors {
        if let ErrorKind::Io { inner, path } = error.kind {
            empty_unless_inconclusive(Err(read_error(&path, &inner)))?;
        }
    }
    Ok(loaded.certs)
}

/// Reads `SSL_CERT_FILE`. An unusable file is only logged, so that checks which don't need it still pass.
fn extra_certificates() -> Result<Certificates, CheckError> {
    let Some(path) = env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()) else {
        return Ok(Vec::new());
    };
    match read_bundle(Path::new(&path)) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Err(error) if error.is_inconclusive() => Err(error),
        _ => {
            tracing::warn!(?path, "ignoring SSL_CERT_FILE: set it to a readable file of PEM certificates");
            Ok(Vec::new())
        }
    }
}

/// Reads the colon-separated directories in `SSL_CERT_DIR`, or else the system's.
fn directory_certificates() -> Result<Certificates, CheckError> {
    let mut certificates = Vec::new();
    let Some(paths) = env::var_os("SSL_CERT_DIR").filter(|paths| !paths.is_empty()) else {
        for directory in SYSTEM_CA_DIRECTORIES {
            certificates.extend(system_certificates(None, Some(Path::new(directory)))?);
        }
        return Ok(certificates);
    };
    for path in env::split_paths(&paths).filter(|path| !path.as_os_str().is_empty()) {
        let found = empty_unless_inconclusive(read_directory(&path))?;
        if found.is_empty() {
            tracing::warn!(
                ?path,
                "ignoring a directory in SSL_CERT_DIR: it has no readable PEM certificates"
            );
        }
        certificates.extend(found);
    }
    Ok(certificates)
}

fn read_directory(directory: &Path) -> Result<Certificates, CheckError> {
    let mut certificates = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| read_error(directory, &error))? {
        let path = entry.map_err(|error| read_error(directory, &error))?.path();
        // Opening a named pipe would block.
        if path.is_file() {
            certificates.extend(empty_unless_inconclusive(read_bundle(&path))?);
        }
    }
    Ok(certificates)
}

/// Skips what the agent may not read, such as a private key. A lack of file descriptors remains an error,
/// because an incomplete trust store would be cached.
fn empty_unless_inconclusive(result: Result<Certificates, CheckError>) -> Result<Certificates, CheckError> {
    result.or_else(|error| if error.is_inconclusive() { Err(error) } else { Ok(Vec::new()) })
}

fn read_bundle(path: &Path) -> Result<Certificates, CheckError> {
    let pem = read_pem_file(path).map_err(|error| read_error(path, &error))?;
    Ok(CertificateDer::pem_slice_iter(&pem).flatten().collect())
}

fn read_error(path: &Path, error: &io::Error) -> CheckError {
    CheckError::from_io_error(CheckErrorKind::Unhealthy, UNVERIFIABLE_REASON, path.display(), error)
}
