//! The `api_token_for` setting, which selects the HTTP requests that need a bearer token.

/// The set of HTTP requests that need a bearer token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TokenScope {
    /// Only requests that change something need a token.
    Writes,
    /// All requests need a token, except reads of the health probes, the web page and `/openapi.json`.
    #[default]
    All,
    /// No request needs a token, even from another machine.
    None,
}

impl TokenScope {
    /// Parses the value of the setting: `all`, `writes` or `none`.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::All, Self::Writes, Self::None]
            .into_iter()
            .find(|scope| scope.as_str().eq_ignore_ascii_case(name))
    }

    /// Returns the scope's name as it is written in the configuration.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::All => "all",
            Self::None => "none",
        }
    }
}
