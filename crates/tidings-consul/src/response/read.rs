//! The response to a read request, independent of any HTTP library.

/// The status, headers and body of the response to a read request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The headers that are specific to the endpoint, with their names in lower case.
    pub headers: Vec<(&'static str, String)>,
    /// The response body.
    pub body: String,
    /// Whether the body is compact JSON rather than plain text.
    pub is_json: bool,
}

impl ReadResponse {
    pub(super) fn json(status: u16, body: String) -> Self {
        Self { status, headers: Vec::new(), body, is_json: true }
    }

    pub(super) fn text(status: u16, body: String) -> Self {
        Self { status, headers: Vec::new(), body, is_json: false }
    }

    pub(super) fn with_header(mut self, name: &'static str, value: String) -> Self {
        self.headers.push((name, value));
        self
    }
}
