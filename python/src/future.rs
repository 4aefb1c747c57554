//! A Rust future that Python polls, and that signals progress through a file descriptor.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::process_local::ProcessLocal;

type BoxFuture = Pin<Box<dyn std::future::Future<Output = PyResult<Py<PyAny>>> + Send>>;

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
    pub(crate) fn new<T: for<'py> IntoPyObject<'py>>(
        future: impl std::future::Future<Output = PyResult<T>> + Send + 'static,
    ) -> Self {
        let converted = async {
            let output = future.await?;
            // Only `poll` runs this, so the thread is attached already.
            Python::attach(|py| output.into_py_any(py))
        };
        Self(ProcessLocal::new(Mutex::new(State { future: Some(Box::pin(converted)), wakeup: None })))
    }

    fn lock(&self) -> PyResult<MutexGuard<'_, State>> {
        Ok(self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[pymethods]
impl Future {
    fn poll(&self) -> PyResult<Option<(Py<PyAny>,)>> {
        let State { future, wakeup } = &mut *self.lock()?;
        let future = future.as_mut().ok_or_else(|| PyRuntimeError::new_err("the future was cancelled"))?;
        let wakeup = match wakeup {
            Some(wakeup) => wakeup,
            None => match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(output) => return Ok(Some((output?,))),
                Poll::Pending => wakeup.insert(Arc::new(Wakeup::new()?)),
            },
        };
        // Bytes that remain only cause another poll.
        let _ = (&wakeup.reader).read(&mut [0; 64]);
        match future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(wakeup)))) {
            Poll::Ready(output) => Ok(Some((output?,))),
            Poll::Pending => Ok(None),
        }
    }

    fn fileno(&self) -> PyResult<RawFd> {
        let descriptor = self.lock()?.wakeup.as_ref().map(|wakeup| wakeup.reader.as_raw_fd());
        descriptor.ok_or_else(|| PyRuntimeError::new_err("the future is not waiting"))
    }

    fn cancel(&self) {
        if let Ok(mut state) = self.lock() {
            *state = State::default();
        }
    }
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
