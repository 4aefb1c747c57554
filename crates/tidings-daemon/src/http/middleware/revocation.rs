//! Authorises a request when it begins, and an open read again after each change of access.
//!
//! Event streams and blocking queries would otherwise outlast the token that opened them. A write is never
//! interrupted, because its client could not tell whether it had taken effect.

use std::future::pending;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use tokio::sync::watch;

use crate::http::access_control::credential::{Credential, Need};
use crate::http::access_control::{AccessControl, ConnectionKind};
use crate::http::problem_details::Problem;
use crate::http::state::AppState;

/// Passes `request` to its handler, with its [`Credential`], if that meets `need`. A read that loses its authorisation fails if it is still
/// waiting, and ends if it is streaming.
///
/// `plain_http_refusal` is the error for a connection that the port does not accept while it serves HTTPS.
pub(crate) async fn run_while_authorized(
    state: &AppState,
    connection_kind: ConnectionKind,
    plain_http_refusal: Option<fn() -> Problem>,
    need: Need,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let attempt = AccessAttempt {
        connection_kind,
        plain_http_refusal,
        need,
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
        credentials: copy_credentials(request.headers()),
    };
    let mut access = state.watch_access_control();
    let credential = attempt.authorize(&access.borrow_and_update())?;
    request.extensions_mut().insert(credential);
    if !request.method().is_safe() {
        return Ok(next.run(request).await);
    }
    let mut refusal = Box::pin(attempt.wait_for_refusal(access));
    let response = tokio::select! {
        biased;
        problem = &mut refusal => return Err(problem),
        response = next.run(request) => response,
    };
    // A body of known size was read while the client had access.
    if response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(refusal))))
}

/// The parts of a request on which its authorisation depends.
struct AccessAttempt {
    connection_kind: ConnectionKind,
    plain_http_refusal: Option<fn() -> Problem>,
    need: Need,
    method: Method,
    path: String,
    credentials: HeaderMap,
}

impl AccessAttempt {
    fn authorize(&self, access: &AccessControl) -> Result<Credential, Problem> {
        if let Some(refusal) = self.plain_http_refusal
            && access.tls_config().is_some()
        {
            return Err(refusal());
        }
        access.authorize(self.connection_kind, (&self.method, &self.path, self.need), &self.credentials)
    }

    async fn wait_for_refusal(self, mut access: watch::Receiver<Arc<AccessControl>>) -> Problem {
        while access.changed().await.is_ok() {
            if let Err(problem) = self.authorize(&access.borrow_and_update()) {
                return problem;
            }
        }
        pending().await
    }
}

/// Copies the `Authorization` headers. A clone would keep the connection's whole read buffer allocated.
fn copy_credentials(headers: &HeaderMap) -> HeaderMap {
    let values = headers.get_all(header::AUTHORIZATION).iter();
    let copies = values.filter_map(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
    copies.map(|value| (header::AUTHORIZATION, value)).collect()
}
