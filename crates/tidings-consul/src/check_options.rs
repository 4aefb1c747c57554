//! The settings of a health check that [`Check`](crate::Check) has no field for.
//!
//! Other crates can construct a `Check`, so that type cannot gain fields. New settings belong here.

use serde::{Deserialize, Serialize};

use crate::health_check::MAX_OUTPUT_BYTES;

/// Further settings of a health check, as returned by [`check_options`](crate::Instance::check_options).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CheckOptions {
    /// The target of a gRPC check. The kind of such a check is [`Http`](crate::CheckKind::Http) with a
    /// `grpc://` URL, so a program that ignores this field cannot find the check passing.
    pub grpc: Option<GrpcTarget>,
    /// The program and the arguments of a script check. The kind of such a check is
    /// [`Http`](crate::CheckKind::Http) with a `script:` URL, for the same reason as for gRPC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<Vec<String>>,
    /// Whether a gRPC or TCP check uses TLS (`GRPCUseTLS`, `TCPUseTLS`).
    pub use_tls: bool,
    /// Whether a gRPC or TCP check accepts any certificate (`TLSSkipVerify`).
    pub tls_skip_verify: bool,
    /// The name to use instead of the target's host, for SNI and to verify the certificate.
    pub tls_server_name: Option<String>,
    /// Whether an HTTP check treats a redirect as the final response.
    pub disable_redirects: bool,
    /// How many consecutive failures turn a passing check into a warning.
    pub failures_before_warning: Option<u16>,
    /// A description of the check for people.
    pub notes: String,
    /// The number of bytes to which outputs are truncated (`OutputMaxSize`).
    pub(crate) max_output_bytes: Option<usize>,
}

/// The server and service whose health a gRPC check requests with `grpc.health.v1`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GrpcTarget {
    /// The server's `HOST:PORT`.
    pub address: String,
    /// The name of the gRPC service, or an empty string for the server as a whole.
    pub service: String,
}

impl CheckOptions {
    /// Returns how many bytes of the check's output are kept.
    #[must_use]
    pub fn output_limit(&self) -> usize {
        self.max_output_bytes.map_or(MAX_OUTPUT_BYTES, |bytes| bytes.min(MAX_OUTPUT_BYTES))
    }

    /// Returns whether a probe that ignores these options could pass although the check should fail.
    pub(crate) fn affects_probe(&self) -> bool {
        self.grpc.is_some()
            || self.script.is_some()
            || self.use_tls
            || self.tls_server_name.is_some()
            || self.disable_redirects
    }
}
