//! The methods of [`Node`] for monitoring and troubleshooting.
//!
//! Most read local state. `query_views` and `trace` query every node in the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{CrashEvidence, NodeName, Request, Revision, StateSize, Time};
use tokio::sync::oneshot;

use crate::diagnostics::gossip_exchange_log::{Exchange, ExchangeLog};
use crate::diagnostics::status::{Contact, Counters, SeedContact, Status};
use crate::driver::{Command, Driver};
use crate::error::Error;
use crate::node::Node;
use crate::topics::cluster_queries::{self, ClusterViews, QueryReplyReceiver, Trace};

/// The receiving half of the channel that returns the result of a write to its caller.
type WriteReplyReceiver = oneshot::Receiver<Result<Revision, Error>>;

/// # Diagnostics
///
/// Inspect the health of this node, and find out how gossip spreads through the cluster.
impl Node {
    /// Returns this node's [`Status`], which includes a warning for each problem that the node has detected.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn status(&self) -> Result<Status, Error> {
        self.inspect_state(|view| view.status()).await
    }

    /// Returns whether this node has met a node with other encryption keys, or with none, in the last 30 seconds.
    /// Such a node may belong to the same cluster, so check this before you call [`found`](Self::found). The
    /// [status](Self::status) has the details.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn has_key_mismatch(&self) -> Result<bool, Error> {
        self.inspect_state(|view| view.stats.had_key_mismatch_within(Duration::from_secs(30))).await
    }

    /// Adds the application's own `warnings` to the [status](Self::status), so that operators find all
    /// problems in one place.
    ///
    /// They replace any earlier warnings with the same `subject`, so an empty list clears them.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.set_warnings("cache", vec!["the cache is cold: expect slow responses".to_owned()]).await?;
    /// assert_eq!(node.status().await?.warnings.len(), 1);
    /// node.set_warnings("cache", Vec::new()).await?;
    /// assert!(node.status().await?.warnings.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped before it completes, the warnings are unchanged.
    pub async fn set_warnings(&self, subject: impl Into<String>, warnings: Vec<String>) -> Result<(), Error> {
        let subject = subject.into();
        self.send_command(Command::Run(Box::new(|driver, _| {
            driver.stats.custom_warnings.insert(subject, warnings);
        })))
        .await
    }

    /// Returns the counters of sent traffic and dropped messages. This is cheaper than
    /// [`status`](Self::status), whose cost grows with the number of nodes.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn counters(&self) -> Result<Counters, Error> {
        self.inspect_state(|view| Counters {
            sent: view.stats.sent,
            dropped: view.stats.total_drop_counts(view.core),
        })
        .await
    }

    /// Returns, for each other node, how long ago it last showed that it is running and how long it has been
    /// suspected.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn contacts(&self) -> Result<BTreeMap<NodeName, Contact>, Error> {
        self.inspect_state(|view| view.contacts()).await
    }

    /// Returns this node's seeds and when each last responded. A node that was started with
    /// [neighbours](crate::Builder::neighbours) returns those instead.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn seeds(&self) -> Result<Vec<SeedContact>, Error> {
        self.inspect_state(|view| view.seed_contacts()).await
    }

    /// Returns the gossip exchanges that this node initiated recently, oldest first.
    ///
    /// Exchanges are recorded only on demand: from the first call until ten seconds after the last one. The
    /// first call therefore returns an empty list.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. A cancelled call may still start the recording.
    pub async fn exchanges(&self) -> Result<Vec<Exchange>, Error> {
        self.run_in_driver(|driver, _| driver.recent_exchanges()).await
    }

    /// Returns the node from which this node learned that `name`, previously unreachable, was reachable
    /// again.
    ///
    /// The result is `name` itself if that node responded directly, and `None` if it has not recovered
    /// recently.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn recovery_reporter(&self, name: &str) -> Result<Option<NodeName>, Error> {
        let Ok(name) = NodeName::new(name) else { return Ok(None) };
        self.inspect_state(move |view| view.core.recovery_reporter(&name)).await
    }

    /// Returns the evidence that the process of the node `name` has ended.
    ///
    /// The result is `None` unless that node is unreachable, and the
    /// [crash watch](crate::Builder::crash_watch) was the reason.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn crash_evidence(&self, name: &str) -> Result<Option<CrashEvidence>, Error> {
        let Ok(name) = NodeName::new(name) else { return Ok(None) };
        self.inspect_state(move |view| view.core.crash_evidence(&name).cloned()).await
    }

    /// Asks every node for its view of the cluster: which updates it lacks, and which nodes it does not
    /// consider live. Returns when all nodes have answered, or after `timeout`.
    ///
    /// # Errors
    /// Returns [`Error::Write`] or [`Error::Publish`] if this node cannot send a query at the moment, and
    /// [`Error::Stopped`] if it has stopped.
    ///
    /// # Cancel safety
    /// If the future is dropped, the query may still be sent, and its answers are discarded. It is safe to
    /// ask again.
    pub async fn query_views(&self, timeout: Duration) -> Result<ClusterViews, Error> {
        let replies = self.write_in_driver(move |driver, now| driver.start_views_query(now, timeout)).await?;
        let views = replies.collect_membership_views().await;
        let responders = views.iter().map(|view| view.node.clone()).collect();
        let silent = self
            .inspect_state(move |view| cluster_queries::silent_nodes(view.core, view.now, &responders))
            .await?;
        Ok(ClusterViews { views, silent, older: Vec::new() })
    }

    /// Changes one of this node's keys, and asks every node when and by which path the write reached it.
    ///
    /// The method returns when all nodes have answered, which is about a second after the write has spread,
    /// or after `timeout`.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use tidings::diagnostics::ArrivalPath;
    /// use tidings::requests::Request;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let trace = node.trace(Request::set("color", "green")?, Duration::from_secs(5)).await?;
    /// assert_eq!(trace.arrivals[0].way, ArrivalPath::Own);
    /// for arrival in trace.arrivals {
    ///     println!("reached {} after {:?}, by {:?}", arrival.node, arrival.after, arrival.way);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Publish`] if too many queries are pending. Otherwise fails like [`set`](Self::set).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped, the write may still take effect, and its
    /// trace is lost.
    pub async fn trace(&self, request: Request, timeout: Duration) -> Result<Trace, Error> {
        let (replies, write_result) =
            self.write_in_driver(move |driver, now| driver.start_write_trace(now, request, timeout)).await?;
        let revision = write_result.await.map_err(|_| Error::Stopped)??;
        let arrivals = replies.collect_trace_arrivals().await;
        let responders = arrivals.iter().map(|arrival| arrival.node.clone()).collect();
        let silent = self
            .inspect_state(move |view| cluster_queries::silent_nodes(view.core, view.now, &responders))
            .await?;
        Ok(Trace { revision, arrivals, silent, older: Vec::new() })
    }
}

