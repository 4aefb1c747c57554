//! Time limits for clients that stop reading a response or stop sending a request body.
//!
//! Hyper only limits the time for a request's head. Without these limits, a stalled client would hold its
//! connection and its share of the memory budget forever.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::http::memory_budget::{MemoryBudget, MemoryCharge};
use crate::http::server::connection_limit::ConnectionLimiter;

/// How long a write may make no progress before the connection is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may take to send each [`BODY_STEP_BYTES`] of a request body, and the rest of it.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_STEP_BYTES: usize = 64 << 10;
/// How much of a body counts against the memory budget. Only imports are longer, and are parsed as they arrive.
const MAX_CHARGED_BYTES: usize = 1 << 20;
/// The timeout that replaces the write and body timeouts while the server is short of memory or connections.
const OVERLOADED_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection limit and the memory budget that all clients share.
#[derive(Clone)]
pub(super) struct ClientResourceLimits {
    pub(super) connection_limiter: Arc<ConnectionLimiter>,
    pub(super) memory_budget: Arc<MemoryBudget>,
}

impl ClientResourceLimits {
    fn is_short_of_memory_or_connections(&self) -> bool {
        self.memory_budget.is_exceeded() || self.connection_limiter.has_only_monitoring_capacity()
    }
}

/// A timeout that starts when it is first polled. It expires early if the server is short of memory or
/// connections.
struct StallDeadline {
    timeout: Duration,
    limits: ClientResourceLimits,
    timer: Option<StallTimer>,
}

struct StallTimer {
    started_at: Instant,
    recheck_sleep: Pin<Box<Sleep>>,
}

impl StallDeadline {
    fn new(timeout: Duration, limits: ClientResourceLimits) -> Self {
        Self { timeout, limits, timer: None }
    }

    fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let start_timer = || StallTimer {
            started_at: Instant::now(),
            recheck_sleep: Box::pin(sleep(OVERLOADED_STALL_TIMEOUT)),
        };
        let timer = self.timer.get_or_insert_with(start_timer);
        loop {
            ready!(timer.recheck_sleep.as_mut().poll(context));
            if timer.started_at.elapsed() >= self.timeout || self.limits.is_short_of_memory_or_connections() {
                return Poll::Ready(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the client stopped sending or reading data",
                ));
            }
            timer.recheck_sleep.as_mut().reset(Instant::now() + OVERLOADED_STALL_TIMEOUT);
        }
    }
}

/// A connection whose writes fail once the client has stopped reading.
pub(super) struct WriteTimeoutStream<S> {
    stream: S,
    deadline: StallDeadline,
}

impl<S: Unpin> WriteTimeoutStream<S> {
    pub(super) fn new(stream: S, limits: ClientResourceLimits) -> Self {
        Self { stream, deadline: StallDeadline::new(WRITE_TIMEOUT, limits) }
    }

    fn poll_with_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let result = write(Pin::new(&mut self.stream), context);
        if result.is_pending() {
            return self.deadline.poll_expired(context).map(Err);
        }
        self.deadline.timer = None;
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeoutStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_with_timeout(context, |stream, context| stream.poll_write(context, data))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_with_timeout(context, |stream, context| stream.poll_write_vectored(context, data))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with_timeout(context, S::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with_timeout(context, S::poll_shutdown)
    }
}

/// A request body that fails if it does not arrive in time. The bytes received so far count against the
/// server's memory budget.
pub(super) struct ReadTimeoutBody {
    body: Body,
    deadline: StallDeadline,
    received_bytes_charge: MemoryCharge,
    received_len: usize,
    timed_out: Arc<AtomicBool>,
}

