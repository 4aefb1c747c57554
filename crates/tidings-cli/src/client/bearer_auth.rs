//! Adds the API token to the client's requests.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use tidings_api::bearer_tokens;
use tidings_api::error::{CliError, ExitKind};
use ureq::http::header::AUTHORIZATION;
use ureq::http::{HeaderValue, Request, Response};
use ureq::middleware::{Middleware, MiddlewareNext};
use ureq::{Body, SendBody};

/// Middleware that sends the first token in a file. It reads the file for each request, so that a command such
/// as `watch` outlives the replacement of the token.
pub(super) struct BearerAuth {
    file: PathBuf,
    /// The header with the last valid token. It is marked as sensitive, so that neither `Debug` output nor
    /// ureq's logs reveal it.
    header_value: Mutex<HeaderValue>,
}

impl BearerAuth {
    pub(super) fn from_token_file(file: &Path) -> Result<Self, CliError> {
        Ok(Self { file: file.to_owned(), header_value: Mutex::new(read_header_value(file)?) })
    }
}

impl Middleware for BearerAuth {
    fn handle(
        &self,
        mut request: Request<SendBody<'_>>,
        next: MiddlewareNext<'_>,
    ) -> Result<Response<Body>, ureq::Error> {
        let mut header_value = self.header_value.lock().unwrap_or_else(PoisonError::into_inner);
        // A pipe can be read only once, and a file may be missing or empty while it is being replaced.
        if self.file.is_file()
            && let Ok(current) = read_header_value(&self.file)
        {
            *header_value = current;
        }
        request.headers_mut().insert(AUTHORIZATION, header_value.clone());
        drop(header_value);
        next.handle(request)
    }
}

fn read_header_value(file: &Path) -> Result<HeaderValue, CliError> {
    let tokens =
        bearer_tokens::read_token_file(file).map_err(|error| error.with_exit_kind(ExitKind::TokenRefused))?;
    let token = tokens.first().expect("a file that was read has a token");
    let mut header_value =
        HeaderValue::try_from(format!("Bearer {}", token.secret())).expect("a token is visible ASCII");
    header_value.set_sensitive(true);
    Ok(header_value)
}
