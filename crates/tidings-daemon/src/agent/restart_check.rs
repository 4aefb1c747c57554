//! Finds out whether the agent would come back from a requested restart, while it can still refuse.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
use tidings::{DiskHealth, Node};
use tidings_api::error::{CliError, ExitKind};
use tokio::process::Command;
use tokio::time::timeout;

use super::{node_error_to_cli_error, unresolved_node_builder};
use crate::config::{AgentConfig, AgentFlags};
use crate::services::ServiceRegistry;

/// The releases that never unblock signals. After a downgrade to one, a blocked SIGHUP would disable reloads.
const RELEASES_WITHOUT_UNBLOCKING: [&str; 3] = ["0.1.0", "0.1.1", "0.1.2"];
/// How long the executable may take to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);
/// The free bytes that a restart needs besides two snapshots of the keys, for the services and the other files.
const SPARE_DISK_BYTES: u64 = 1 << 20;

/// Returns `false` if `program` is known to be a release that would leave blocked signals blocked.
pub(super) async fn unblocks_signals(program: &Path) -> bool {
    let mut command = Command::new(program);
    let output = command.arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let Ok(Ok(output)) = timeout(VERSION_TIMEOUT, output).await else { return true };
    let version = String::from_utf8_lossy(&output.stdout);
    !version.split_whitespace().any(|word| RELEASES_WITHOUT_UNBLOCKING.contains(&word))
}

/// Fails unless the executable can be run again, and the configuration file read again.
pub(super) fn check_files(program: &Path, flags: &AgentFlags) -> Result<(), CliError> {
    if let Err(error) = access(program, Access::EXEC_OK) {
        return refuse(format!("cannot run {}: {error}", program.display()), "install the program again");
    }
    if let Some(path) = flags.config_file.as_ref().filter(|path| !path.is_file()) {
        let message = format!("{} is missing, or is not a regular file", path.display());
        return refuse(message, "restore the configuration file, or stop the agent and start it again");
    }
    Ok(())
}

/// Fails if `node` would lose its state, or could not start with the settings in `next`.
pub(super) async fn check_settings(
    node: &Node,
    running: &AgentConfig,
    next: AgentConfig,
) -> Result<(), CliError> {
    check_state_is_kept(node, running, &next).await?;
    check_ports(node, running, &next)?;
    // Without seeds, a diagnosis sends nothing. It checks the keys and the node's addresses.
    let listen_ip = next.gossip_listen_address.map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip());
    let advertised = match &next.advertise_address {
        Some(advertise) if next.advertise_address != running.advertise_address => {
            advertise.resolve_once().await?
        }
        Some(_) => vec![node.address()],
        None => Vec::new(),
    };
    let alone = AgentConfig { seeds: Vec::new(), neighbours: Vec::new(), data_dir: None, ..next };
    let mut builder = unresolved_node_builder(&alone)?.listen(SocketAddr::new(listen_ip, 0));
    if alone.gossip_listen_address.is_some() {
        builder = builder.advertise_one_of(advertised);
    }
    let diagnosis = builder.diagnose().await.map_err(|error| node_error_to_cli_error(&error))?;
    diagnosis.faults.first().map_or(Ok(()), |fault| Err(node_error_to_cli_error(fault)))
}

/// Fails if changes that the agent has acknowledged may exist only in its memory, or if a start could not write
/// its files.
pub(super) async fn check_disk(
    node: &Node,
    registry: &ServiceRegistry,
    config: &AgentConfig,
) -> Result<(), CliError> {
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
        return refuse(message, "stop the agent with `tidings leave`, and start it with `data_dir` set");
    }
    let name = node.name().as_str();
    if next.validate()? != name && next.previous_node_name.as_deref() != Some(name) {
        let message = format!("its name has changed, but its data directory belongs to {name}");
        return refuse(message, "set `name` or `renamed_from` to the old name");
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

/// Binds the TCP ports that have changed, all at once so that they cannot clash with each other.
fn check_ports(node: &Node, running: &AgentConfig, next: &AgentConfig) -> Result<(), CliError> {
    let mut listeners = Vec::new();
    for (setting, current, next) in [
        ("listen", running.gossip_listen_address.or(Some(node.address())), next.gossip_listen_address),
        ("api", running.api_address.tcp_address, next.api_address.tcp_address),
        ("dns", running.dns_address, next.dns_address),
        #[cfg(feature = "consul")]
        ("consul", running.consul_address, next.consul_address),
    ] {
        let Some(address) = next else { continue };
        let is_port_held = current.is_some_and(|current| current.port() == address.port());
        let mut tested = address;
        tested.set_port(if is_port_held { 0 } else { address.port() });
        match TcpListener::bind(tested) {
            Ok(listener) => listeners.push(listener),
            Err(error) => {
                let message = format!("cannot listen on {address} (the `{setting}` setting): {error}");
                return refuse(message, "choose a free port, at an address of this machine");
            }
        }
    }
    Ok(())
}

fn refuse(message: impl Into<String>, fix: &str) -> Result<(), CliError> {
    Err(CliError::new(ExitKind::Failed, message.into(), fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_needs_a_data_directory_with_enough_space() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_free_space(dir.path(), 1).is_ok());
        assert!(check_free_space(dir.path(), u64::MAX).is_err());
        assert!(check_free_space(&dir.path().join("absent"), 1).is_err());
    }
}
