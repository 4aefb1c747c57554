//! A node's share of a rate limit.

use std::time::Duration;

use pyo3::prelude::*;

use crate::errors::to_exception;
use crate::future::Future;
use crate::process_local::ProcessLocal;

#[pyclass(frozen, module = "tidings._native")]
pub(crate) struct RateLimit(pub(crate) ProcessLocal<tidings::rate_limit::RateLimit>);

#[pymethods]
impl RateLimit {
    fn acquire(&self, cost: u32, timeout: f64) -> PyResult<Future> {
        let limit = self.0.get()?.clone();
        let timeout = Duration::try_from_secs_f64(timeout).unwrap_or(Duration::MAX);
        Ok(Future::new(async move {
            let result = limit.acquire_timeout(cost, timeout).await;
            Ok((result != Err(Duration::MAX)).then_some(result.is_ok()))
        }))
    }
}

#[pyfunction]
pub(crate) fn validate_rate_limit(name: &str, per_second: f64) -> PyResult<()> {
    tidings::rate_limit::RateLimit::validate(name, per_second).map_err(to_exception)
}
