//! Asks the user's function which requests of other nodes to grant.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use tidings_core::IncomingRequest;
use tokio::task::JoinHandle;

/// The user's function.
#[derive(Clone)]
pub(crate) struct RequestHandler(Arc<DecideFn>);

/// A request of another node, and the answer of the user's function.
pub(crate) type RequestDecision = (IncomingRequest, Result<(), String>);

type DecideFn = dyn Fn(&IncomingRequest) -> Result<(), String> + Send + Sync;

impl RequestHandler {
    pub(crate) fn new(
        decide: impl Fn(&IncomingRequest) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(decide))
    }

    /// Calls the function on a thread for blocking work. There it may ask the node, take its time, or panic.
    pub(crate) fn spawn_decision(&self, question: IncomingRequest) -> JoinHandle<RequestDecision> {
        let Self(decide) = self.clone();
        tokio::task::spawn_blocking(move || {
            let decision = catch_unwind(AssertUnwindSafe(|| decide(&question)));
            let decision = decision.unwrap_or_else(|_| {
                tracing::error!(requester = %question.requester, "the policy for requests panicked: the request is refused");
                Err("its policy for requests failed".to_owned())
            });
            (question, decision)
        })
    }
}

impl fmt::Debug for RequestHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decider")
    }
}
