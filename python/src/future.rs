//! A Rust future that Python polls, and that signals progress through a file descriptor.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::{panic, thread};

use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::Handle;

use crate::process_local::ProcessLocal;

type BoxFuture = Pin<Box<dyn std::future::Future<Output = PyResult<Output>> + Send>>;
/// Converts a future's result to Python. That is a separate step, because another thread may have polled the future.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

#[pyclass(frozen, module = "tidings._native")]
pub(crate) struct Future(ProcessLocal<Mutex<State>>);

#[derive(Default)]
struct State {
    /// `None` once the future has been cancelled.
    future: Option<BoxFuture>,
    /// `None` until the future has to wait, because many never do.
    wakeup: Option<Arc<Wakeup>>,
}

/// A waker that makes `reader` readable. It owns both ends, so that a late wakeup cannot raise `SIGPIPE`.
struct Wakeup {
    reader: UnixStream,
    writer: UnixStream,
}

impl Future {
    pub(crate) fn new<T: for<'py> IntoPyObject<'py> + Send + 'static>(
        future: impl std::future::Future<Output = PyResult<T>> + Send + 'static,
    ) -> Self {
        let converted = async {
            let output = future.await?;
            Ok(Box::new(|py: Python<'_>| output.into_py_any(py)) as Output)
        };
        Self(ProcessLocal::new(Mutex::new(State { future: Some(Box::pin(converted)), wakeup: None })))
    }

    fn lock(&self) -> PyResult<MutexGuard<'_, State>> {
        Ok(self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[pymethods]
impl Future {
    fn poll(&self, py: Python<'_>) -> PyResult<Option<(Py<PyAny>,)>> {
        let State { future, wakeup } = &mut *self.lock()?;
        let future = future.as_mut().ok_or_else(|| PyRuntimeError::new_err("the future was cancelled"))?;
        if wakeup.is_none() {
            if let Poll::Ready(output) = poll_future(future, Waker::noop()) {
                return Ok(Some((output?(py)?,)));
            }
            // While the process is out of descriptors, the caller polls at intervals.
            *wakeup = Wakeup::new().ok().map(Arc::new);
        }
        let Some(wakeup) = wakeup else { return Ok(None) };
        // Bytes that remain only cause another poll.
        let _ = (&wakeup.reader).read(&mut [0; 64]);
        match poll_future(future, &Waker::from(Arc::clone(wakeup))) {
            Poll::Ready(output) => Ok(Some((output?(py)?,))),
            Poll::Pending => Ok(None),
        }
    }

    fn fileno(&self) -> PyResult<Option<RawFd>> {
        Ok(self.lock()?.wakeup.as_ref().map(|wakeup| wakeup.reader.as_raw_fd()))
    }

    fn cancel(&self) {
        if let Ok(mut state) = self.lock() {
            *state = State::default();
        }
    }
}

/// Polls `future`, on another thread if this one has lost the thread-local variables that tokio needs. That happens
/// in `atexit` handlers under uWSGI, which finalises Python only while the process is exiting.
fn poll_future(future: &mut BoxFuture, waker: &Waker) -> Poll<PyResult<Output>> {
    let mut poll = || future.as_mut().poll(&mut Context::from_waker(waker));
    if !Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
        return poll();
    }
    thread::scope(|scope| scope.spawn(poll).join()).unwrap_or_else(|payload| panic::resume_unwind(payload))
}

impl Wakeup {
    fn new() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Self { reader, writer })
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        // A full socket is readable already.
        let _ = (&self.writer).write(&[0]);
    }
}
