//! Detects that a drained instance has restarted, even if the restart was too quick for its health check to
//! fail.
//!
//! A restarted program listens on new sockets. When an instance is drained, the agent therefore reads from
//! `/proc` the inodes of the sockets that listen on the instance's port. The instance has restarted once all
//! of those sockets are gone and another socket listens. If no socket listened at the time of the drain, the
//! process had already exited, so any listening socket shows a restart.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tidings::internal::net::has_address;

use crate::services::listening_sockets::ListeningSockets;

/// The state of an instance's process at the time when the instance was drained. The agent detects a restart
/// by comparing this with the current state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DrainedProcessState {
    /// The kernel's boot ID at the time of the drain. A different ID means that the machine, and so the
    /// instance, has restarted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
    /// The inodes of the sockets that listened on the instance's port. Empty if the instance runs on another
    /// machine, or if `/proc` is unavailable.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    sockets: BTreeSet<u64>,
    /// Whether `sockets` is empty because nothing listened, rather than because the agent could not list the
    /// sockets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    nothing_listened: bool,
    /// Whether a health check has shown that the process that ran when the drain began has exited. If so, the
    /// next passing check implies a restart, and returns the instance to service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_ended: bool,
    /// Whether the instance has been failing since before the drain, which is no sign of a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_failing: bool,
}

impl DrainedProcessState {
    /// Records the boot ID and the sockets that currently listen at `address`. `is_down` says whether the
    /// instance's check is already failing.
    pub(super) fn capture(address: SocketAddr, is_down: bool) -> Self {
        let is_local = has_address(address) == Some(true);
        let inodes = if is_local { listening_socket_inodes(address).ok() } else { None };
        let nothing_listened = inodes.as_ref().is_some_and(BTreeSet::is_empty);
        let sockets = inodes.unwrap_or_default();
        // A process that still listens may recover before it is stopped.
        let has_ended = is_down && sockets.is_empty();
        Self { boot: read_boot_id(), sockets, nothing_listened, has_ended, was_failing: is_down }
    }

    /// Returns whether the machine has rebooted since the drain began.
    pub(super) fn is_from_earlier_boot(&self) -> bool {
        self.boot.is_some() && self.boot != read_boot_id()
    }

    /// Returns whether `address` now has listening sockets, none of which existed when the drain began.
    pub(super) fn has_restarted(&self, address: SocketAddr) -> bool {
        let has_baseline = self.nothing_listened || !self.sockets.is_empty();
        has_baseline
            && listening_socket_inodes(address).is_ok_and(|current_inodes| {
                !current_inodes.is_empty() && current_inodes.is_disjoint(&self.sockets)
            })
    }
}

fn read_boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// Returns the inodes of the local sockets that accept TCP connections at `address`. Fails on systems without
/// `/proc`.
fn listening_socket_inodes(address: SocketAddr) -> io::Result<BTreeSet<u64>> {
    Ok(ListeningSockets::read()?.inodes_at(address).collect())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};

    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn detects_a_restart_once_a_new_socket_listens() {
        for bind_address in ["127.0.0.1:0", "0.0.0.0:0", "[::1]:0", "[::]:0"] {
            // Some machines have no IPv6.
            let Ok(first_listener) = TcpListener::bind(bind_address) else { continue };
            let address = first_listener.local_addr().expect("an address");
            let instance_address = match address {
                SocketAddr::V4(_) => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port()),
                SocketAddr::V6(_) => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), address.port()),
            };
            let drained = DrainedProcessState::capture(instance_address, true);
            assert!(!drained.has_ended, "it fails its check, but it still listens");
            assert_eq!(drained.sockets.len(), 1, "{bind_address}");
            assert!(!drained.has_restarted(instance_address) && !drained.is_from_earlier_boot());
            drop(first_listener);
            assert!(!drained.has_restarted(instance_address), "nothing listens");
            let crashed = DrainedProcessState::capture(instance_address, false);
            assert!(!crashed.has_restarted(instance_address));
            let second_listener = TcpListener::bind(address).expect("the port is free again");
            assert!(
                drained.has_restarted(instance_address) && crashed.has_restarted(instance_address),
                "{bind_address}"
            );
            drop(second_listener);
        }
    }

    #[test]
    fn never_detects_a_restart_on_another_machine() {
        let listener = TcpListener::bind("0.0.0.0:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let remote_address = SocketAddr::from(([192, 0, 2, 1], port));
        assert_eq!(DrainedProcessState::capture(remote_address, false).sockets, BTreeSet::new());
        assert!(!DrainedProcessState::capture(remote_address, false).has_restarted(remote_address));
        let rebooted =
            DrainedProcessState { boot: Some("another".to_owned()), ..DrainedProcessState::default() };
        assert!(rebooted.is_from_earlier_boot() && !DrainedProcessState::default().is_from_earlier_boot());
    }
}
