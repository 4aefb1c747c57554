//! Moves a node that has started at an outdated address, without taking the health of its instances along.

use std::net::SocketAddr;
use std::sync::Arc;

use tidings::Error;

use super::ServiceRegistry;
use super::change::{Change, IfRefused};
use crate::services::scheduler::now;

impl ServiceRegistry {
    pub(crate) async fn correct_node_address(self: &Arc<Self>, address: SocketAddr) -> Result<(), Error> {
        let mut change = self.begin_change().await;
        // Peers must have the failing registrations before they learn the address.
        forget_health(&mut change).await?;
        self.node.advertise(address).await?;
        // The probes that have just started test the old address.
        forget_health(&mut change).await?;
        change.finish().await;
        Ok(())
    }
}

async fn forget_health(change: &mut Change<'_>) -> Result<(), Error> {
    for key in change.entries.keys_where(|_| true) {
        change.update(&key, IfRefused::Retry, |state| state.forget_health_at_node_address(now())).await?;
    }
    Ok(())
}
