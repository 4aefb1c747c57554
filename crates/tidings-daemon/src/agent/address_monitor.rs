//! Looks whether this machine still has the addresses that the settings give.

use std::net::SocketAddr;
use std::time::Duration;

use tidings::Node;
use tidings::net::has_address;
use tokio::time::sleep;

/// How often to look.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Has the status of `node` name the settings whose address this machine has lost.
pub(super) async fn warn_about_lost_addresses(node: Node, served: [(&'static str, Option<SocketAddr>); 2]) {
    let watched = addresses_to_monitor(served);
    if watched.is_empty() {
        // No timer has to wake the agent then.
        return;
    }
    let mut said = Vec::new();
    loop {
        let lost: Vec<_> =
            watched.iter().filter_map(|&(setting, address)| lost_address_warning(setting, address)).collect();
        // While an address can't be checked, the warnings stay as they are.
        if lost != said && watched.iter().all(|(_, address)| has_address(*address).is_some()) {
            lost.iter().for_each(|lost| tracing::warn!("{lost}"));
            if node.set_warnings("addresses", lost.clone()).await.is_err() {
                return;
            }
            said = lost;
        }
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            () = node.stopped() => return,
        }
    }
}

/// The settings whose address a machine can lose. It keeps its loopback addresses, and the one that stands for all.
fn addresses_to_monitor(served: [(&str, Option<SocketAddr>); 2]) -> Vec<(&str, SocketAddr)> {
    let given = served.into_iter().filter_map(|(setting, address)| Some((setting, address?)));
    given.filter(|(_, address)| !address.ip().is_loopback() && !address.ip().is_unspecified()).collect()
}

/// What to say if this machine does not have the `address` of a `setting`.
fn lost_address_warning(setting: &str, address: SocketAddr) -> Option<String> {
    let ip = address.ip();
    let is_lost = has_address(address) == Some(false);
    let all = if ip.is_ipv4() { "0.0.0.0" } else { "[::]" };
    is_lost.then(|| {
        format!(
            "this machine no longer has the address {ip}, which `{setting}` names: set the present one, or {all} for all, and restart the agent"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_can_be_lost_is_watched() {
        for kept in ["127.0.0.1:8435", "[::1]:8435", "0.0.0.0:8435", "[::]:8435"] {
            assert_eq!(addresses_to_monitor([("api", kept.parse().ok()), ("dns", None)]), [], "{kept}");
        }
        let api = ([127, 0, 0, 1], 8435).into();
        let dns = ([192, 0, 2, 1], 53).into();
        assert_eq!(addresses_to_monitor([("api", Some(api)), ("dns", Some(dns))]), [("dns", dns)]);
    }

    #[test]
    fn an_address_that_the_machine_lacks_is_named_with_its_setting() {
        assert_eq!(lost_address_warning("api", ([127, 0, 0, 1], 8435).into()), None);
        assert_eq!(lost_address_warning("api", ([0, 0, 0, 0], 8435).into()), None);
        let said =
            lost_address_warning("dns", ([192, 0, 2, 1], 53).into()).expect("no machine has this address");
        assert!(said.contains("192.0.2.1, which `dns` names"), "{said}");
    }
}
