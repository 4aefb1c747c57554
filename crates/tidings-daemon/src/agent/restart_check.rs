//! Finds out whether the agent would come back from a requested restart, while it can still refuse.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::{fs, io};

use rustix::fs::{StatVfsMountFlags, statvfs};
use tidings::diagnostics::DiskHealth;
use tidings::internal::shared::peek;
use tidings::{Member, MemberState, Node};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;

use super::{data_dir_lock, node_error_to_cli_error};
use crate::config::{AgentConfig, AgentFlags, DEFAULT_GOSSIP_PORT};
use crate::http::{BindError, Listeners};
use crate::services::ServiceRegistry;

/// The free bytes that a restart needs besides two snapshots of the keys, for the services and the other files.
const SPARE_DISK_BYTES: u64 = 1 << 20;

/// Fails unless the configuration file can be read again.
pub(super) fn check_config_file(flags: &AgentFlags) -> Result<(), CliError> {
    if let Some(path) = flags.config_file.as_ref().filter(|path| !path.is_file()) {
        let message = format!("{} is missing, or is not a regular file", path.display());
        return refuse(message, "restore the configuration file, or stop the agent and start it again");
    }
    Ok(())
}

/// Fails if `node` would lose its state with the settings in `next`, or if another process has one of their addresses.
pub(super) async fn check_settings(
    node: &Node,
    running: &AgentConfig,
    next: AgentConfig,
) -> Result<(), CliError> {
    check_state_is_kept(node, running, &next).await?;
    check_ports(node, running, &next)?;
    check_unix_socket(&running.api_address, &next.api_address).await
}

/// Fails if changes that the agent has acknowledged may exist only in its memory, or if a start could not write
/// its files.
pub(super) async fn check_disk(
    node: &Node,
    registry: &ServiceRegistry,
    config: &AgentConfig,
) -> Result<(), CliError> {
    if config.data_dir.as_deref().is_some_and(data_dir_lock::is_held_by_another_agent) {
        return refuse("another agent has started in its data directory", "stop that agent");
    }
    let status = node.status().await.map_err(|error| node_error_to_cli_error(&error))?;
    if status.disk == DiskHealth::Failing || registry.has_unsaved_changes().await {
        let message = "its disk is failing, so it would lose the recent changes to its services";
        return refuse(message, "free some space or repair the disk; `tidings status` shows the error");
    }
    let needed_bytes = 2 * status.own_state.bytes as u64 + SPARE_DISK_BYTES;
    config.data_dir.as_deref().map_or(Ok(()), |data_dir| check_free_space(data_dir, needed_bytes))
}

/// A full disk can go unnoticed until the start, because the journal is allocated in advance.
fn check_free_space(data_dir: &Path, needed_bytes: u64) -> Result<(), CliError> {
    let problem = match statvfs(data_dir) {
        Err(error) => format!("cannot be used: {error}"),
        Ok(disk) if disk.f_flag.contains(StatVfsMountFlags::RDONLY) => "is read-only".to_owned(),
        // Some file systems report no size at all.
        Ok(disk) if disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < needed_bytes => {
            format!("has less than {needed_bytes} bytes free")
        }
        Ok(_) => return Ok(()),
    };
    refuse(
        format!("the data directory {} {problem}", data_dir.display()),
        "free some space or repair the disk",
    )
}

async fn check_state_is_kept(node: &Node, running: &AgentConfig, next: &AgentConfig) -> Result<(), CliError> {
    if running.data_dir.is_none() || next.data_dir != running.data_dir {
        let message = "without a data directory that stays the same, it would lose its keys and services";
        // The default directory changes with `name` and `cluster`.
        let fix = match &running.data_dir {
            Some(dir) => {
                format!("set `data_dir` to {}, or stop the agent and move that directory", dir.display())
            }
            None => {
                "stop the agent with `tidings leave`, and start it without `data_dir = \"off\"`".to_owned()
            }
        };
        return refuse(message, &fix);
    }
    let next_name = next.validate()?;
    let members = node.members().await.map_err(|error| node_error_to_cli_error(&error))?;
    let is_namesake = |member: &Member| {
        !member.is_self && member.standing == MemberState::Live && member.name.as_str() == next_name
    };
    if members.iter().any(is_namesake) {
        return refuse(format!("its new name, {next_name}, belongs to a live node"), "choose another `name`");
    }
    if next.cluster_name != running.cluster_name
        && has_shared_keys(node).map_err(|error| node_error_to_cli_error(&error))?
    {
        let message =
            format!("`cluster` has changed, but its shared keys belong to {}", running.cluster_name);
        let fix = "restore the old name; to rename the cluster, run `tidings shared export`, stop all agents, remove \
                   their `shared-…` directories, start them with the new name, and run `tidings shared import`";
        return refuse(message, fix);
    }
    let size = node.status().await.map_err(|error| node_error_to_cli_error(&error))?.own_state;
    if next.max_keys_per_node < size.keys.min(running.max_keys_per_node)
        || next.max_state_bytes_per_node < size.bytes.min(running.max_state_bytes_per_node)
    {
        let message = format!("its {} keys and {} bytes exceed the new limits", size.keys, size.bytes);
        return refuse(message, "raise `max_keys` or `max_bytes`");
    }
    Ok(())
}

