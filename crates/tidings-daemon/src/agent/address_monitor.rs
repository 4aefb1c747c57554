//! Warns when this machine loses an IP address that the API or the DNS server listens on.
//!
//! That can happen when a DHCP lease changes, for example. The warning appears in the log and in
//! `tidings status`.

use std::net::SocketAddr;
use std::time::Duration;

use tidings::Node;
use tidings::internal::net::has_address;
use tokio::time::sleep;

/// How often the agent checks that this machine still has the IP addresses that it listens on.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Periodically checks that this machine still has each of `listen_addresses`, and sets a status warning on
/// `node` for each lost address. Runs until `node` stops.
///
/// Each address is paired with the name of the setting that configures it, such as `dns`.
pub(super) async fn warn_about_lost_addresses(
    node: Node,
    listen_addresses: [(&'static str, Option<SocketAddr>); 2],
) {
    let monitored = addresses_to_monitor(listen_addresses);
    if monitored.is_empty() {
        // Return early, so that no timer wakes an idle agent.
        return;
    }
    let mut reported_warnings = Vec::new();
    loop {
        let warnings: Vec<_> = monitored
            .iter()
            .filter_map(|&(setting, address)| lost_address_warning(setting, address))
            .collect();
        // While an address can't be checked, the warnings stay as they are.
        if warnings != reported_warnings
            && monitored.iter().all(|(_, address)| has_address(*address).is_some())
        {
            for warning in &warnings {
                tracing::warn!("{warning}");
            }
            if node.set_warnings("addresses", warnings.clone()).await.is_err() {
                return;
            }
            reported_warnings = warnings;
        }
        tokio::select! {
            () = sleep(ADDRESS_CHECK_INTERVAL) => {}
            () = node.stopped() => return,
        }
    }
}

/// Returns the configured addresses that a machine can lose, which excludes loopback and wildcard addresses.
fn addresses_to_monitor(listen_addresses: [(&str, Option<SocketAddr>); 2]) -> Vec<(&str, SocketAddr)> {
    let configured = listen_addresses.into_iter().filter_map(|(setting, address)| Some((setting, address?)));
    configured.filter(|(_, address)| !address.ip().is_loopback() && !address.ip().is_unspecified()).collect()
}

/// Returns a warning that names `setting` if this machine does not have the IP address of `address`.
fn lost_address_warning(setting: &str, address: SocketAddr) -> Option<String> {
    let ip = address.ip();
    let is_lost = has_address(address) == Some(false);
    let wildcard = if ip.is_ipv4() { "0.0.0.0" } else { "[::]" };
    is_lost.then(|| {
        format!(
            "this machine no longer has the IP address {ip} from the `{setting}` setting: change the \
             setting to the machine's current address, or to {wildcard} for all addresses, and restart the \
             agent"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn does_not_monitor_loopback_or_wildcard_addresses() {
        for permanent_address in ["127.0.0.1:8435", "[::1]:8435", "0.0.0.0:8435", "[::]:8435"] {
            assert_eq!(
                addresses_to_monitor([("api", permanent_address.parse().ok()), ("dns", None)]),
                [],
                "{permanent_address}"
            );
        }
        let api = ([127, 0, 0, 1], 8435).into();
        let dns = ([192, 0, 2, 1], 53).into();
        assert_eq!(addresses_to_monitor([("api", Some(api)), ("dns", Some(dns))]), [("dns", dns)]);
    }

    #[test]
    fn warning_names_the_lost_address_and_its_setting() {
        assert_eq!(lost_address_warning("api", ([127, 0, 0, 1], 8435).into()), None);
        assert_eq!(lost_address_warning("api", ([0, 0, 0, 0], 8435).into()), None);
        let warning =
            lost_address_warning("dns", ([192, 0, 2, 1], 53).into()).expect("no machine has this address");
        assert!(warning.contains("192.0.2.1 from the `dns` setting"), "{warning}");
    }
}
