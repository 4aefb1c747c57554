//! Hands the shared keys over to the node's peers before it leaves.

use crate::error::Error;
use crate::node::Node;
use crate::services::drain::{ConfirmedNodes, DRAIN_ON_LEAVE_TIMEOUT};

impl Node {
    /// Gives this leaving node's offers time to reach its peers, and waits until one has confirmed its store. Only a
    /// query proves the former, because a health receipt can overtake the offers.
    pub(crate) async fn hand_over_shared_keys(&self) -> Result<(), Error> {
        if !self.run_in_driver(|driver, now| driver.core.begin_shared_handover(now)).await? {
            return Ok(());
        }
        let confirmed = ConfirmedNodes::default();
        let hand_over = async {
            self.confirm_by_query(&confirmed, DRAIN_ON_LEAVE_TIMEOUT).await?;
            self.shared()?.wait_for_confirmations().await
        };
        tokio::select! {
            biased;
            Ok(()) = hand_over => Ok(()),
            result = self.runtime().sleep(DRAIN_ON_LEAVE_TIMEOUT) => result,
        }
    }
}