fn has_shared_keys(node: &Node) -> Result<bool, tidings::Error> {
    Ok(peek(&node.shared()?)?.key_count("") > 0)
}

/// Binds the ports that have changed, all at once so that they cannot clash with each other.
fn check_ports(node: &Node, running: &AgentConfig, next: &AgentConfig) -> Result<(), CliError> {
    let wildcard = |port| SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port);
    let chosen =
        if running.advertise_address.is_some() { wildcard(node.address().port()) } else { node.address() };
    // If `listen` has been removed, the node may choose any IP address.
    let next_listen =
        next.gossip_listen_address.or(running.gossip_listen_address.map(|_| wildcard(DEFAULT_GOSSIP_PORT)));
    let mut listeners = Vec::new();
    for (setting, current, next) in [
        ("listen", running.gossip_listen_address.or(Some(chosen)), next_listen),
        ("api", running.api_address.tcp_address, next.api_address.tcp_address),
        ("dns", running.dns_address, next.dns_address),
        ("metrics", running.metrics_address, next.metrics_address),
        #[cfg(feature = "consul")]
        ("consul", running.consul_address, next.consul_address),
    ] {
        let Some(address) = next else { continue };
        let is_port_held = current.is_some_and(|current| {
            let has_wildcard = current.ip().is_unspecified() || address.ip().is_unspecified();
            current.port() == address.port() && (has_wildcard || current.ip() == address.ip())
        });
        let mut tested = address;
        tested.set_port(if is_port_held { 0 } else { address.port() });
        let is_widened = is_port_held && address.ip().is_unspecified() && current != next;
        let result = if is_widened && has_several_listeners(address.port()) {
            Err(io::ErrorKind::AddrInUse.into())
        } else if matches!(setting, "listen" | "dns") {
            UdpSocket::bind(tested).and_then(|_| TcpListener::bind(tested))
        } else {
            TcpListener::bind(tested)
        };
        match result {
            Ok(listener) => listeners.push(listener),
            Err(error) => {
                let message = format!("cannot listen on {address} (the `{setting}` setting): {error}");
                return refuse(message, "choose a free port, at an address of this machine");
            }
        }
    }
    Ok(())
}

/// Returns whether Linux lists more than one IPv4 listener on `port`. Binding the wildcard address cannot show
/// that while the agent itself is one of them.
fn has_several_listeners(port: u16) -> bool {
    // The local port is followed by the remote address and the state, in hexadecimal.
    [("/proc/net/tcp", "0A"), ("/proc/net/udp", "07")].into_iter().any(|(table, state)| {
        let listener = format!(":{port:04X} 00000000:0000 {state}");
        // The table is no snapshot, so one read can skip or repeat a socket while others open and close.
        let sockets: String = (0..3).filter_map(|_| fs::read_to_string(table).ok()).collect();
        let ips = sockets.lines().filter_map(|line| line.split_once(&listener)?.0.rsplit(' ').next());
        ips.collect::<BTreeSet<_>>().len() > 1
    })
}

async fn check_unix_socket(running: &ApiAddress, next: &ApiAddress) -> Result<(), CliError> {
    let existing_path = |address: &ApiAddress| address.unix_socket.as_ref()?.canonicalize().ok();
    let is_held = existing_path(next).is_some_and(|path| Some(path) == existing_path(running));
    let tested = ApiAddress { tcp_address: None, ..next.clone() };
    if !is_held && let Err(BindError { address, error }) = Listeners::bind(&tested).await {
        let message = format!("cannot listen on {address} (the `api` setting): {error}");
        return refuse(message, "choose an unused path in a directory that the agent may write to");
    }
    Ok(())
}

fn refuse<T>(message: impl Into<String>, fix: &str) -> Result<T, CliError> {
    Err(CliError::new(ExitKind::Failed, message.into(), fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn listener_at_another_ip_address_is_found() {
        let own = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = own.local_addr().unwrap().port();
        let _other = TcpListener::bind(("127.0.77.53", port)).unwrap();
        assert!(has_several_listeners(port));
        let own = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = own.local_addr().unwrap().port();
        let _other = UdpSocket::bind(("127.0.77.53", port)).unwrap();
        assert!(has_several_listeners(port));
        assert!(!has_several_listeners(0));
    }

    #[test]
    fn restart_needs_a_data_directory_with_enough_space() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_free_space(dir.path(), 1).is_ok());
        assert!(check_free_space(dir.path(), u64::MAX).is_err());
        assert!(check_free_space(&dir.path().join("absent"), 1).is_err());
    }
}