impl ReadTimeoutBody {
    /// Wraps `body` in a timeout. On a timeout, `timed_out` is set, because handlers do not distinguish one
    /// body error from another.
    pub(super) fn new(body: Body, limits: ClientResourceLimits, timed_out: Arc<AtomicBool>) -> Self {
        let received_charge = limits.memory_budget.charge(0);
        Self {
            body,
            deadline: StallDeadline::new(BODY_TIMEOUT, limits),
            received_bytes_charge: received_charge,
            received_len: 0,
            timed_out,
        }
    }
}

impl HttpBody for ReadTimeoutBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            let error = ready!(self.deadline.poll_expired(context));
            self.timed_out.store(true, Relaxed);
            return Poll::Ready(Some(Err(axum::Error::new(error))));
        };
        if let Some(Ok(frame)) = &frame {
            let len = frame.data_ref().map_or(0, Bytes::len);
            let previous_len = self.received_len;
            self.received_len = previous_len.saturating_add(len);
            self.received_bytes_charge.grow(len.min(MAX_CHARGED_BYTES.saturating_sub(previous_len)));
            if self.received_len / BODY_STEP_BYTES > previous_len / BODY_STEP_BYTES {
                self.deadline.timer = None;
            }
        }
        Poll::Ready(frame)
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
    use axum::body::to_bytes;
    use futures_util::stream;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    fn test_limits() -> ClientResourceLimits {
        ClientResourceLimits {
            connection_limiter: ConnectionLimiter::new(8),
            memory_budget: MemoryBudget::new(1_000),
        }
    }

    /// Returns how many seconds it takes for a write to fail if the client never reads.
    async fn seconds_until_write_fails(limits: &ClientResourceLimits) -> u64 {
        let (server, _client) = duplex(1);
        let started_at = Instant::now();
        let error = WriteTimeoutStream::new(server, limits.clone()).write_all(b"ab").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        started_at.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_write_times_out_sooner_under_memory_pressure() {
        let limits = test_limits();
        assert_eq!(seconds_until_write_fails(&limits).await, WRITE_TIMEOUT.as_secs());
        let _other_clients_charge = limits.memory_budget.charge(1_001);
        assert_eq!(seconds_until_write_fails(&limits).await, OVERLOADED_STALL_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn write_to_a_slow_reader_does_not_time_out() {
        let (server, mut client) = duplex(1);
        tokio::spawn(async move {
            while client.read_u8().await.is_ok() {
                sleep(WRITE_TIMEOUT / 2).await;
            }
        });
        WriteTimeoutStream::new(server, test_limits()).write_all(&[0; 10]).await.expect("it makes progress");
    }

    #[tokio::test(start_paused = true)]
    async fn large_request_body_may_take_minutes() {
        let slow_stream = stream::unfold(40, |count| async move {
            sleep(BODY_TIMEOUT / 3).await;
            (count > 0).then(|| (Ok::<_, io::Error>(vec![0; BODY_STEP_BYTES / 2]), count - 1))
        });
        let limits = ClientResourceLimits { memory_budget: MemoryBudget::new(1 << 20), ..test_limits() };
        let body = ReadTimeoutBody::new(Body::from_stream(slow_stream), limits, Arc::default());
        assert_eq!(to_bytes(Body::new(body), 2 << 20).await.unwrap().len(), 20 * BODY_STEP_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_request_body_times_out() {
        let slow_stream = stream::unfold((), |()| async {
            sleep(Duration::from_millis(700)).await;
            Some((Ok::<_, io::Error>("x"), ()))
        });
        let limits = test_limits();
        let timed_out = Arc::new(AtomicBool::new(false));
        let body =
            ReadTimeoutBody::new(Body::from_stream(slow_stream), limits.clone(), Arc::clone(&timed_out));
        let started_at = Instant::now();
        assert!(to_bytes(Body::new(body), 1_000).await.is_err());
        assert!(timed_out.load(Relaxed));
        assert_eq!(started_at.elapsed().as_secs(), BODY_TIMEOUT.as_secs());
        assert_eq!(limits.memory_budget.used_bytes(), 0);
    }
}
