//! Reads request bodies within a size limit, on every port.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::extract::Request;
use futures_util::StreamExt as _;
use tidings::Value;
use tidings::internal::decode_text;
use tokio::time::timeout;

use crate::http::problem_details::{Problem, ProblemKind};

/// The maximum size of a request body, unless its route has another. It is above the limit for values, so that a
/// slightly oversized value gets the error that names that limit.
const MAX_BODY_BYTES: usize = 4 * Value::MAX_LEN;
/// The longest refused body that is still received. Many clients read no response until they have sent the whole
/// body, and would otherwise see only a broken connection.
const MAX_DISCARDED_BYTES: u64 = 4 << 20;
/// How long such a body may take to arrive.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the whole `body`. Returns `None` if it is incomplete or exceeds `max_bytes`, and does so at once if its
/// `Content-Length` says that it will.
pub(crate) async fn read_body_within(body: Body, max_bytes: usize) -> Option<Bytes> {
    to_bytes(check_declared_length(body, max_bytes)?, max_bytes).await.ok()
}

/// Reads the whole `body`.
///
/// # Errors
/// Fails if the body is incomplete or exceeds the default limit.
pub async fn read_body(body: Body) -> Result<Bytes, Problem> {
    let fix = || format!("send a complete body of at most {} bytes", Value::MAX_LEN);
    read_body_within(body, MAX_BODY_BYTES).await.ok_or_else(|| too_large(&fix()))
}

/// Returns the text of a `body` that is parsed. A value or a message is stored byte for byte instead.
pub(super) fn decode_body(body: &[u8]) -> Result<Cow<'_, str>, Problem> {
    decode_text(body).map_err(|error| {
        Problem::new(
            ProblemKind::BadRequest,
            format!("invalid request body: {error}"),
            "encode the body as UTF-8",
        )
    })
}

/// Applies the default limit to a request whose route ignores the body.
pub(super) async fn limit_ignored_body(request: Request) -> Result<Request, Problem> {
    let (parts, body) = request.into_parts();
    let body = check_declared_length(body, MAX_BODY_BYTES);
    Ok(Request::from_parts(parts, body.ok_or_else(|| too_large("send this request without a body"))?))
}

fn too_large(fix: &str) -> Problem {
    let detail = format!("the request body is incomplete or larger than {MAX_BODY_BYTES} bytes");
    Problem::new(ProblemKind::TooLarge, detail, fix)
}

/// Returns `body`, unless its `Content-Length` exceeds `max_bytes`.
pub(super) fn check_declared_length(body: Body, max_bytes: usize) -> Option<Body> {
    let declared_bytes = body.size_hint().lower();
    if declared_bytes <= max_bytes as u64 {
        return Some(body);
    }
    if declared_bytes <= MAX_DISCARDED_BYTES {
        let mut chunks = body.into_data_stream();
        let discard = async move { while let Some(Ok(_)) = chunks.next().await {} };
        tokio::spawn(timeout(DISCARD_TIMEOUT, discard));
    }
    None
}
