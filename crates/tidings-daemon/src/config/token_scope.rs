//! Which requests need a token.

/// Which requests need a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TokenScope {
    /// Those that change something.
    #[default]
    Writes,
    /// All but those for which no request needs one: see [`is_token_exempt`].
    All,
}

impl TokenScope {
    /// The value of that name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Writes, Self::All].into_iter().find(|which| which.as_str() == name)
    }

    /// Its name.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::All => "all",
        }
    }
}