/// Returns the [status](Node::status) with an empty digest. Computing the digest reads every value in the
/// cluster after each change, which the agent's probes and metrics must avoid.
pub async fn status_without_digest(node: &Node) -> Result<Status, Error> {
    node.inspect_state(|view| view.status_without_digest()).await
}

/// Returns the size of this node's state as its [limits](crate::Builder::state_limits) count it, and then
/// those limits.
pub async fn state_size_and_limits(node: &Node) -> Result<(StateSize, StateSize), Error> {
    node.inspect_state(|view| {
        let config = view.core.config();
        (
            view.core.own_state_usage(view.now.moment),
            StateSize { keys: config.max_keys, bytes: config.max_bytes },
        )
    })
    .await
}

/// Returns the seeds that have never answered and are no known members.
pub async fn unheard_seeds(node: &Node) -> Result<Vec<String>, Error> {
    node.inspect_state(|view| view.unheard_seeds().names).await
}

impl Driver {
    /// Asks every node which state it sees for each other node, and collects the replies until `timeout`.
    pub(crate) fn start_views_query(
        &mut self,
        now: Time,
        timeout: Duration,
    ) -> Result<QueryReplyReceiver, Error> {
        self.replies.queries.start_membership_views_query(&mut self.core, now, timeout)
    }

    /// Performs the write in `request`, and starts a query that asks all nodes how the write reached them.
    fn start_write_trace(
        &mut self,
        now: Time,
        mut request: Request,
        timeout: Duration,
    ) -> Result<(QueryReplyReceiver, WriteReplyReceiver), Error> {
        self.mask_registration(&request.key, request.value.as_mut());
        let (query_replies, version) =
            self.replies.queries.start_write_trace(&mut self.core, now, request, timeout)?;
        let (reply, write_receiver) = oneshot::channel();
        self.replies.writes.push((version, reply));
        Ok((query_replies, write_receiver))
    }

    /// Returns the recent gossip exchanges. The call also turns on the exchange log, which stays on for a
    /// while.
    fn recent_exchanges(&mut self) -> Vec<Exchange> {
        self.exchange_log
            .get_or_insert_with(|| Box::new(ExchangeLog::new()))
            .read_exchanges_and_keep_recording()
    }
}
