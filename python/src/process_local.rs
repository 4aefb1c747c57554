//! Keeps a forked child away from the state that it has inherited.

use std::process;

use pyo3::PyResult;

use crate::errors::Closed;

/// A value that only the process which created it may use or drop.
///
/// A forked child has no copy of the node's thread, which may have held any of the node's locks. The child therefore
/// leaks the value.
pub(crate) struct ProcessLocal<T> {
    pid: u32,
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { pid: process::id(), value: Some(value) }
    }

    /// Like [`get`](Self::get), for a caller that has just checked the process ID. That check is a system call.
    pub(crate) fn get_unchecked(&self) -> &T {
        self.value.as_ref().expect("only `drop` takes the value")
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        let value = self.value.as_ref().filter(|_| self.pid == process::id());
        value.ok_or_else(|| {
            Closed::new_err("this operation began before a fork, and belongs to the parent process")
        })
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.pid != process::id() {
            std::mem::forget(self.value.take());
        }
    }
}
