//! Decides which nodes run on one machine, and who can use an address on loopback.

use std::net::IpAddr;

/// Returns whether the nodes that advertise these two addresses run on one machine.
#[must_use]
pub fn is_same_machine(advertised: IpAddr, other_advertised: IpAddr) -> bool {
    advertised.to_canonical() == other_advertised.to_canonical()
}

/// Returns whether loopback addresses mean the same to the local node as to the node `owner`. They also do if `owner`
/// itself advertises one, because the local node could not know it otherwise.
#[must_use]
pub fn shares_loopback(local: IpAddr, owner: IpAddr) -> bool {
    is_same_machine(local, owner) || owner.to_canonical().is_loopback()
}

/// The reason why other machines do not use an instance on loopback.
pub const REMOTE_LOOPBACK_REASON: &str = "its address is on the loopback interface of another machine";
