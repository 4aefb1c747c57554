//! A flag that threads, greenlets and coroutines can all wait for.

use pyo3::prelude::*;
use tokio::sync::watch;

use crate::future::Future;
use crate::process_local::ProcessLocal;

#[pyclass(frozen, module = "tidings._native")]
pub(crate) struct Event(ProcessLocal<watch::Sender<bool>>);

#[pymethods]
impl Event {
    #[new]
    pub(crate) fn new() -> Self {
        Self(ProcessLocal::new(watch::Sender::new(false)))
    }

    pub(crate) fn set(&self) -> PyResult<()> {
        self.0.get()?.send_replace(true);
        Ok(())
    }

    fn wait(&self) -> PyResult<Future> {
        let is_set = self.until_set()?;
        Ok(Future::new(async move {
            is_set.await;
            Ok(())
        }))
    }
}

impl Event {
    pub(crate) fn until_set(&self) -> PyResult<impl std::future::Future<Output = ()> + use<>> {
        let sender = self.0.get()?.clone();
        Ok(async move {
            // This cannot fail while `sender` exists.
            let _ = sender.subscribe().wait_for(|is_set| *is_set).await;
        })
    }
}
