//! Prints the agent's hints about likely mistakes in a request.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use tidings_api::likely_mistakes::{HINT_PREFIX, print_warning};
use ureq::http::HeaderMap;

/// The hints that have been printed. A command that polls or reconnects gets the same ones again.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints each hint in a response's `headers` that this process has not printed yet.
pub(super) fn print_new(headers: &HeaderMap) {
    for warning in headers.get_all("tidings-warning") {
        if let Some(hint) = String::from_utf8_lossy(warning.as_bytes()).strip_prefix(HINT_PREFIX)
            && PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(hint.to_owned())
        {
            print_warning(hint);
        }
    }
}
