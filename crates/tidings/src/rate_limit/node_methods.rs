//! The methods of [`Node`] for rate limits and expiring counters.

use super::{ExpiringCounters, RateLimit};
use crate::error::Error;
use crate::node::Node;

/// # Rate limits
///
/// Share a limit with the other nodes, for a whole service or for each client.
impl Node {
    /// Returns a limit of `per_second` requests per second, shared by all nodes that use the same `name`. See
    /// [`RateLimit`] for more.
    ///
    /// The cluster exceeds the limit by at most its [burst](RateLimit::with_burst) plus one request per node.
    /// For a strict quota, choose a small burst. For a limit for each client, use
    /// [`expiring_counters`](Self::expiring_counters) instead.
    ///
    /// A new limit works at once, because each node starts with an equal share of the rate. About a third of
    /// a second later, a node also gets the shares of the nodes that do not use the limit.
    /// A node that starts to use the limit after that rejects requests until its peers have given it a share.
    ///
    /// Calling this again with the same name returns the same limit, and updates its rate. If nodes disagree
    /// on the rate, the lowest applies to all, and their [status](Self::status) has a warning.
    ///
    /// Keep the handle if you can. Without one, the limit ends once it has had no request for a minute and
    /// has saved up its burst again. The next call then creates a new limit, which has saved up nothing.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let burst = std::time::Duration::from_secs(1);
    /// let limit = node.rate_limit("api", 500.0).await?.with_burst(burst);
    /// if let Err(delay) = limit.try_acquire(1) {
    ///     println!("too many requests: retry after {delay:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Limit`] if the name or the rate is invalid, and [`Error::Stopped`] if a new limit is
    /// requested from a node that has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped before it completes, no limit is created or
    /// changed.
    pub async fn rate_limit(&self, name: &str, per_second: f64) -> Result<RateLimit, Error> {
        RateLimit::get_or_create(self, name, per_second).await
    }

    /// Returns the cluster's counters that expire, which suit a limit for each client. See [`ExpiringCounters`].
    ///
    /// The first call waits until the node has the counts. That is once it has [joined](Self::joined), or has restarted
    /// and found none of its peers. A node without saved state waits three seconds longer, and until its peers have
    /// returned the counts of its last run. Call [`found`](Self::found) first if the node has to start alone.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn expiring_counters(&self) -> Result<ExpiringCounters, Error> {
        ExpiringCounters::get_when_whole(self).await
    }
}
