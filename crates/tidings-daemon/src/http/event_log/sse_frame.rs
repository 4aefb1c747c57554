//! Encodes server-sent events (SSE). All streaming routes build their responses with this module.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Serialize;

/// One encoded frame of an SSE stream: an event or a comment.
///
/// Firefox, Safari and other clients remember an event ID only if data comes with it, so no frame has an ID
/// without a `data` field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SseFrame(Bytes);

impl SseFrame {
    /// Encodes an event with `body` as JSON. A client that reconnects with `id` resumes after this event.
    pub(crate) fn event(id: &str, body: &impl Serialize) -> Self {
        let json = serde_json::to_string(body).expect("text and numbers are JSON");
        // Unlike `format!`, this allocates no spare capacity, which the ring would not count.
        Self(["id: ", id, "\ndata: ", &json, "\n\n"].concat().into())
    }

    /// Encodes a frame that only updates the client's last event ID, for use while there is no event to send.
    ///
    /// The event is named, so a browser's `onmessage` handler does not receive it. Its data is empty, so
    /// programs that look for lines starting with `data: ` skip it.
    pub(crate) fn event_id_update(id: &str) -> Self {
        Self(format!("event: here\nid: {id}\ndata:\n\n").into())
    }

    /// Encodes a notice about the stream itself, which clients ignore like an
    /// [ID update](Self::event_id_update) unless they know its `name`.
    pub(crate) fn notice(name: &str) -> Self {
        Self(format!("event: {name}\ndata:\n\n").into())
    }

    /// Returns this [event](Self::event) with another ID.
    pub(crate) fn with_id(&self, id: &str) -> Self {
        let id_len = self.0.iter().position(|&byte| byte == b'\n').unwrap_or_default();
        Self([b"id: ", id.as_bytes(), &self.0[id_len..]].concat().into())
    }

    /// Returns an SSE comment, which shows the client that the connection is alive.
    pub(crate) fn keep_alive_comment() -> Self {
        Self(Bytes::from_static(b": here\n\n"))
    }

    /// Joins `frames`, so that they are written to the socket together.
    pub(crate) fn concat(frames: &[Self]) -> Self {
        let parts: Vec<&[u8]> = frames.iter().map(|frame| frame.0.as_ref()).collect();
        Self(parts.concat().into())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// A producer of the frames of one SSE stream.
pub(crate) trait FrameSource: Send + 'static {
    /// Waits for the next frame. An implementation must return a frame at least once per
    /// [`KEEP_ALIVE_INTERVAL`](tidings_api::timeouts::KEEP_ALIVE_INTERVAL). Returns `None` if the node has
    /// stopped.
    fn next_frame(&mut self) -> impl Future<Output = Option<SseFrame>> + Send;
}

/// Builds a streaming HTTP response from the frames of `source`.
pub(crate) fn sse_response(source: impl FrameSource) -> Response {
    let frames = stream::unfold(source, |mut source| async {
        let SseFrame(bytes) = source.next_frame().await?;
        Some((Ok::<_, Infallible>(bytes), source))
    });
    let headers = [
        (header::CONTENT_TYPE, EVENT_STREAM_MEDIA_TYPE),
        // Without this header, a proxy such as nginx would buffer small events.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::from_stream(frames)).into_response()
}

/// The media type of an SSE stream. In the OpenAPI document, its schema describes a single event.
pub(crate) const EVENT_STREAM_MEDIA_TYPE: &str = "text/event-stream";
