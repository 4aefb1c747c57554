//! Tells an instance's network that has vanished from an outage of the agent's own network.
//!
//! Both make a check fail with "network unreachable", whether that comes from the kernel or from a router.

use std::net::IpAddr;
use std::time::Duration;

use tidings::internal::net::{is_local_ip, source_address};
use tidings::{Error, MemberState, Node};
use tokio::time::{Instant, sleep};

/// How long to wait for a sign of life from another machine.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether this machine's network is known to work now.
///
/// Contact with a member on another machine shows that. Without such members, the interface that has `node_ip`
/// must be up, or any interface if the node has no address on this machine's network.
pub(in crate::services) async fn is_up(node: &Node, node_ip: Option<IpAddr>) -> Result<bool, Error> {
    let mut members = node.members().await?;
    members.retain(|member| !member.is_self && member.standing != MemberState::Departed);
    if members.iter().all(|member| is_local_ip(member.address.ip()) == Some(true)) {
        // A node that has not joined may be unable to reach its seeds.
        return Ok(node.membership().await?.has_joined() && has_running_interface(node_ip));
    }
    // Only later contact counts, because the outage may have just begun, and datagrams may still be queued.
    sleep(POLL_INTERVAL).await;
    let started_at = Instant::now();
    while started_at.elapsed() < CONTACT_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let waited = started_at.elapsed();
        let contacts = node.contacts().await?;
        let is_in_contact = members.iter().any(|member| {
            contacts.get(&member.name).is_some_and(|contact| contact.quiet < waited)
                && is_local_ip(member.address.ip()) == Some(false)
                // A machine that has lost its routes may still receive.
                && source_address(member.address).is_some()
        });
        if is_in_contact {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_running_interface(node_ip: Option<IpAddr>) -> bool {
    if_addrs::get_if_addrs().unwrap_or_default().iter().any(|interface| {
        interface.is_oper_up()
            && !interface.is_loopback()
            && !interface.is_link_local()
            && node_ip.is_none_or(|ip| interface.ip() == ip)
    })
}
