//! The private native module of the Python package `tidings`. Its types are documented in `tidings/_native.pyi`.
//!
//! This module never waits, never releases the GIL, and never calls Python from the node's thread. An operation that
//! has to wait returns a [`Future`](future::Future), which Python drives. Signals, cancellation, gevent and the
//! interpreter's exit therefore need no code here.

mod counters;
mod errors;
mod event;
mod future;
mod node;
mod process_local;
mod rate_limit;
mod stream;
mod watch;

use pyo3::prelude::*;

#[pymodule]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::counters::Counters;
    #[pymodule_export]
    use crate::errors::{Closed, Error, NotReady, PortInUse};
    #[pymodule_export]
    use crate::event::Event;
    #[pymodule_export]
    use crate::future::Future;
    #[pymodule_export]
    use crate::node::{Node, start};
    #[pymodule_export]
    use crate::rate_limit::{RateLimit, validate_rate_limit};
    #[pymodule_export]
    use crate::stream::{Stream, validate_topic};

    #[pyfunction]
    fn random_key() -> PyResult<String> {
        Ok(tidings::config::random_key()?)
    }

    #[pyfunction]
    fn fingerprints(key: &str) -> PyResult<Vec<String>> {
        let to_error = |error: std::io::Error| pyo3::exceptions::PyValueError::new_err(error.to_string());
        tidings::config::fingerprints(key).map_err(to_error)
    }
}
