//! One HTTP/2 exchange, for a server that selects `h2` in the TLS handshake.

use std::io;

use h2::RecvStream;
use hyper::body::Bytes;
use hyper::http::{Request, header};
use tokio::task::JoinSet;

use super::exchange::{Connection, MAX_BODY_BYTES, ResponseHead};

/// The maximum size of a response's headers, all of which `h2` keeps in memory.
const MAX_HEADER_BYTES: u32 = 1 << 20;
/// The headers that HTTP/2 forbids (RFC 9113, section 8.2.2).
const CONNECTION_HEADERS: [&str; 5] = ["connection", "keep-alive", "proxy-connection", "te", "upgrade"];

/// The unread body of a response. Dropping it closes the connection.
pub(super) struct Body {
    stream: RecvStream,
    _connection_task: JoinSet<Result<(), h2::Error>>,
}

/// Sends `request`, and waits for the head of the final response.
pub(super) async fn send(
    connection: Connection,
    request: Request<Bytes>,
) -> io::Result<(ResponseHead, Body)> {
    let (client, connection) = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(MAX_HEADER_BYTES)
        .handshake(connection)
        .await
        .map_err(to_io_error)?;
    // Dropping the set aborts the task, so a server that hangs cannot hold on to a file descriptor.
    let mut connection_task = JoinSet::new();
    connection_task.spawn(connection);

    let (mut head, body) = request.into_parts();
    for name in CONNECTION_HEADERS {
        head.headers.remove(name);
    }
    let mut client = client.ready().await.map_err(to_io_error)?;
    let (response, mut request_stream) =
        client.send_request(Request::from_parts(head, ()), body.is_empty()).map_err(to_io_error)?;
    if !body.is_empty() {
        // A server may respond without reading the body, so only the response decides the result.
        let _ = request_stream.send_data(body, true);
    }

    let (head, stream) = response.await.map_err(to_io_error)?.into_parts();
    let location = head.headers.get(header::LOCATION);
    let location = location.map(|location| String::from_utf8_lossy(location.as_bytes()).into_owned());
    Ok((ResponseHead { status: head.status, location }, Body { stream, _connection_task: connection_task }))
}

impl Body {
    /// Reads the body, and appends up to [`MAX_BODY_BYTES`] to `prefix`. If cancelled, keeps what has arrived.
    pub(super) async fn read_prefix(mut self, prefix: &mut Vec<u8>) -> io::Result<()> {
        while let Some(chunk) = self.stream.data().await {
            let chunk = chunk.map_err(to_io_error)?;
            prefix.extend(chunk.iter().take(MAX_BODY_BYTES - prefix.len()));
            self.stream.flow_control().release_capacity(chunk.len()).map_err(to_io_error)?;
        }
        Ok(())
    }
}

fn to_io_error(error: h2::Error) -> io::Error {
    io::Error::other(format!("HTTP/2: {error}"))
}
