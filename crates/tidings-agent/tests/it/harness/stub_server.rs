//! The HTTP server that stands in for a service in health checks and behind proxies.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::wait::poll_until_ok;

pub(crate) const OK_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nwell";

/// An HTTP server that records requests. It responds to one request per connection and then leaves the
/// connection open, so a check that reused a connection would hang. It runs until the test process exits.
pub(crate) struct RecordingServer {
    pub(crate) address: SocketAddr,
    pub(crate) requests: Receiver<String>,
    mode: Arc<Mutex<ResponseMode>>,
}

enum ResponseMode {
    /// The function that the server was started with makes the response.
    Normal,
    Status(u16),
    /// Each of these senders answers one waiting request.
    Hold(Vec<Sender<String>>),
}

impl RecordingServer {
    /// Starts a plain HTTP server that responds with [`OK_RESPONSE`].
    pub(crate) fn start_ok() -> Self {
        Self::start(|_| OK_RESPONSE.to_owned())
    }

    /// Starts a plain HTTP server. `respond` maps a request target, such as `/health?full=1`, to the raw
    /// response.
    pub(crate) fn start(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        Self::start_with_tls(None, respond)
    }

    pub(crate) fn start_with_tls(
        tls: Option<Arc<ServerConfig>>,
        respond: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> Self {
        Self::start_on(TcpListener::bind("127.0.0.1:0").expect("a free port"), tls, respond)
    }

    pub(crate) fn start_on(
        listener: TcpListener,
        tls: Option<Arc<ServerConfig>>,
        respond: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> Self {
        let address = listener.local_addr().expect("an address");
        let (sender, requests) = channel();
        let mode = Arc::new(Mutex::new(ResponseMode::Normal));
        let server_mode = Arc::clone(&mode);
        let handle_request = Arc::new(move |request: String| {
            let target = request.split(' ').nth(1).unwrap_or_default();
            let (response_sender, response) = channel();
            match &mut *server_mode.lock().unwrap() {
                ResponseMode::Normal => drop(response_sender.send(respond(target))),
                ResponseMode::Status(status) => drop(response_sender.send(status_response(*status))),
                ResponseMode::Hold(held) => held.push(response_sender),
            }
            // The test may have ended.
            let _ = sender.send(request);
            response.recv().unwrap_or_default()
        });
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let tls = tls.clone();
                let handle_request = Arc::clone(&handle_request);
                thread::spawn(move || match tls {
                    Some(tls) => {
                        let session = ServerConnection::new(tls).expect("valid settings");
                        serve_one_request(StreamOwned::new(session, stream), &*handle_request)
                    }
                    None => serve_one_request(stream, &*handle_request),
                });
            }
        });
        Self { address, requests, mode }
    }

    /// Answers all further requests with `status`.
    pub(crate) fn set_status(&self, status: u16) {
        *self.mode.lock().unwrap() = ResponseMode::Status(status);
    }

    /// Leaves all further requests unanswered until [`Self::answer_held_request`] is called.
    pub(crate) fn hold_requests(&self) {
        *self.mode.lock().unwrap() = ResponseMode::Hold(Vec::new());
    }

    /// Waits for a held request, and answers the latest one with `status`. Later requests are held too.
    pub(crate) fn answer_held_request(&self, status: u16) {
        let request = poll_until_ok(Duration::from_secs(60), || {
            let ResponseMode::Hold(held) = &mut *self.mode.lock().unwrap() else {
                panic!("requests are not held")
            };
            held.pop().ok_or_else(|| "no request has arrived".to_owned())
        });
        request.send(status_response(status)).expect("the request is waiting");
    }

    /// Waits for the next recorded request, and returns its text in lower case.
    pub(crate) fn next_request(&self) -> String {
        self.next_raw_request().to_lowercase()
    }

    pub(crate) fn next_raw_request(&self) -> String {
        self.requests.recv_timeout(Duration::from_secs(30)).expect("a request")
    }
}

fn status_response(status: u16) -> String {
    format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}

pub(crate) fn serve_one_request(
    stream: impl Read + Write,
    handle_request: &impl Fn(String) -> String,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        if stream.read_line(&mut request)? == 0 {
            return Ok(());
        }
    }
    let content_length = request.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    stream.by_ref().take(content_length.unwrap_or(0)).read_to_string(&mut request)?;
    stream.get_mut().write_all(handle_request(request).as_bytes())?;
    stream.get_mut().flush()?;
    io::copy(&mut stream, &mut io::sink()).map(drop)
}
