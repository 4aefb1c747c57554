//! One HTTP/1 exchange, which accepts every response that Go's client, and therefore Consul, accepts.
//!
//! hyper cannot be configured to do that. It always refuses a NUL in a header, some unusual status lines,
//! an empty `Content-Length`, and `Transfer-Encoding` in HTTP/1.0. Those rules protect a connection that is
//! reused or proxied. A check's connection is neither, and its result depends only on the status, so this
//! module interprets three headers and skips all other lines.

use std::future::pending;
use std::io;

use hyper::body::Bytes;
use hyper::http::{HeaderName, Method, Request, StatusCode, header};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{BufReader, ReadHalf};

use super::exchange::{Connection, MAX_BODY_BYTES, ResponseHead};

/// The maximum number of bytes before the body, including interim responses. Go has the same limit.
const MAX_RESPONSE_BYTES: u64 = 10 << 20;
/// The maximum number of bytes kept of a line or of a folded header. No valid `Location` is that long.
const MAX_LINE_BYTES: usize = 128 << 10;

/// The unread body of a response. Dropping it closes the connection.
pub(super) struct Body {
    reader: BufReader<ReadHalf<Connection>>,
    framing: Framing,
}

/// How the end of a body is marked (RFC 9112, section 6.3).
enum Framing {
    Length(u64),
    Chunked,
    UntilClose,
}

/// The response headers that a check interprets.
#[derive(Default)]
struct Headers {
    location: Option<String>,
    content_length: Option<u64>,
    is_chunked: bool,
}

/// Sends `request` with the given `spellings` of header names, and reads the head of the final response.
pub(super) async fn send(
    connection: Connection,
    request: &Request<Bytes>,
    spellings: &[String],
) -> io::Result<(ResponseHead, Body)> {
    let (reader, mut writer) = tokio::io::split(connection);
    let mut reader = BufReader::new(reader).take(MAX_RESPONSE_BYTES);
    // A server may respond and close without reading the request, so only the response decides the result.
    let write_request = async {
        let _ = writer.write_all(&encode_request(request, spellings)).await;
        let _ = writer.flush().await;
        pending().await
    };
    let head = tokio::select! {
        biased;
        never = write_request => never,
        head = read_final_head(&mut reader) => head,
    };
    if reader.limit() == 0 {
        return Err(io::Error::other(format!("the headers exceed {} MiB", MAX_RESPONSE_BYTES >> 20)));
    }
    let (status, headers) = head?;
    let has_no_body = request.method() == Method::HEAD || matches!(status.as_u16(), 101 | 204 | 304);
    let framing = if has_no_body {
        Framing::Length(0)
    } else if headers.is_chunked {
        Framing::Chunked
    } else {
        headers.content_length.map_or(Framing::UntilClose, Framing::Length)
    };
    Ok((ResponseHead { status, location: headers.location }, Body { reader: reader.into_inner(), framing }))
}

/// Encodes `request`. The `http` crate's types guarantee that none of its parts contains a line break.
fn encode_request(request: &Request<Bytes>, spellings: &[String]) -> Vec<u8> {
    let uri = request.uri();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let host = uri.authority().map_or("", |authority| authority.as_str());
    let mut bytes =
        format!("{} {}{query} HTTP/1.1\r\nHost: {host}\r\n", request.method(), uri.path()).into_bytes();
    for (name, value) in request.headers() {
        match spellings.iter().find(|spelling| spelling.eq_ignore_ascii_case(name.as_str())) {
            Some(spelling) if name != header::CONTENT_LENGTH => bytes.extend(spelling.bytes()),
            _ => bytes.extend(title_case(name)),
        }
        bytes.extend([b": ", value.as_bytes(), b"\r\n"].concat());
    }
    if !request.headers().contains_key(header::CONNECTION) {
        bytes.extend(b"Connection: close\r\n");
    }
    bytes.extend(b"\r\n");
    bytes.extend(request.body());
    bytes
}

