//! Builds the message that tells the user that an agent gossips on loopback only, so other machines cannot
//! join it.
//!
//! Loopback is the default for an agent without a seed on another machine. That default is safe, but
//! surprises whoever starts the first node of a real cluster. The log, the status, the web page and
//! `tidings doctor` therefore all show this message.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tidings::internal::net::{address_argument, source_address};
use tidings_api::bodies::LoopbackNotice;
use tidings_api::text_format::format_truncated_list;

use crate::config::{AdvertiseAddress, ResolvedConfig, SettingOrigin};

/// The maximum number of this machine's IP addresses that the loopback warning lists as alternatives to the
/// suggested address.
const MAX_LISTED_ADDRESSES: usize = 3;

/// The settings that decide whether an agent gossips on loopback.
#[derive(Debug, Clone)]
pub struct GossipAddressSettings {
    listen: Option<SocketAddr>,
    advertise: Option<AdvertiseAddress>,
    has_seeds: bool,
    listen_origin: Option<SettingOrigin>,
    advertise_origin: Option<SettingOrigin>,
    /// The path of the configuration file.
    config_file: Option<String>,
}

impl GossipAddressSettings {
    pub fn new(settings: &ResolvedConfig) -> Self {
        let config = &settings.config;
        Self {
            listen: config.gossip_listen_address,
            advertise: config.advertise_address.clone(),
            has_seeds: !config.seeds.is_empty() || !config.neighbours.is_empty(),
            listen_origin: settings.setting_origin("listen").cloned(),
            advertise_origin: settings.setting_origin("advertise").cloned(),
            config_file: settings.config_file.as_ref().map(|path| path.display().to_string()),
        }
    }

    /// Returns a message that tells the user that other machines cannot join, or `None` if the agent is not
    /// confined to loopback. `gossip_address` is the address that the running agent advertises.
    pub(crate) fn loopback_notice(&self, gossip_address: SocketAddr) -> Option<LoopbackNotice> {
        self.build_loopback_notice(gossip_address, "restart", external_addresses)
    }

    /// Returns the notice for an agent that has not been started yet.
    pub fn loopback_notice_before_start(&self, gossip_address: SocketAddr) -> Option<LoopbackNotice> {
        self.build_loopback_notice(gossip_address, "start the agent", external_addresses)
    }

    /// Returns the keys of the settings that prevent other machines from joining: `listen`, `advertise`, both
    /// or neither.
    fn settings_confining_to_loopback(&self, gossip_address: SocketAddr) -> Vec<&'static str> {
        let advertises_loopback = is_loopback(gossip_address);
        let listens_on_loopback = match self.listen {
            // With another advertised address, a proxy or a tunnel forwards the port.
            Some(listen) => is_loopback(listen) && advertises_loopback,
            // `advertise` alone does not move the socket off loopback.
            None => !self.has_seeds || (self.advertise.is_none() && advertises_loopback),
        };
        let listen = listens_on_loopback.then_some("listen");
        let advertise = (self.advertise.is_some() && advertises_loopback).then_some("advertise");
        listen.into_iter().chain(advertise).collect()
    }

    fn build_loopback_notice(
        &self,
        gossip_address: SocketAddr,
        action: &str,
        find_addresses: impl FnOnce() -> Option<Vec<IpAddr>>,
    ) -> Option<LoopbackNotice> {
        let setting_keys = self.settings_confining_to_loopback(gossip_address);
        let first_key = *setting_keys.first()?;
        // A host name in `advertise` may resolve to loopback by accident, as a Debian machine's own name
        // does.
        let is_explicit = self.listen.is_some_and(is_loopback)
            || matches!(self.advertise, Some(AdvertiseAddress::Literal(address)) if is_loopback(address));
        let machine_addresses = find_addresses();
        let port = self.listen.map_or(0, |listen| listen.port());
        // The advertised address may be forwarded to any interface, as a container's published port is.
        let candidate_ips = if self.advertise.is_some() && !is_loopback(gossip_address) {
            Some(vec![wildcard_ip(gossip_address)])
        } else {
            machine_addresses.clone()
        };
        let suggested_address = candidate_ips.iter().flatten().next().map(|ip| SocketAddr::new(*ip, port));
        let flags = suggested_address.map(|address| {
            let flags: Vec<_> =
                setting_keys.iter().map(|key| format!("--{key} {}", address_argument(address))).collect();
            flags.join(" ")
        });
        let fix = match (flags.as_ref().zip(suggested_address), &candidate_ips) {
            (Some((flags, address)), Some(addresses)) => {
                let condition = if is_explicit { "to let them join, " } else { "" };
                format!(
                    "{condition}{action} with {flags}{}{}",
                    self.describe_env_or_file_fix(&setting_keys, address),
                    describe_other_addresses(addresses)
                )
            }
            (_, Some(_)) => format!(
                "this machine has no network address yet; once the network is up, {action} with \
                 --{first_key} ADDRESS"
            ),
            (_, None) => format!("{action} with --{first_key} set to an IP address of this machine"),
        };
        let cause = if first_key == "listen" {
            "listening on loopback only"
        } else {
            "advertising a loopback address"
        };
        let origin = self.setting_origin(first_key).map_or_else(String::new, |origin| format!(" ({origin})"));
        let message = format!("{cause}{origin}, so other machines cannot join: {fix}");
        Some(LoopbackNotice {
            chosen: is_explicit,
            addresses: machine_addresses.unwrap_or_default(),
            flags,
            message,
        })
    }

    fn setting_origin(&self, key: &str) -> Option<&SettingOrigin> {
        if key == "listen" { self.listen_origin.as_ref() } else { self.advertise_origin.as_ref() }
    }

    /// Describes how to switch the gossip address to `address` through environment variables or the
    /// configuration file. Returns an empty string if the change has to be made with flags.
    fn describe_env_or_file_fix(&self, setting_keys: &[&str], address: SocketAddr) -> String {
        let argument = address_argument(address);
        let describe_edit = |key: &&str| match (self.setting_origin(key), &self.config_file) {
            (Some(SettingOrigin::Environment(variable)), _) => Some(format!("{variable}={argument}")),
            (Some(SettingOrigin::File { .. }) | None, Some(file)) => {
                Some(format!("{key} = \"{}\" in {file}", argument.trim_matches('\'')))
            }
            (Some(SettingOrigin::Flag(_)), _) | (_, None) => None,
        };
        let edits: Option<Vec<_>> = setting_keys.iter().map(describe_edit).collect();
        edits.map_or_else(String::new, |edits| format!(", or with {}", edits.join(" and ")))
    }
}

