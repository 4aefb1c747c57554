//! Tells the instances when the node enters or leaves maintenance, which protects them from automatic removal.
//!
//! The mode is a key of the node, which either API or a plain write can change, so the registry watches it.

use std::sync::{Arc, Weak};

use tidings::services::NODE_MAINTENANCE_KEY;
use tidings::{Error, EventKind, Notice, Watch};

use super::ServiceRegistry;
use super::change::IfRefused;
use crate::services::scheduler::now;

impl ServiceRegistry {
    /// Reads the node's maintenance mode, and keeps following it in the background.
    pub(super) async fn follow_node_maintenance(self: &Arc<Self>) -> Result<(), Error> {
        let mut watch = self.node.watch(NODE_MAINTENANCE_KEY).await?;
        watch.take_state();
        self.sync_node_maintenance().await?;
        tokio::spawn(sync_after_each_change(Arc::downgrade(self), watch));
        Ok(())
    }

    async fn sync_node_maintenance(self: &Arc<Self>) -> Result<(), Error> {
        let enabled = self.node.maintenance().await?.is_some();
        let mut change = self.begin_change().await;
        if std::mem::replace(&mut change.entries.is_node_in_maintenance, enabled) != enabled {
            for key in change.entries.keys_where(|_| true) {
                change
                    .update(&key, IfRefused::Retry, |state| state.set_node_maintenance(enabled, now()))
                    .await?;
            }
        }
        Ok(())
    }
}

/// Runs until the node stops or the registry is dropped.
async fn sync_after_each_change(registry: Weak<ServiceRegistry>, mut watch: Watch) -> Result<(), Error> {
    while let Some(notice) = watch.next().await {
        let Some(registry) = registry.upgrade() else { break };
        let may_have_changed = match notice {
            Notice::Gap { .. } => true,
            Notice::Event(event) => {
                event.node == *registry.node.name()
                    && matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. })
            }
        };
        if may_have_changed {
            registry.sync_node_maintenance().await?;
        }
    }
    Ok(())
}
