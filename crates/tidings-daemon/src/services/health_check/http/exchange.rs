//! The types that the HTTP/1 and HTTP/2 clients share.

use hyper::http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite};

/// The maximum number of bytes kept of a response body.
pub(super) const MAX_BODY_BYTES: usize = 4 << 10;

/// A TCP connection, with or without TLS.
pub(super) type Connection = Box<dyn Stream>;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The parts of a response's head that a check needs.
#[derive(Debug)]
pub(super) struct ResponseHead {
    pub(super) status: StatusCode,
    pub(super) location: Option<String>,
}