/// Formats this machine's IP addresses, except the first one, which the loopback warning already suggests as
/// the gossip address. Only the user knows which network the other machines are on.
fn describe_other_addresses(addresses: &[IpAddr]) -> String {
    let other_addresses: Vec<_> =
        addresses.iter().skip(1).map(|ip| address_argument(SocketAddr::new(*ip, 0))).collect();
    if other_addresses.is_empty() {
        return String::new();
    }
    format!(" (this machine also has {})", format_truncated_list(&other_addresses, MAX_LISTED_ADDRESSES))
}

/// Returns the IP address that stands for all interfaces in the IP version of `address`.
fn wildcard_ip(address: SocketAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn is_loopback(address: SocketAddr) -> bool {
    tidings_api::listen_address::is_loopback(address.ip())
}

/// Returns the addresses of this machine that other machines may be able to reach, most likely first. Returns
/// `None` if the interfaces can't be listed.
fn external_addresses() -> Option<Vec<IpAddr>> {
    let mut interfaces = if_addrs::get_if_addrs().ok()?;
    interfaces.retain(|interface| !interface.is_loopback() && !interface.is_link_local());
    // Documentation addresses rarely have a route of their own, so this finds the default routes. Nothing is
    // sent.
    let remote_ips: [IpAddr; 2] =
        [Ipv4Addr::new(198, 51, 100, 1).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()];
    let default_sources = remote_ips.map(|ip| source_address(SocketAddr::new(ip, 9)));
    interfaces.sort_by_key(|interface| {
        let ip = interface.ip();
        (!default_sources.contains(&Some(ip)), !interface.is_oper_up(), ip.is_ipv6())
    });
    Some(interfaces.iter().map(if_addrs::Interface::ip).collect())
}

/// Logs that the agent gossips on loopback only. The message is a warning unless the user chose loopback
/// explicitly.
pub(crate) fn log_loopback_notice(notice: &LoopbackNotice) {
    if notice.chosen {
        tracing::info!("{}", notice.message);
    } else {
        tracing::warn!("{}", notice.message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_ADDRESS_SETTINGS: GossipAddressSettings = GossipAddressSettings {
        listen: None,
        advertise: None,
        has_seeds: false,
        listen_origin: None,
        advertise_origin: None,
        config_file: None,
    };
    const LOOPBACK: &str = "127.0.0.1:8434";

    fn loopback_notice(
        settings: &GossipAddressSettings,
        gossip_address: &str,
        addresses: &[&str],
    ) -> Option<LoopbackNotice> {
        let addresses = addresses.iter().map(|ip| ip.parse().unwrap()).collect();
        settings.build_loopback_notice(gossip_address.parse().unwrap(), "restart", || Some(addresses))
    }

    fn suggested_fix(settings: &GossipAddressSettings, addresses: &[&str]) -> String {
        let message = loopback_notice(settings, LOOPBACK, addresses).unwrap().message;
        message.split_once("cannot join: ").unwrap().1.to_owned()
    }

    #[test]
    fn notice_suggests_an_address_of_this_machine() {
        assert_eq!(
            suggested_fix(&DEFAULT_ADDRESS_SETTINGS, &["10.0.0.11"]),
            "restart with --listen 10.0.0.11"
        );
        assert_eq!(
            suggested_fix(&DEFAULT_ADDRESS_SETTINGS, &["fd00::11"]),
            "restart with --listen '[fd00::11]'"
        );
        assert_eq!(
            suggested_fix(&DEFAULT_ADDRESS_SETTINGS, &["10.0.0.11", "172.17.0.1"]),
            "restart with --listen 10.0.0.11 (this machine also has 172.17.0.1)"
        );
        assert!(
            suggested_fix(&DEFAULT_ADDRESS_SETTINGS, &[])
                .starts_with("this machine has no network address yet; ")
        );
        let notice = DEFAULT_ADDRESS_SETTINGS
            .build_loopback_notice(LOOPBACK.parse().unwrap(), "restart", || None)
            .unwrap();
        assert!(notice.message.ends_with("restart with --listen set to an IP address of this machine"));
    }

    #[test]
    fn suggested_fix_keeps_the_setting_origin_and_port() {
        let with_file =
            GossipAddressSettings { config_file: Some("t.toml".to_owned()), ..DEFAULT_ADDRESS_SETTINGS };
        assert_eq!(
            suggested_fix(&with_file, &["fd00::11"]),
            "restart with --listen '[fd00::11]', or with listen = \"[fd00::11]\" in t.toml"
        );
        let with_variable = GossipAddressSettings {
            listen: "127.0.0.1:9000".parse().ok(),
            listen_origin: Some(SettingOrigin::Environment("TIDINGS_LISTEN".to_owned())),
            ..with_file
        };
        assert_eq!(
            suggested_fix(&with_variable, &["10.0.0.11"]),
            "to let them join, restart with --listen 10.0.0.11:9000, or with TIDINGS_LISTEN=10.0.0.11:9000"
        );
    }

    #[test]
    fn notice_names_each_setting_with_a_loopback_address() {
        for (listen, advertise, has_seeds, gossip_address, expected) in [
            ("", "", false, LOOPBACK, Some((false, "--listen 10.0.0.11"))),
            ("", "", true, LOOPBACK, Some((false, "--listen 10.0.0.11"))),
            ("", "", true, "10.0.0.11:8434", None),
            ("10.0.0.11:8434", "", false, "10.0.0.11:8434", None),
            (LOOPBACK, "", false, LOOPBACK, Some((true, "--listen 10.0.0.11"))),
            ("", "10.0.0.11:0", false, "10.0.0.11:8434", Some((false, "--listen 0.0.0.0"))),
            ("", "[fd00::7]:0", false, "[fd00::7]:8434", Some((false, "--listen '[::]'"))),
            (LOOPBACK, "10.0.0.11:0", false, "10.0.0.11:8434", None),
            ("0.0.0.0:8434", "127.0.0.1:0", false, LOOPBACK, Some((true, "--advertise 10.0.0.11"))),
            (
                "",
                "myhost",
                false,
                "127.0.1.1:8434",
                Some((false, "--listen 10.0.0.11 --advertise 10.0.0.11")),
            ),
        ] {
            let interface_or_host =
                || AdvertiseAddress::InterfaceOrHost { name: advertise.to_owned(), port: 0 };
            let advertise_address = (!advertise.is_empty())
                .then(|| advertise.parse().map_or_else(|_| interface_or_host(), AdvertiseAddress::Literal));
            let settings = GossipAddressSettings {
                listen: listen.parse().ok(),
                advertise: advertise_address,
                has_seeds,
                ..DEFAULT_ADDRESS_SETTINGS
            };
            let notice = loopback_notice(&settings, gossip_address, &["10.0.0.11"]);
            let actual = notice.as_ref().map(|notice| (notice.chosen, notice.flags.as_deref().unwrap()));
            assert_eq!(actual, expected, "{settings:?}");
        }
    }
}
