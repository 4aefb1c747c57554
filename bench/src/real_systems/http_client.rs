//! A minimal HTTP/1.1 client, which sends each request with one system call and reuses its buffers.

use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A persistent connection with one request in flight at a time.
pub(crate) struct HttpConnection {
    stream: BufReader<TcpStream>,
    request: Vec<u8>,
    line: String,
    body: Vec<u8>,
    /// The `ETag` of the last response, which is empty if it had none.
    etag: String,
}

/// A complete response.
pub(crate) struct Response<'a> {
    pub(crate) status: u16,
    body: &'a [u8],
}

struct ResponseHead {
    status: u16,
    /// `None` if the body is chunked.
    content_length: Option<usize>,
}

impl<'a> Response<'a> {
    /// Returns the body, or fails if the status is not 200.
    pub(crate) fn success(&self) -> Result<&'a [u8]> {
        ensure!(self.status == 200, "status {}: {}", self.status, String::from_utf8_lossy(self.body));
        Ok(self.body)
    }
}

impl HttpConnection {
    /// Connects to the server at `address`.
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(64 * 1024, stream);
        Ok(Self { stream, request: Vec::new(), line: String::new(), body: Vec::new(), etag: String::new() })
    }

    /// Sends a request and reads the whole response.
    pub(crate) async fn request(&mut self, method: &str, path: &str, body: &[u8]) -> Result<Response<'_>> {
        self.send(method, path, body).await?;
        let head = self.read_head().await?;
        self.body.clear();
        match head.content_length {
            Some(length) => self.read_body(length).await?,
            None => while self.read_chunk().await? > 0 {},
        }
        Ok(Response { status: head.status, body: &self.body })
    }

    /// Fetches the JSON document at `path`.
    pub(crate) async fn get_json(&mut self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(self.request("GET", path, b"").await?.success()?)?)
    }

    /// Fetches `path`, and then starts a long-poll for its next change without waiting for the response.
    pub(crate) async fn start_long_poll(&mut self, path: &str) -> Result<()> {
        self.request("GET", path, b"").await?.success()?;
        let etag = &self.etag;
        let request =
            format!("GET {path}?wait=10m HTTP/1.1\r\nHost: 127.0.0.1\r\nIf-None-Match: {etag}\r\n\r\n");
        Ok(self.stream.write_all(request.as_bytes()).await?)
    }

    /// Returns whether the server has neither responded nor closed the connection since the last response.
    pub(crate) fn is_waiting(&self) -> bool {
        self.stream.get_ref().try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    async fn send(&mut self, method: &str, path: &str, body: &[u8]) -> Result<()> {
        self.request.clear();
        let length = body.len();
        write!(
            self.request,
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n\r\n"
        )?;
        self.request.extend_from_slice(body);
        Ok(self.stream.write_all(&self.request).await?)
    }

    async fn read_head(&mut self) -> Result<ResponseHead> {
        let status = self.read_line().await?.split(' ').nth(1).context("invalid status line")?.parse()?;
        let mut content_length = None;
        let mut etag = None;
        while let Some((name, value)) = self.read_line().await?.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                content_length = Some(value.trim().parse()?);
            } else if name.eq_ignore_ascii_case("etag") {
                etag = Some(value.trim().to_owned());
            }
        }
        self.etag = etag.unwrap_or_default();
        Ok(ResponseHead { status, content_length })
    }

    /// Appends the next chunk to the body, and returns the chunk's length, which is 0 for the last one.
    async fn read_chunk(&mut self) -> Result<usize> {
        let length = usize::from_str_radix(self.read_line().await?, 16)?;
        self.read_body(length).await?;
        self.read_line().await?;
        Ok(length)
    }

    async fn read_body(&mut self, length: usize) -> Result<()> {
        let start = self.body.len();
        self.body.resize(start + length, 0);
        self.stream.read_exact(&mut self.body[start..]).await?;
        Ok(())
    }

    async fn read_line(&mut self) -> Result<&str> {
        self.line.clear();
        ensure!(self.stream.read_line(&mut self.line).await? > 0, "the server closed the connection");
        Ok(self.line.trim_end())
    }
}

/// A stream of server-sent events.
pub(crate) struct EventStream {
    connection: HttpConnection,
    /// The number of bytes at the start of the connection's body buffer that have been parsed.
    consumed: usize,
}

impl EventStream {
    /// Requests the stream at `path`.
    pub(crate) async fn open(address: SocketAddr, path: &str) -> Result<Self> {
        let mut connection = HttpConnection::connect(address).await?;
        connection.send("GET", path, b"").await?;
        let status = connection.read_head().await?.status;
        ensure!(status == 200, "status {status} for {path}");
        Ok(Self { connection, consumed: 0 })
    }

    /// Returns the data of the next event. Skips keep-alives, which have none.
    pub(crate) async fn next_data(&mut self) -> Result<&[u8]> {
        const FIELD: &[u8] = b"data: ";
        loop {
            let start = self.consumed;
            let unread = &self.connection.body[start..];
            let Some(length) = unread.iter().position(|&byte| byte == b'\n') else {
                self.connection.body.drain(..start);
                self.consumed = 0;
                ensure!(self.connection.read_chunk().await? > 0, "the event stream ended");
                continue;
            };
            self.consumed += length + 1;
            if length > FIELD.len() && unread.starts_with(FIELD) {
                return Ok(&self.connection.body[start + FIELD.len()..start + length]);
            }
        }
    }
}
