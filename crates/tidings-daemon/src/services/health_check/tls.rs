//! TLS for health checks: the options of a check, the rustls configuration and the handshake.

mod chain;
mod errors;
mod p521;
mod trust_store;
mod verifier;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls_pki_types::ServerName;
use tidings_api::certificates::crypto_provider;
use tidings_api::instance_address::InstanceDefinitionError;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::errors::HANDSHAKE_FAILED_REASON;
pub(super) use self::errors::{handshake_error, is_alert};
use self::trust_store::TrustStore;
use self::verifier::CertificateVerifier;
use super::{CheckDeadline, CheckError, PinnedHost, tcp};

/// How a check verifies the server's certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsOptions {
    /// Whether any certificate is accepted.
    pub(crate) skip_verify: bool,
    /// The name that is sent as SNI and expected in the certificate. Defaults to the check's host.
    pub(crate) server_name: Option<String>,
}

impl TlsOptions {
    /// Parses the words that may follow the URL of a check: `skip_verify` and `server_name=NAME`.
    pub(super) fn parse(text: &str) -> Result<Self, InstanceDefinitionError> {
        let mut options = Self::default();
        for word in text.to_ascii_lowercase().split_whitespace() {
            match word.split_once('=') {
                None if word == "skip_verify" => options.skip_verify = true,
                Some(("server_name", name)) if options.server_name.is_none() => {
                    parse_server_name(name).map_err(|_| {
                        InstanceDefinitionError::new(
                            format!("invalid server name {name:?} in the health check"),
                            "use a host name without a port, for example server_name=web.example.com",
                        )
                    })?;
                    options.server_name = Some(name.to_owned());
                }
                _ => {
                    return Err(InstanceDefinitionError::new(
                        format!("unexpected {word:?} after the health check URL"),
                        "use only skip_verify and one server_name=NAME, and write a space in a path as %20",
                    ));
                }
            }
        }
        Ok(options)
    }

    /// Returns the server name for a connection to `host_port`.
    fn server_name_for(&self, host_port: &str) -> Result<ServerName<'static>, CheckError> {
        let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
        parse_server_name(self.server_name.as_deref().unwrap_or(host))
    }

    /// Builds the TLS configuration for one connection.
    fn client_config(&self) -> Result<ClientConfig, CheckError> {
        let mut provider = Arc::unwrap_or_clone(crypto_provider());
        provider.kx_groups.push(&p521::P521Group);
        let verifier = CertificateVerifier {
            trust_store: if self.skip_verify { None } else { Some(TrustStore::shared()?) },
            algorithms: provider.signature_verification_algorithms,
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("the provider has the usual versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // A resumed session would skip the certificate, which may have expired since.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Formats the options as they follow a check's URL, each with a leading space.
impl fmt::Display for TlsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.skip_verify {
            f.write_str(" skip_verify")?;
        }
        if let Some(name) = &self.server_name {
            write!(f, " server_name={name}")?;
        }
        Ok(())
    }
}

fn parse_server_name(name: &str) -> Result<ServerName<'static>, CheckError> {
    ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
        .map_err(|_| CheckError::new(HANDSHAKE_FAILED_REASON, format_args!("invalid server name {name:?}")))
}

/// Passes if `host_port` completes a TLS handshake within `timeout`.
pub(super) async fn run_handshake_check(
    host_port: &str,
    options: &TlsOptions,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(), CheckError> {
    let handshake = async {
        let mut stream = connect(host_port, options, &[], pinned).await?;
        // Servers log an error if `close_notify` is missing. Failing to send it does not fail the check.
        let _ = stream.shutdown().await;
        Ok(())
    };
    CheckDeadline::after(timeout).run(Box::pin(handshake)).await
}

/// Connects to `host_port` and performs a TLS handshake, in which it offers `alpn_protocols`.
pub(super) async fn connect(
    host_port: &str,
    options: &TlsOptions,
    alpn_protocols: &[&str],
    pinned: Option<&PinnedHost>,
) -> Result<TlsStream<TcpStream>, CheckError> {
    let server_name = options.server_name_for(host_port)?;
    let mut config = options.client_config()?;
    config.alpn_protocols.extend(alpn_protocols.iter().copied().map(Vec::from));
    let stream = tcp::connect(host_port, pinned).await?;
    TlsConnector::from(Arc::new(config))
        .connect(server_name, stream)
        .await
        .map_err(|error| handshake_error(host_port, &error))
}
