//! What a request's token may write, and what each route needs for that.

use std::sync::Arc;

use aws_lc_rs::digest::Digest;

use crate::config::token_tables::{Area, Right};
use crate::http::problem_details::{Problem, ProblemKind};

const TOKEN_FIX: &str = "send one of the agent's API tokens in the header `Authorization: Bearer TOKEN`; on the \
                         command line, pass a token file with --api-token-file or TIDINGS_API_TOKEN_FILE";

/// The secrets of one token file, and what they allow. Every token can read.
#[derive(Debug)]
pub(crate) struct Token {
    pub(super) name: String,
    /// The setting that defines the token.
    pub(super) setting: &'static str,
    /// The SHA-256 of each secret. Hashes all have the same length, so comparing them does not reveal a secret's.
    pub(super) hashes: Vec<Digest>,
    /// `None` for the full token, which allows everything.
    pub(super) rights: Option<Vec<Right>>,
}

/// What a request has shown.
#[derive(Debug, Clone, Default)]
pub(crate) enum Credential {
    /// The agent has no tokens, or the request came through its Unix socket.
    Trusted,
    Token(Arc<Token>),
    #[default]
    Missing,
    Invalid,
}

/// What a route needs, unless its method is safe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Need {
    #[default]
    FullToken,
    /// A right in this area. For keys, the handler also checks their names.
    Right(Area),
    /// The same, unless the request is a preview, which the handler finds out.
    RightOrPreview(Area),
    /// Any of the agent's tokens, because only the handler can tell the route, and checks the rest.
    #[cfg(feature = "consul")]
    KnownToken,
}

impl Need {
    pub(crate) fn area(self) -> Option<Area> {
        if let Self::Right(area) | Self::RightOrPreview(area) = self { Some(area) } else { None }
    }
}

impl Credential {
    pub(crate) fn token_name(&self) -> Option<&str> {
        if let Self::Token(token) = self { Some(&token.name) } else { None }
    }

    /// Fails unless the token is one of the agent's.
    pub(super) fn check_known(&self) -> Result<(), Problem> {
        self.limited_token().map(drop)
    }

    /// Fails unless the token allows a write that has this `need`.
    pub(crate) fn check(&self, need: Need) -> Result<(), Problem> {
        match need {
            Need::FullToken => self.require(|_| false, None),
            Need::Right(area) | Need::RightOrPreview(area) => {
                self.require(|right| right.area == area, Some(Right { area, prefix: String::new() }))
            }
            #[cfg(feature = "consul")]
            Need::KnownToken => self.check_known(),
        }
    }

    /// Fails unless the token may write every shared key whose name begins with `name`.
    pub(crate) fn check_shared(&self, name: &str) -> Result<(), Problem> {
        let covers = |right: &Right| right.area == Area::Shared && name.starts_with(&right.prefix);
        if self.limited_token()?.is_none_or(|(_, rights)| rights.iter().any(covers)) {
            return Ok(());
        }
        let folder = name.rfind('/').map_or("", |end| &name[..=end]);
        self.require(|_| false, Some(Right { area: Area::Shared, prefix: folder.to_owned() }))
    }

    /// Fails unless one of the token's rights `suffices`. The error names `missing`, or else the full token.
    fn require(&self, suffices: impl Fn(&Right) -> bool, missing: Option<Right>) -> Result<(), Problem> {
        let Some((name, rights)) = self.limited_token()?.filter(|(_, rights)| !rights.iter().any(suffices))
        else {
            return Ok(());
        };
        let (needed, fix) = match missing {
            Some(right) => (
                format!("the right {:?}", right.to_string()),
                "send a token whose [[token]] table has that right in `write`, or one from the agent's `api_token_file`",
            ),
            None => ("the full token".to_owned(), "send a token from the agent's `api_token_file` instead"),
        };
        Err(if rights.is_empty() {
            Problem::new(
                ProblemKind::ReadOnlyToken,
                format!("this API token can only read, but the request needs {needed}"),
                fix,
            )
        } else {
            Problem::new(
                ProblemKind::MissingRight,
                format!("the token {name} does not allow this request, which needs {needed}"),
                fix,
            )
        })
    }

    /// Returns the name and the rights of the token, or `None` if the request may do everything.
    fn limited_token(&self) -> Result<Option<(&str, &[Right])>, Problem> {
        match self {
            Self::Trusted => Ok(None),
            Self::Token(token) => Ok(token.rights.as_deref().map(|rights| (token.name.as_str(), rights))),
            Self::Missing => {
                Err(Problem::new(ProblemKind::MissingToken, "this agent requires an API token", TOKEN_FIX))
            }
            Self::Invalid => Err(Problem::new(
                ProblemKind::InvalidToken,
                "the API token is not valid for this agent",
                TOKEN_FIX,
            )),
        }
    }
}
