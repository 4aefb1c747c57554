//! Runs the user's callback that decides change requests, in which another node asks this node to change one
//! of its keys. See `Builder::decide_requests`.
//!
//! The callback runs outside the driver task, so that it cannot stall or crash the node.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use tidings_core::IncomingRequest;
use tokio::task::JoinHandle;

/// The user's callback that grants or refuses other nodes' requests to change this node's keys.
#[derive(Clone)]
pub(crate) struct ChangeRequestHandler(Arc<DecideFn>);

/// A request from another node with the callback's decision: `Ok` to grant it, or the reason for refusing it.
pub(crate) type DecidedChangeRequest = (IncomingRequest, Result<(), String>);

type DecideFn = dyn Fn(&IncomingRequest) -> Result<(), String> + Send + Sync;

impl ChangeRequestHandler {
    pub(crate) fn new(
        decide: impl Fn(&IncomingRequest) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(decide))
    }

    /// Runs the application's callback, which grants or refuses `request`, on tokio's blocking thread pool,
    /// where it may safely call the node, block or panic. A panic refuses the request.
    pub(crate) fn spawn_decision(&self, request: IncomingRequest) -> JoinHandle<DecidedChangeRequest> {
        let Self(decide) = self.clone();
        tokio::task::spawn_blocking(move || {
            let decision = catch_unwind(AssertUnwindSafe(|| decide(&request)));
            let decision = decision.unwrap_or_else(|_| {
                tracing::error!(
                    requester = %request.requester,
                    "refused a change request, because the application's callback for change requests \
                     panicked"
                );
                Err("its change request callback panicked".to_owned())
            });
            (request, decision)
        })
    }
}

impl fmt::Debug for ChangeRequestHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decider")
    }
}
