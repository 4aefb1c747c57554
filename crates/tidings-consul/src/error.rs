//! The error responses of the Consul API.
//!
//! Client libraries match on the status codes and on the exact wording, so the texts must not be rephrased.

use std::fmt;

/// The reason for rejecting a request, as the HTTP status and body of the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestError {
    /// The HTTP status code.
    pub status: u16,
    /// The response body, in the wording that Consul clients match on.
    pub text: String,
}

impl RequestError {
    /// Creates an error with the given HTTP status code and response body.
    #[must_use]
    pub fn new(status: u16, text: impl Into<String>) -> Self {
        Self { status, text: text.into() }
    }

    /// Creates a 400 error for a malformed or invalid request.
    #[must_use]
    pub fn bad_request(text: impl Into<String>) -> Self {
        Self::new(400, text)
    }

    /// Creates a 403 error for a Consul feature that Tidings does not support. The text imitates Consul's ACL
    /// errors, which clients recognise and report.
    #[must_use]
    pub fn permission_denied(reason: impl fmt::Display) -> Self {
        Self::new(403, format!("Permission denied: {reason}"))
    }

    /// Creates a 404 error for a service ID that is not registered with this agent.
    #[must_use]
    pub fn unknown_service(id: &str) -> Self {
        let hint = "Ensure that the service ID is passed, not the service name.";
        Self::new(404, format!("Unknown service ID {id:?}. {hint}"))
    }

    /// Creates a 404 error for a check ID that is not registered with this agent.
    ///
    /// Some clients re-register when they see status 404, and others only when they see "does not have
    /// associated TTL", so the response has both.
    #[must_use]
    pub fn unknown_check(id: &str) -> Self {
        let hint = "Ensure that the check ID is passed, not the check name.";
        Self::new(404, format!("Unknown check ID {id:?}. {hint} {}", not_a_ttl_check_message(id)))
    }

    /// Creates a 500 error for a TTL update to a check that is not a TTL check.
    #[must_use]
    pub fn not_a_ttl_check(id: &str) -> Self {
        Self::new(500, not_a_ttl_check_message(id))
    }

    /// Returns the text without the prefixes that only suit the response to a request.
    pub(crate) fn reason(&self) -> &str {
        self.text.trim_start_matches("Request decode failed: ").trim_start_matches("Permission denied: ")
    }
}

fn not_a_ttl_check_message(id: &str) -> String {
    format!("CheckID {id:?} does not have associated TTL")
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
