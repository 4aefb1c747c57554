//! Decides whether an agent can start with its settings and files.
//!
//! The start, a reload, `config show` and `doctor` call this module. `restart` and the upgrade of the package run
//! `config show`. Nothing here changes a file, or depends on whether the agent is already running.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use tidings::internal::has_saved_keys;
use tidings_api::error::{CliError, ExitKind};
use tokio::runtime::Handle;

use super::{data_dir_lock, node_error_to_cli_error, unresolved_node_builder};
use crate::config::{AdvertiseAddress, AgentConfig, ConsulDefinitions, ResolvedConfig};
use crate::http::access_control::AccessControl;

/// An address of each IP version, from the ranges that are reserved for documentation.
const NETWORK_EXAMPLES: [SocketAddr; 2] =
    both_versions(Ipv4Addr::new(192, 0, 2, 1), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
const LOOPBACK_EXAMPLES: [SocketAddr; 2] = both_versions(Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST);

const fn both_versions(ipv4: Ipv4Addr, ipv6: Ipv6Addr) -> [SocketAddr; 2] {
    [SocketAddr::new(IpAddr::V4(ipv4), 0), SocketAddr::new(IpAddr::V6(ipv6), 0)]
}

/// What a start or a reload reads besides the settings.
pub struct AgentFiles {
    pub(super) access: AccessControl,
    pub consul_definitions: ConsulDefinitions,
}

/// Fails if an agent with `settings` could not start, even with its name, its ports and its data directory free.
///
/// Blocks, so it must be called outside `runtime`'s tasks.
pub fn check_start(settings: &ResolvedConfig, runtime: &Handle) -> Result<AgentFiles, CliError> {
    let files = load_files(settings)?;
    check_machine(settings, runtime)?;
    Ok(files)
}

/// The first half of [`check_start`], which covers what a reload can apply.
pub(super) fn load_files(settings: &ResolvedConfig) -> Result<AgentFiles, CliError> {
    settings.config.validate()?;
    settings.check_safety()?;
    Ok(AgentFiles {
        access: AccessControl::load(&settings.config)?,
        consul_definitions: ConsulDefinitions::read(&settings.config)?,
    })
}

/// The second half of [`check_start`], which covers the data directory, the encryption keys and the addresses.
pub(super) fn check_machine(settings: &ResolvedConfig, runtime: &Handle) -> Result<(), CliError> {
    let config = &settings.config;
    settings.check_default_data_dir()?;
    check_no_data_is_abandoned(settings)?;
    let builder = unresolved_node_builder(config)?;
    let check = |advertised: &[SocketAddr]| {
        let builder = builder.clone().advertise_one_of(advertised.iter().copied());
        let result = runtime.block_on(tidings::internal::builder::check_start(&builder));
        result.map_err(|error| node_error_to_cli_error(&error))
    };
    match &config.advertise_address {
        None => check(&[])?,
        Some(AdvertiseAddress::Literal(address)) => check(&[*address])?,
        // A start must not wait for DNS, so the name is resolved only if its addresses matter.
        Some(_) if check(&NETWORK_EXAMPLES).is_ok() && check(&LOOPBACK_EXAMPLES).is_ok() => {}
        Some(name) => match name.resolve() {
            Ok(addresses) if !addresses.is_empty() => check(&addresses)?,
            _ => check(&NETWORK_EXAMPLES)?,
        },
    }
    check_client_addresses(config)
}

/// Refuses a first start under a new name, if this may be the agent that last ran here under the hostname.
fn check_no_data_is_abandoned(settings: &ResolvedConfig) -> Result<(), CliError> {
    let Some((dir, name)) = settings.directory_of_unnamed_agent() else { return Ok(()) };
    if data_dir_lock::is_held_by_another_agent(&dir) || !has_saved_keys(&dir) {
        return Ok(());
    }
    Err(CliError::new(
        ExitKind::Usage,
        format!(
            "the agent would start empty, although {} has the data that it saved as {name}",
            dir.display()
        ),
        format!(
            "to keep that data, set `renamed_from = \"{name}\"`; to run a further node, set `data_dir`; to start \
             over, delete that directory"
        ),
    ))
}

/// Tests only the IP addresses, because the running agent may hold the ports.
fn check_client_addresses(config: &AgentConfig) -> Result<(), CliError> {
    for (setting, address) in
        config.http_addresses().into_iter().chain(config.dns_address.map(|dns| ("dns", dns)))
    {
        let mut any_port = address;
        any_port.set_port(0);
        if let Err(error) = UdpSocket::bind(any_port) {
            let message = format!("cannot listen on {address} (the `{setting}` setting): {error}");
            return Err(CliError::new(ExitKind::Failed, message, "choose an IP address of this machine"));
        }
    }
    Ok(())
}
