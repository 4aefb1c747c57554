//! A minimal gRPC client on HTTP/2.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use tokio::net::TcpStream;

/// The length of the compression flag and the message length that precede each message.
const PREFIX_LENGTH: usize = 5;

/// A persistent connection. Its clones multiplex their calls over the same socket.
#[derive(Clone)]
pub(super) struct GrpcChannel(SendRequest<Bytes>);

/// The response messages of one call.
pub(super) struct GrpcStream {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
}

impl GrpcChannel {
    /// Connects to the server at `address`.
    pub(super) async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Makes a unary call, and returns the response message.
    pub(super) async fn call(&self, method: &str, message: &[u8]) -> Result<BytesMut> {
        let mut stream = self.send(method, message, true).await?;
        let response = stream.next_message().await?;
        let trailers = stream.responses.trailers().await?.unwrap_or_default();
        ensure!(
            trailers.get("grpc-status").is_some_and(|status| status == "0"),
            "{method} failed: {trailers:?}"
        );
        Ok(response)
    }

    /// Starts a bidirectional streaming call with one request message.
    pub(super) async fn open_stream(&self, method: &str, message: &[u8]) -> Result<GrpcStream> {
        self.send(method, message, false).await
    }

    async fn send(&self, method: &str, message: &[u8], is_last: bool) -> Result<GrpcStream> {
        let request = http::Request::post(format!("http://127.0.0.1/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut requests) = self.0.clone().ready().await?.send_request(request, false)?;
        let length = u32::try_from(message.len())?.to_be_bytes();
        requests.send_data([&[0][..], &length, message].concat().into(), is_last)?;
        let response = response.await?;
        if let Some(error) = response.headers().get("grpc-message") {
            bail!("{method} failed: {error:?}");
        }
        Ok(GrpcStream { _requests: requests, responses: response.into_body(), buffer: BytesMut::new() })
    }
}

impl GrpcStream {
    /// Waits for the next response message.
    pub(super) async fn next_message(&mut self) -> Result<BytesMut> {
        let mut prefix = self.read(PREFIX_LENGTH).await?;
        ensure!(prefix.get_u8() == 0, "compressed messages are not supported");
        self.read(usize::try_from(prefix.get_u32())?).await
    }

    async fn read(&mut self, length: usize) -> Result<BytesMut> {
        while self.buffer.len() < length {
            let data = self.responses.data().await.context("the gRPC stream ended")??;
            self.responses.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
        Ok(self.buffer.split_to(length))
    }
}