/// Spells a header name as Go does, because some servers recognise `Content-Length` but not `content-length`.
fn title_case(name: &HeaderName) -> impl Iterator<Item = u8> {
    let mut previous = b'-';
    name.as_str().bytes().map(move |byte| {
        let starts_word = std::mem::replace(&mut previous, byte) == b'-';
        if starts_word { byte.to_ascii_uppercase() } else { byte }
    })
}

async fn read_final_head(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<(StatusCode, Headers)> {
    loop {
        let status = read_status(reader).await?;
        let headers = read_headers(reader).await?;
        if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok((status, headers));
        }
    }
}

async fn read_status(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<StatusCode> {
    // A server of another protocol may never send a line feed, so don't wait for one to recognise it.
    let mut expected = &b"HTTP/"[..];
    while let Some((next, rest)) = expected.split_first() {
        match fill_buffer(reader).await?[0] {
            byte if byte == *next => expected = rest,
            b'\r' | b'\n' if *next == b'H' => {}
            _ => return Err(io::Error::other("the response does not start with an HTTP version")),
        }
        reader.consume(1);
    }
    let line = read_line(reader).await?;
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let has_version =
        words.next().is_some_and(|version| version.iter().all(|byte| b"0123456789.".contains(byte)));
    let status = words.next().filter(|_| has_version).and_then(|code| StatusCode::from_bytes(code).ok());
    status.ok_or_else(|| io::Error::other("invalid status line"))
}

async fn read_headers(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Headers> {
    let mut headers = Headers::default();
    let mut field = Vec::new();
    loop {
        let line = read_line(reader).await?;
        // A line that starts with white space continues the previous one (RFC 9112, section 5.2).
        if matches!(line.first(), Some(b' ' | b'\t')) {
            field.push(b' ');
            field.extend(line.trim_ascii());
            field.truncate(MAX_LINE_BYTES);
            continue;
        }
        headers.record(&field);
        if line.is_empty() {
            return Ok(headers);
        }
        field = line;
    }
}

impl Headers {
    fn record(&mut self, field: &[u8]) {
        let field = String::from_utf8_lossy(field);
        let Some((name, value)) = field.split_once(':') else { return };
        let value = value.trim_ascii();
        match name.trim_ascii().to_ascii_lowercase().as_str() {
            "location" if self.location.is_none() => self.location = Some(value.to_owned()),
            "content-length" => self.content_length = value.parse().ok(),
            "transfer-encoding" => self.is_chunked = value.to_ascii_lowercase().ends_with("chunked"),
            _ => {}
        }
    }
}

/// Reads a line, and returns at most [`MAX_LINE_BYTES`] of it, without the LF or CRLF.
async fn read_line(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    loop {
        let buffer = fill_buffer(reader).await?;
        let line_end = buffer.iter().position(|byte| *byte == b'\n');
        let len = line_end.unwrap_or(buffer.len());
        line.extend(&buffer[..len.min(MAX_LINE_BYTES - line.len())]);
        reader.consume(len + usize::from(line_end.is_some()));
        if line_end.is_some() {
            line.pop_if(|byte| *byte == b'\r');
            return Ok(line);
        }
    }
}

/// Returns at least one buffered byte.
async fn fill_buffer(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<&[u8]> {
    match reader.fill_buf().await? {
        [] => Err(io::Error::other("the connection was closed before the response was complete")),
        buffer => Ok(buffer),
    }
}

impl Body {
    /// Reads the body, and appends up to [`MAX_BODY_BYTES`] to `prefix`. If cancelled, keeps what has arrived.
    pub(super) async fn read_prefix(mut self, prefix: &mut Vec<u8>) -> io::Result<()> {
        match self.framing {
            Framing::Length(len) => self.read_bytes(len, prefix).await,
            Framing::UntilClose => self.read_bytes(u64::MAX, prefix).await,
            Framing::Chunked => self.read_chunks(prefix).await,
        }
    }

    async fn read_chunks(&mut self, prefix: &mut Vec<u8>) -> io::Result<()> {
        loop {
            let line = read_line(&mut self.reader).await?;
            let line = String::from_utf8_lossy(&line);
            let size = line.split(';').next().unwrap_or_default().trim_ascii();
            let size = u64::from_str_radix(size, 16).map_err(io::Error::other)?;
            self.read_bytes(size, prefix).await?;
            if size == 0 {
                return read_headers(&mut self.reader).await.map(drop);
            }
            read_line(&mut self.reader).await?;
        }
    }

    async fn read_bytes(&mut self, len: u64, prefix: &mut Vec<u8>) -> io::Result<()> {
        let capacity = (MAX_BODY_BYTES - prefix.len()) as u64;
        let mut reader = (&mut self.reader).take(len);
        let mut kept = (&mut reader).take(capacity);
        while kept.read_buf(prefix).await? > 0 {}
        tokio::io::copy_buf(&mut reader, &mut tokio::io::sink()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the head and the body of `response`, which arrives in pieces of `piece_len` bytes. The server
    /// never reads the request.
    async fn receive(response: &[u8], piece_len: usize) -> io::Result<(ResponseHead, Vec<u8>)> {
        let (client, mut server) = tokio::io::duplex(piece_len);
        let response = response.to_vec();
        tokio::spawn(async move { server.write_all(&response).await });
        let request = Request::get("http://a/").body(Bytes::new()).expect("a valid request");
        let (head, body) = send(Box::new(client), &request, &[]).await?;
        let mut prefix = Vec::new();
        let _ = body.read_prefix(&mut prefix).await;
        Ok((head, prefix))
    }

    const CHUNKED_REDIRECT: &[u8] =
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 302 Found\r\nLocation:\r\n\t/next\r\n\
        Transfer-Encoding: Chunked\r\nContent-Length: 1\r\n\r\n2;x=y\r\nwe\r\n2\r\nll\r\n0\r\n\r\nmore";

    #[tokio::test]
    async fn result_does_not_depend_on_how_the_response_is_split() {
        for piece_len in 1..=CHUNKED_REDIRECT.len() {
            let (head, body) = receive(CHUNKED_REDIRECT, piece_len).await.expect("a valid response");
            assert_eq!(head.status, StatusCode::FOUND);
            assert_eq!(head.location.as_deref(), Some("/next"));
            assert_eq!(body, b"well");
        }
    }

    #[tokio::test]
    async fn truncated_or_damaged_response_causes_no_panic() {
        for index in 0..CHUNKED_REDIRECT.len() {
            let _ = receive(&CHUNKED_REDIRECT[..index], 64).await;
            for byte in *b"\0\n\r :f\xff" {
                let mut response = CHUNKED_REDIRECT.to_vec();
                response[index] = byte;
                let _ = receive(&response, 64).await;
            }
        }
    }

    #[tokio::test]
    async fn keeps_a_bounded_part_of_a_large_response() {
        let text = "x".repeat(2 * MAX_LINE_BYTES);
        for framing in
            ["\r\n", "Content-Length: 999999\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\nfffff\r\n"]
        {
            let response = format!("HTTP/1.1 200 OK\r\nLocation: {text}\r\n {text}\r\n{framing}{text}");
            let (head, body) = receive(response.as_bytes(), 4_096).await.expect("a valid response");
            assert!(head.location.expect("a location").len() <= MAX_LINE_BYTES);
            assert_eq!(body.len(), MAX_BODY_BYTES);
        }
    }

    #[tokio::test]
    async fn explains_an_invalid_response() {
        let endless_header = format!("HTTP/1.1 200 OK\r\nA: {}\r\n\r\n", "x".repeat(10 << 20));
        for (response, expected) in [
            ("SSH-2.0", "does not start with an HTTP version"),
            ("HTTP/1.1 2000 OK\r\n\r\n", "invalid status line"),
            ("HTTP/x 200 OK\r\n\r\n", "invalid status line"),
            ("HTTP/1.1 200 OK\r\n", "closed before"),
            ("HTTP/1.1 103 Early Hints\r\n\r\n", "closed before"),
            (&endless_header, "exceed 10 MiB"),
        ] {
            let error = receive(response.as_bytes(), 4_096).await.expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
