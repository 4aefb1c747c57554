//! Hands the shared keys over to the node's peers before it leaves.

use crate::error::Error;
use crate::node::Node;
use crate::services::drain::{ConfirmedNodes, DRAIN_ON_LEAVE_TIMEOUT};

impl Node {
    /// Gives the shared keys that this leaving node publishes time to reach its peers. Only a query proves that,
    /// because a health receipt can overtake them.
    pub(crate) async fn hand_over_shared_keys(&self) -> Result<(), Error> {
        if !self.run_in_driver(|driver, now| driver.core.begin_shared_handover(now)).await? {
            return Ok(());
        }
        let confirmed = ConfirmedNodes::default();
        let hand_over = async {
            self.confirm_by_query(&confirmed, DRAIN_ON_LEAVE_TIMEOUT).await?;
            // After a cluster's first write, the new keepers also need this node's endorsement.
            self.shared()?.wait_for_confirmations().await
        };
        tokio::select! {
            Ok(()) = hand_over => Ok(()),
            result = self.runtime().sleep(DRAIN_ON_LEAVE_TIMEOUT) => result,
        }
    }
}
