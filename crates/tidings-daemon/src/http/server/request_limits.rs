//! Runs each request within the server's limits on time and memory.
//!
//! The server calls [`respond_within_limits`] for every route on every port. That function applies the
//! request body timeout from the `stall_timeouts` module, and counts the response against the
//! [`MemoryBudget`].

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse as _, Response};
use hyper::body::{Frame, SizeHint};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use percent_encoding::percent_decode_str;

use crate::http::memory_budget::{MemoryBudget, MemoryCharge};
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::server::stall_timeouts::{ClientResourceLimits, ReadTimeoutBody};

/// Responses up to this size never wait for room in the memory budget, so that stalled clients cannot delay
/// health probes and ordinary lookups.
const MAX_SMALL_RESPONSE_BYTES: usize = 128 << 10;
/// The query parameters that make a request block, in our API and in Consul's.
const BLOCKING_PARAMS: [&str; 2] = ["wait", "index"];

/// Routes `request` and returns its response, which counts against the memory budget until it has been
/// written to the socket.
///
/// The size of a response is only known once it is built. If a large one does not fit in the budget, it is
/// discarded, and the request runs again once memory is available. Only `GET` can be repeated; the responses
/// to other methods are always sent.
pub(super) async fn respond_within_limits(
    routes: &TowerToHyperService<Router>,
    request: Request,
    limits: &ClientResourceLimits,
) -> Response {
    let budget = &limits.memory_budget;
    let (mut parts, body) = request.into_parts();
    parts.extensions.insert(Arc::clone(budget));
    let retry_parts = (parts.method == Method::GET).then(|| parts.clone());
    let timed_out = Arc::new(AtomicBool::new(false));
    let body = Body::new(ReadTimeoutBody::new(body, limits.clone(), Arc::clone(&timed_out)));
    let Ok(response) = routes.call(Request::from_parts(parts, body)).await;
    if timed_out.load(Relaxed) {
        let detail = "timed out while waiting for the request body";
        return Problem::new(ProblemKind::RequestTimeout, detail, "send the whole body without pausing")
            .into_response();
    }
    let size = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
    let Some(parts) = retry_parts.filter(|_| size > MAX_SMALL_RESPONSE_BYTES) else {
        return charge_response_to_budget(response, budget, None);
    };
    if let Some(reservation) = budget.try_reserve(size) {
        return charge_response_to_budget(response, budget, Some(reservation));
    }
    drop(response);
    match budget.reserve(size).await {
        Ok(reservation) => {
            let Ok(response) = routes.call(strip_blocking_params(parts)).await;
            charge_response_to_budget(response, budget, Some(reservation))
        }
        Err(problem) => problem.into_response(),
    }
}

/// Rebuilds a request without its blocking parameters, so that it is answered at once. A blocking query has
/// already waited, and must not wait again while it holds a memory reservation.
fn strip_blocking_params(mut parts: Parts) -> Request {
    let is_non_blocking = |pair: &&str| {
        let name = pair.split_once('=').map_or(*pair, |(name, _)| name);
        !BLOCKING_PARAMS.contains(&percent_decode_str(name).decode_utf8_lossy().as_ref())
    };
    let query: Vec<_> = parts.uri.query().unwrap_or_default().split('&').filter(is_non_blocking).collect();
    let mut uri_parts = parts.uri.clone().into_parts();
    uri_parts.path_and_query = format!("{}?{}", parts.uri.path(), query.join("&")).parse().ok();
    parts.uri = Uri::from_parts(uri_parts).unwrap_or(parts.uri);
    Request::from_parts(parts, Body::empty())
}

fn charge_response_to_budget(
    response: Response,
    budget: &Arc<MemoryBudget>,
    reservation: Option<MemoryCharge>,
) -> Response {
    response.map(|body| Body::new(MemoryTrackedBody { body, budget: Arc::clone(budget), reservation }))
}

/// A response body whose frames count against the memory budget. Hyper drops a body as soon as it has queued
/// the last frame, so each frame holds its own [`MemoryCharge`] until the frame is written.
struct MemoryTrackedBody {
    body: Body,
    budget: Arc<MemoryBudget>,
    /// The part of the memory budget that was reserved for the response. It is released once the first frame
    /// is itself counted against the budget.
    reservation: Option<MemoryCharge>,
}

struct MemoryTrackedBytes {
    bytes: Bytes,
    _charge: MemoryCharge,
}

impl AsRef<[u8]> for MemoryTrackedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl HttpBody for MemoryTrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context).map_ok(|frame| {
            frame.map_data(|bytes| {
                let charge = self.budget.charge(bytes.len());
                self.reservation = None;
                Bytes::from_owner(MemoryTrackedBytes { bytes, _charge: charge })
            })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use axum::body::to_bytes;
    use axum::http::StatusCode;
    use axum::routing::get;
    use futures_util::FutureExt as _;

    use super::*;
    use crate::http::server::connection_limit::ConnectionLimiter;

    const LARGE_RESPONSE_BYTES: usize = 2 * MAX_SMALL_RESPONSE_BYTES;

    /// Sends a `GET` request to a test router, in which `/large` returns its query string padded with spaces.
    async fn send_get(uri: &str, limits: &ClientResourceLimits) -> Response {
        let large_handler =
            async |uri: Uri| uri.query().unwrap_or_default().to_owned() + &" ".repeat(LARGE_RESPONSE_BYTES);
        let routes = Router::new().route("/large", get(large_handler)).route("/small", get(async || "ok"));
        let request = Request::get(uri).body(Body::empty()).expect("a request");
        respond_within_limits(&TowerToHyperService::new(routes), request, limits).await
    }

    /// Collects the body of a response and keeps it in memory, as hyper does for a client that does not read.
    async fn hold_unsent_body(response: Response) -> Bytes {
        to_bytes(response.into_body(), usize::MAX).await.expect("a body")
    }

    #[tokio::test(start_paused = true)]
    async fn only_large_responses_wait_for_the_memory_budget() {
        let limits = ClientResourceLimits {
            connection_limiter: ConnectionLimiter::new(8),
            memory_budget: MemoryBudget::new(100),
        };
        let first_body = hold_unsent_body(send_get("/large", &limits).await).await;
        let _second_body = hold_unsent_body(send_get("/large", &limits).await).await;
        assert_eq!(limits.memory_budget.used_bytes(), 2 * LARGE_RESPONSE_BYTES);
        assert_eq!(send_get("/small", &limits).await.status(), StatusCode::OK);
        assert_eq!(send_get("/large", &limits).await.status(), StatusCode::SERVICE_UNAVAILABLE);

        let mut waiting_request = pin!(send_get("/large?index=7&tag=a&%77ait=5m", &limits));
        assert!(waiting_request.as_mut().now_or_never().is_none());
        assert_eq!(
            limits.memory_budget.used_bytes(),
            2 * LARGE_RESPONSE_BYTES,
            "a waiting request holds nothing"
        );
        drop(first_body);
        assert_eq!(hold_unsent_body(waiting_request.await).await.trim_ascii_end(), b"tag=a");
    }
}
