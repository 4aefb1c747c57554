//! The methods of [`Node`] that take all its service instances out of service, and put them back.

use tidings_core::Value;
use tidings_services::{Label, Registration};

use crate::driver::Command;
use crate::error::Error;
use crate::node::Node;
use crate::services::maintenance_mask::{current_reason, truncate, unmask};

/// # Maintenance
///
/// Take all service instances of this node out of service.
impl Node {
    /// The number of bytes to which [`set_maintenance`](Self::set_maintenance) truncates a reason.
    pub const MAX_MAINTENANCE_REASON_BYTES: usize = 1_024;

    /// Turns node maintenance on with a `reason`, which may be empty, or turns it off with `None`.
    ///
    /// While maintenance is on, all nodes see this node's instances as in maintenance, including instances
    /// that are registered later. Turning it off gives each instance the health that it was last registered
    /// with. With a data directory, maintenance survives a restart.
    ///
    /// # Errors
    /// - [`Error::Write`] if the node is leaving, or if its state has no room for the longer registrations.
    /// - [`Error::Write`] or [`Error::Disk`] if flow control or the disk holds up some instances. The node
    ///   then keeps trying, and its status has a warning until it succeeds.
    /// - [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change is either not made, or completed in the background.
    pub async fn set_maintenance(&self, reason: Option<&str>) -> Result<(), Error> {
        let reason = reason.map(|reason| Value::from(truncate(reason, Self::MAX_MAINTENANCE_REASON_BYTES)));
        self.write_in_driver(move |driver, now| driver.set_maintenance(now, reason)).await?;
        self.call_driver(Command::WaitUntilSaved).await
    }

    /// Returns the reason why this node is [in maintenance](Self::set_maintenance), or `None` if it is not.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn maintenance(&self) -> Result<Option<String>, Error> {
        let reason = self.inspect_state(|view| current_reason(view.core)).await?;
        Ok(reason.map(|reason| String::from_utf8_lossy(reason.as_bytes()).into_owned()))
    }

    /// Returns the registration of one of this node's instances, with the health that the instance has apart
    /// from node maintenance. Returns `None` if there is no such instance.
    ///
    /// # Errors
    /// Returns [`Error::Service`] if a name is invalid, or [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn own_registration(&self, service: &str, id: &str) -> Result<Option<Registration>, Error> {
        let key = Registration::key(&Label::new(service)?, &Label::new(id)?);
        let record = self.get(self.name().as_str(), key.as_str()).await?;
        Ok(record.and_then(|record| Registration::from_value(&unmask(&record.value))))
    }
}
