//! gRPC health checks: one call of `grpc.health.v1.Health/Check` on a new HTTP/2 connection.

mod message;

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use axum::http::{HeaderMap, Request, StatusCode, header};
use h2::client::SendRequest;
use hyper::body::Bytes;
use percent_encoding::percent_decode;
use tokio::io::{AsyncRead, AsyncWrite};

use super::tls::{self, TlsOptions};
use super::{CheckDeadline, CheckError, MAX_OUTPUT_BYTES, PinnedHost, USER_AGENT, tcp, truncate_to_bytes};

const CONTENT_TYPE: &str = "application/grpc";
/// The maximum size of a response's headers, and of its trailers.
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// The maximum size of a response body, which normally has seven bytes. This is less than HTTP/2's initial
/// flow control window, so the window never needs an update.
const MAX_BODY_BYTES: usize = 4 << 10;

/// Passes if the server at `host_port` reports `service` as `SERVING` within `timeout`. An empty `service`
/// stands for the server as a whole.
pub(super) async fn run_grpc_check(
    host_port: &str,
    service: &str,
    tls: Option<&TlsOptions>,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(), CheckError> {
    let request = build_request(host_port, tls)?;
    let body = message::encode_request(service)
        .ok_or_else(|| CheckError::new("the gRPC service name is too long", ""))?;
    let check = async {
        match tls {
            Some(tls) => {
                check_over(tls::connect(host_port, tls, &["h2"], pinned).await?, request, body).await
            }
            None => check_over(tcp::connect(host_port, pinned).await?, request, body).await,
        }
    };
    // Unboxed, this large future would be part of every check's task, whatever the kind of check.
    CheckDeadline::after(timeout).run(Box::pin(check)).await
}

fn build_request(host_port: &str, tls: Option<&TlsOptions>) -> Result<Request<()>, CheckError> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    // Proxies route by the authority, and expect it to match the SNI. An IPv6 address is never sent as SNI.
    let server_name = tls.and_then(|tls| tls.server_name.as_deref()).filter(|name| !name.contains(':'));
    let authority = server_name.unwrap_or(host_port);
    Request::post(format!("{scheme}://{authority}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, CONTENT_TYPE)
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, USER_AGENT)
        .body(())
        .map_err(|error| {
            CheckError::new("the gRPC check has an invalid address", format_args!("{authority}: {error}"))
        })
}

/// Makes the call over `stream`. No task is spawned, so cancelling the check closes the connection.
async fn check_over(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<()>,
    body: Vec<u8>,
) -> Result<(), CheckError> {
    let (client, connection) = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(MAX_HEADER_BYTES)
        .handshake(stream)
        .await
        .map_err(transport_error)?;
    let mut call = pin!(call(client, request, body));
    let response = tokio::select! {
        response = &mut call => response?,
        // The response may have arrived just before the connection ended. Otherwise the call now fails.
        _ = connection => call.await?,
    };
    let status = match message::decode_response(&response) {
        Some(message::SERVING) => return Ok(()),
        Some(message::NOT_SERVING) => "NOT_SERVING",
        Some(message::SERVICE_UNKNOWN) => "SERVICE_UNKNOWN",
        Some(_) => "UNKNOWN",
        None => return Err(invalid_response("the body is not a health check response")),
    };
    Err(CheckError::new(format!("the gRPC health status is {status}"), ""))
}

/// Makes a unary call, and returns the response body if the call's status is `OK`.
async fn call(
    client: SendRequest<Bytes>,
    request: Request<()>,
    body: Vec<u8>,
) -> Result<Vec<u8>, CheckError> {
    let mut client = client.ready().await.map_err(transport_error)?;
    let (response, mut request_stream) = client.send_request(request, false).map_err(transport_error)?;
    request_stream.send_data(body.into(), true).map_err(transport_error)?;

    let (head, mut response_stream) = response.await.map_err(transport_error)?.into_parts();
    if head.status != StatusCode::OK {
        return Err(invalid_response(format_args!("HTTP status {}", head.status)));
    }
    // A call that fails at once has its status in the headers ("Trailers-Only").
    if head.headers.contains_key("grpc-status") {
        ensure_call_succeeded(&head.headers)?;
    }
    let mut body = Vec::new();
    while let Some(chunk) = response_stream.data().await {
        body.extend_from_slice(&chunk.map_err(transport_error)?);
        if body.len() > MAX_BODY_BYTES {
            return Err(invalid_response("the body is too long"));
        }
    }
    let trailers = response_stream.trailers().await.map_err(transport_error)?;
    ensure_call_succeeded(&trailers.unwrap_or_default())?;
    Ok(body)
}

fn ensure_call_succeeded(trailers: &HeaderMap) -> Result<(), CheckError> {
    const OK: u32 = 0;
    const NOT_FOUND: u32 = 5;
    const UNIMPLEMENTED: u32 = 12;

    let reason = match trailers.get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok()) {
        Some(OK) => return Ok(()),
        Some(NOT_FOUND) => "the gRPC server does not know the checked service".to_owned(),
        Some(UNIMPLEMENTED) => "the gRPC server does not implement grpc.health.v1".to_owned(),
        Some(code) => format!("the gRPC call failed with status {code}"),
        None => return Err(invalid_response("grpc-status is missing")),
    };
    let message =
        trailers.get("grpc-message").map(|text| percent_decode(text.as_bytes()).decode_utf8_lossy());
    let message = message.unwrap_or_default().replace(char::is_control, " ");
    Err(CheckError::new(reason, truncate_to_bytes(&message, MAX_OUTPUT_BYTES)))
}

fn transport_error(error: h2::Error) -> CheckError {
    invalid_response(format_args!("{error}; check the port, and whether the server expects TLS"))
}

fn invalid_response(detail: impl fmt::Display) -> CheckError {
    CheckError::new("the response is not valid gRPC", detail)
}
