//! The package's exceptions, and the library's errors and warnings in words that fit a Python program.

use pyo3::exceptions::{PyException, PyValueError};
use pyo3::{PyErr, create_exception};
use tidings::ErrorKind;

create_exception!(tidings, Error, PyException, "The node cannot start, or cannot carry out an operation.");
create_exception!(tidings, NotReady, Error, "The node does not have the cluster's keys yet.");
create_exception!(tidings, Closed, Error, "The node or the stream has been closed.");
create_exception!(tidings, PortInUse, Error, "Another process uses the node's port.");

const FULL_STORE_ADVICE: &str = "delete keys that are no longer needed, or store large values elsewhere";

/// Advice that replaces the library's, for each problem whose message contains the given words.
const ADVICE: [(&str, &str); 10] = [
    (
        "encrypt",
        "pass the same `key` on every host, give agents a key file with the same content, and keep \
        applications at least sixteen ports apart",
    ),
    (
        "the node name",
        "if this host's data directory was copied from another, stop the program, and delete the file `host` in it",
    ),
    ("Address already in use", "stop the process that uses this port, or pass another port in `listen`"),
    ("cannot listen for gossip", "pass an IP address of this host in `listen`, with a port above 1023"),
    ("waiting for them from", "start those nodes, because they may have the only copies"),
    ("a seed that has not answered", "start a node there, or take that host out of `seeds`"),
    ("has not joined its cluster", ""),
    ("would exceed their limit", FULL_STORE_ADVICE),
    ("full or nearly full", FULL_STORE_ADVICE),
    ("the node has stopped", ""),
];

/// Returns `message`, which has the form "problem: advice", without advice that only a user of the agent can follow.
pub(crate) fn reword(message: &str) -> String {
    let Some((problem, advice)) = message.rsplit_once(": ") else { return message.to_owned() };
    let advice = match ADVICE.iter().find(|(words, _)| problem.contains(words)) {
        Some((_, replacement)) => replacement,
        // The library quotes commands and settings in backticks.
        None if advice.contains('`') => "",
        None => advice,
    };
    if advice.is_empty() { problem.to_owned() } else { format!("{problem}: {advice}") }
}

pub(crate) fn describe(error: &tidings::Error) -> String {
    match error {
        tidings::Error::OtherInstallation { fingerprint, .. } => format!(
            "{error}: pass a separate data_dir for each installation, and the same key to all its processes; if this \
             installation's key was replaced, pass adopt_key={fingerprint:?}, or set TIDINGS_ADOPT_KEY={fingerprint}"
        ),
        tidings::Error::LoopbackStore { fingerprint, .. } => format!(
            "{error}: to discard them, stop the program and delete that directory; to keep them, pass \
             adopt_key={fingerprint:?}, or set TIDINGS_ADOPT_KEY={fingerprint}"
        ),
        // The prefix is the user's text, in which `reword` must not look for words.
        tidings::Error::AmbiguousPrefix { .. } => {
            format!("{error}: {}", error.suggested_fix().unwrap_or_default())
        }
        _ => {
            error.suggested_fix().map_or_else(|| error.to_string(), |fix| reword(&format!("{error}: {fix}")))
        }
    }
}

pub(crate) fn to_exception(error: impl Into<tidings::Error>) -> PyErr {
    let error = error.into();
    let message = describe(&error);
    match error.kind() {
        ErrorKind::InvalidInput => PyValueError::new_err(message),
        ErrorKind::NotReady => NotReady::new_err(message),
        ErrorKind::Stopped => Closed::new_err(message),
        ErrorKind::InUse if matches!(error, tidings::Error::Bind { .. }) => PortInUse::new_err(message),
        _ => Error::new_err(message),
    }
}
