//! How events are sent. Every stream of events is written here.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Serialize;

/// A part of a stream: an event, or a comment.
///
/// Firefox, Safari and others keep an id only if data comes with it. So no frame has an id without data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SseFrame(Bytes);

impl SseFrame {
    /// An event. A client that connects again with `id` gets what came after it.
    pub(crate) fn event(id: &str, body: &impl Serialize) -> Self {
        let json = serde_json::to_string(body).expect("text and numbers are JSON");
        // Unlike `format!`, this allocates no spare capacity, which the ring would not count.
        Self(["id: ", id, "\ndata: ", &json, "\n\n"].concat().into())
    }

    /// Tells a client its place in the stream while there is no event to tell.
    ///
    /// The event has a name, so the `onmessage` of a browser does not get it. Its data is empty, and programs that
    /// look for `data: ` at the beginning of a line pass over it.
    pub(crate) fn position_marker(id: &str) -> Self {
        Self(format!("event: here\nid: {id}\ndata:\n\n").into())
    }

    /// A comment. It shows that the connection works.
    pub(crate) fn keep_alive_comment() -> Self {
        Self(Bytes::from_static(b": here\n\n"))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// What a stream consists of.
pub(crate) trait FrameSource: Send + 'static {
    /// The next frame: at least one every [`KEEP_ALIVE_INTERVAL`](tidings_api::timeouts::KEEP_ALIVE_INTERVAL). `None` if the node has stopped.
    fn next_frame(&mut self) -> impl Future<Output = Option<SseFrame>> + Send;
}

/// An answer with all frames of `source`.
pub(crate) fn sse_response(source: impl FrameSource) -> Response {
    let frames = stream::unfold(source, |mut source| async {
        let SseFrame(bytes) = source.next_frame().await?;
        Some((Ok::<_, Infallible>(bytes), source))
    });
    let head = [
        (header::CONTENT_TYPE, EVENT_STREAM_MEDIA_TYPE),
        // Otherwise a proxy would keep small events back.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (head, Body::from_stream(frames)).into_response()
}

/// The type of a stream of events. The schema is that of one event.
pub(crate) const EVENT_STREAM_MEDIA_TYPE: &str = "text/event-stream";
