//! Decides which nodes can use an address on loopback.

use std::net::IpAddr;

use tidings_core::internal::is_same_machine;

/// Returns whether loopback addresses mean the same to the local node as to the node `owner`. They also do if `owner`
/// itself advertises one, because the local node could not know it otherwise.
#[must_use]
pub fn shares_loopback(local: IpAddr, owner: IpAddr) -> bool {
    is_same_machine(local, owner) || owner.to_canonical().is_loopback()
}

/// The reason why other machines do not use an instance on loopback.
pub const REMOTE_LOOPBACK_REASON: &str = "its address is on the loopback interface of another machine";
