//! Decides which nodes run on one machine.

use std::net::IpAddr;

/// Returns whether the nodes that advertise these two addresses run on one machine.
#[must_use]
pub fn is_same_machine(advertised: IpAddr, other_advertised: IpAddr) -> bool {
    advertised.to_canonical() == other_advertised.to_canonical()
}
