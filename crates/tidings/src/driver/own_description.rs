//! Publishes the description of this node, to which several features contribute.

use tidings_core::{Gossiper, Time};
use tidings_services::NodeDescription;

/// Publishes this node's description (metadata such as its API address and key fingerprints) to the cluster,
/// and logs a warning if that fails. `Driver::republish_refused_description` then tries again.
pub(crate) fn publish_own_description(core: &mut Gossiper, now: Time, description: &NodeDescription) {
    if let Err(error) = core.describe(now, description.to_value()) {
        tracing::warn!(
            %error,
            "cannot publish this node's description, such as its addresses and encryption keys; retrying"
        );
    }
}
