//! What clients are told if a request is not done. They look for these very texts.

use std::fmt;

/// Why a request is refused: the status of the answer, and its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestError {
    /// The status of HTTP.
    pub status: u16,
    /// The text, in the words that clients look for.
    pub text: String,
}

impl RequestError {
    /// A refusal with this status and text.
    #[must_use]
    pub fn new(status: u16, text: impl Into<String>) -> Self {
        Self { status, text: text.into() }
    }

    /// The request can't be understood.
    #[must_use]
    pub fn bad_request(text: impl Into<String>) -> Self {
        Self::new(400, text)
    }

    /// An agent of Tidings never does this. Clients know the text from access rights, and report it.
    #[must_use]
    pub fn permission_denied(why: impl fmt::Display) -> Self {
        Self::new(403, format!("Permission denied: {why}"))
    }

    /// No instance of this agent has the ID.
    #[must_use]
    pub fn unknown_service(id: &str) -> Self {
        let text = "Ensure that the service ID is passed, not the service name.";
        Self::new(404, format!("Unknown service ID {id:?}. {text}"))
    }

    /// No check of this agent has the ID. Some clients register again after the status, and others only after the last
    /// sentence.
    #[must_use]
    pub fn unknown_check(id: &str) -> Self {
        let text = "Ensure that the check ID is passed, not the check name.";
        Self::new(404, format!("Unknown check ID {id:?}. {text} {}", no_ttl_message(id)))
    }

    /// The check takes no heartbeats.
    #[must_use]
    pub fn not_a_ttl_check(id: &str) -> Self {
        Self::new(500, no_ttl_message(id))
    }
}

fn no_ttl_message(id: &str) -> String {
    format!("CheckID {id:?} does not have associated TTL")
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
