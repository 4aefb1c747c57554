//! Fuzzes the code with which health checks read a server's response.
//!
//! That code is private to `tidings-daemon`, so its source is compiled in here.

#[path = "../../crates/tidings-daemon/src/services/health_check/http/exchange.rs"]
mod exchange;
#[path = "../../crates/tidings-daemon/src/services/health_check/http/http1.rs"]
mod http1;

use hyper::body::Bytes;
use hyper::http::{Request, StatusCode};
use tokio::io::AsyncWriteExt as _;

/// Treats `bytes` as an HTTP/1 response, and returns whether it has a status.
///
/// # Panics
/// Panics if too much of the body is kept, or if the result depends on how the response is split.
pub fn fuzz_http(bytes: &[u8]) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let response = runtime.block_on(receive(bytes.to_vec(), bytes.len() + 1));
    assert_eq!(response, runtime.block_on(receive(bytes.to_vec(), 1 + bytes.len() % 61)));
    response.is_some()
}

/// Returns the status, the location and the body of a `response` that arrives in pieces of `piece_len` bytes.
async fn receive(response: Vec<u8>, piece_len: usize) -> Option<(StatusCode, Option<String>, Vec<u8>)> {
    let (client, mut server) = tokio::io::duplex(piece_len);
    tokio::spawn(async move { server.write_all(&response).await });
    let (head, body) = http1::send(Box::new(client), &Request::new(Bytes::new()), &[]).await.ok()?;
    let mut prefix = Vec::new();
    let _ = body.read_prefix(&mut prefix).await;
    assert!(prefix.len() <= exchange::MAX_BODY_BYTES);
    Some((head.status, head.location, prefix))
}
