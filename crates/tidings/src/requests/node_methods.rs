//! The methods of [`Node`] that ask another node to change one of its keys.
//!
//! All requests end in `request_change`. The driver keeps the request pending until the owner responds, the
//! timeout passes, or the caller is cancelled.

use std::time::Duration;

use tidings_core::{Key, NodeName, Request, RequestOutcome, RequestPolicy, Revision, Value, WriteError};

use crate::driver::Command;
use crate::error::Error;
use crate::node::{Node, WRITE_RETRY_TIMEOUT};

/// How long a change request waits for the key owner's response by default. This spans several gossip rounds,
/// because if rumors do not deliver the request and the response, both have to travel by anti-entropy.
const DEFAULT_CHANGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// # Requests to other owners
///
/// Only its owner can change a key. These methods ask another node to change one of its keys, and choose what
/// other nodes may ask of this one.
impl Node {
    /// Asks the node `owner` to set one of its keys to `value`, whatever the key's current revision. This is
    /// a shorthand for [`request`](Self::request).
    ///
    /// # Errors
    /// Fails like [`request`](Self::request).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but the owner may still apply the change.
    pub async fn request_set(
        &self,
        owner: &str,
        key: impl AsRef<str>,
        value: impl Into<Value>,
    ) -> Result<RequestOutcome, Error> {
        self.request_change(owner, Request::set(key, value)?, DEFAULT_CHANGE_REQUEST_TIMEOUT).await
    }

    /// Asks the node `owner` to delete one of its keys, whatever the key's current revision. This is a
    /// shorthand for [`request`](Self::request).
    ///
    /// # Errors
    /// Fails like [`request`](Self::request).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but the owner may still apply the change.
    pub async fn request_delete(&self, owner: &str, key: impl AsRef<str>) -> Result<RequestOutcome, Error> {
        self.request_change(owner, Request::delete(key)?, DEFAULT_CHANGE_REQUEST_TIMEOUT).await
    }

    /// Asks the node `owner` to set one of its keys to `value`, or to delete the key if `value` is `None`. If
    /// `expected` is given, the owner does so only if the key has that revision. Returns the owner's
    /// response, which may be a refusal.
    ///
    /// The owner applies a request at most once, and only if its [policy](crate::Builder::allow_requests)
    /// allows it. The request and the response travel by gossip, so the two nodes need no direct connection.
    /// The request is withdrawn if no response arrives within ten seconds. Use
    /// [`request_change`](Self::request_change) for a different timeout.
    ///
    /// # Examples
    /// ```
    /// use tidings::requests::RequestOutcome;
    /// use tidings::testing::Network;
    /// use tidings::Node;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let network = Network::new();
    /// let owner = Node::builder("api-1").network(&network).allow_requests(["config/*"]).start().await?;
    /// let requester = Node::builder("api-2").network(&network).seeds(["api-1"]).start().await?;
    /// requester.live_nodes().await?.wait_for(|nodes| nodes.len() == 2).await?;
    ///
    /// match requester.request("api-1", "config/color", Some("green".into()), None).await? {
    ///     RequestOutcome::Applied((generation, version)) => println!("applied as {generation}:{version}"),
    ///     RequestOutcome::Conflict(current) => println!("the key's revision is {current:?}"),
    ///     refusal => println!("refused: {refusal:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Name`], [`Error::Request`] or [`Error::Write`] if the owner is invalid or unknown, too many
    ///   requests are pending, or the request exceeds a limit. Nothing was sent.
    /// - [`Error::Disk`] if the request could not be saved. Nothing was sent.
    /// - [`Error::OwnerDiskFailing`] if the owner reports that it cannot save its state.
    /// - [`Error::NoAnswer`] or [`Error::Stopped`] if no response arrived before the timeout, or before this
    ///   node stopped. The owner may have applied the change, or may still apply it.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but the owner may still apply the change.
    pub async fn request(
        &self,
        owner: &str,
        key: impl AsRef<str>,
        value: Option<Value>,
        expected: Option<Revision>,
    ) -> Result<RequestOutcome, Error> {
        let key = Key::new(key.as_ref()).map_err(WriteError::Key)?;
        let request = Request { expected, ..Request::new(key, value) };
        self.request_change(owner, request, DEFAULT_CHANGE_REQUEST_TIMEOUT).await
    }

    /// Asks the node `owner` to apply `request`, and withdraws the request if no response arrives within
    /// `timeout`.
    ///
    /// This is the general form of [`request`](Self::request): a [`Request`] can also give the value a
    /// lifetime. If `owner` is this node, the [`change`](Self::change) is made directly.
    ///
    /// # Errors
    /// Fails like [`request`](Self::request).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, but the owner may still apply the change.
    pub async fn request_change(
        &self,
        owner: &str,
        request: Request,
        timeout: Duration,
    ) -> Result<RequestOutcome, Error> {
        let owner = NodeName::new(owner)?;
        if owner == *self.name() {
            return match self.change(request).await {
                Ok(revision) => Ok(RequestOutcome::Applied(revision)),
                Err(Error::Write(WriteError::Conflict { current, .. })) => {
                    Ok(RequestOutcome::Conflict(current))
                }
                Err(error) => Err(error),
            };
        }
        let build_command = |reply| {
            let (owner, request) = (owner.clone(), request.clone());
            Command::Run(Box::new(move |driver, now| {
                driver.request_change(now, owner, request, timeout, reply);
            }))
        };
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT.min(timeout), build_command).await
    }

    /// Replaces the patterns of the keys that other nodes may ask this node to change: see
    /// [`Builder::allow_requests`](crate::Builder::allow_requests).
    ///
    /// The patterns apply to every request that arrives after this method returns. They also replace a
    /// callback set with [`Builder::decide_requests`](crate::Builder::decide_requests).
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set_allowed_requests<S: Into<String>>(
        &self,
        patterns: impl IntoIterator<Item = S>,
    ) -> Result<(), Error> {
        let patterns = patterns.into_iter().map(Into::into).collect();
        self.run_in_driver(move |driver, _| driver.core.set_policy(RequestPolicy::Keys(patterns))).await
    }
}
