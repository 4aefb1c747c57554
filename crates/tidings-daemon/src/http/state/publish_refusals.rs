//! Reports the messages that the agent refuses because its space for them is full.
//!
//! The publisher gets an error, but the operator who could change the setting would otherwise see a healthy agent.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings::Error;
use tidings::topics::PublishError;
use tokio::time::Instant;

/// How long the status mentions a refusal. The log reports a new one only after such a pause.
const NOTICE_TIME: Duration = Duration::from_secs(300);
const NOTICE: &str = "this agent has refused messages in the last five minutes, because its space for them was \
                      full: raise `topic_keys` and `topic_bytes`, or, if `topic_overflow` is `refuse`, set it \
                      to `drop-oldest`";

#[derive(Debug, Default)]
pub(crate) struct PublishRefusals(Mutex<Refusals>);

#[derive(Debug, Default)]
struct Refusals {
    count: u64,
    last_at: Option<Instant>,
}

impl Refusals {
    fn is_recent(&self) -> bool {
        self.last_at.is_some_and(|at| at.elapsed() < NOTICE_TIME)
    }
}

impl PublishRefusals {
    /// Counts `error` if it says that the space for messages is full.
    pub(crate) fn record(&self, error: &Error) {
        if !matches!(error, Error::Publish(PublishError::Full { .. })) {
            return;
        }
        let mut refusals = self.lock();
        if !refusals.is_recent() {
            tracing::warn!("{NOTICE}");
        }
        refusals.count += 1;
        refusals.last_at = Some(Instant::now());
    }

    pub(crate) fn count(&self) -> u64 {
        self.lock().count
    }

    /// Returns the note for the status, if a message was refused recently.
    pub(crate) fn note(&self) -> Option<String> {
        self.lock().is_recent().then(|| NOTICE.to_owned())
    }

    fn lock(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
