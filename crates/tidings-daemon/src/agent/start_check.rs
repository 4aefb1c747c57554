//! Decides whether an agent can start with its settings and files.
//!
//! The start, a reload, `config show` and `doctor` call this module. `restart` and the upgrade of the package run
//! `config show`. Nothing here changes a file, or depends on whether the agent is already running.

use std::fmt::Display;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use rustix::fs::{Access, access};
use tidings::internal::has_saved_keys;
use tidings::internal::net::try_address;
use tidings_api::error::{CliError, ExitKind};
use tokio::runtime::Handle;

use super::saved_addresses::{SavedAddresses, resolve_briefly};
use super::{data_dir_lock, node_error_to_cli_error, unresolved_node_builder};
use crate::config::{AgentConfig, ConsulDefinitions, ResolvedConfig};
use crate::http::access_control::AccessControl;

/// Stands in for the address of a network interface that has none yet. It is reserved for documentation.
const EXAMPLE_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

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
    let mut builder = unresolved_node_builder(config)?;
    if let Some(advertise) = &config.advertise_address {
        let addresses = match SavedAddresses::load(config).previous_answer(advertise) {
            Some(saved) => runtime.block_on(resolve_briefly(advertise)).unwrap_or_else(|| vec![saved]),
            None => advertise.resolve()?,
        };
        let example = addresses.is_empty().then(|| example_address(config));
        builder = builder.advertise_one_of(addresses.into_iter().chain(example));
    }
    let result = runtime.block_on(tidings::internal::builder::check_start(&builder));
    result.map_err(|error| node_error_to_cli_error(&error))?;
    check_client_addresses(config)
}

fn example_address(config: &AgentConfig) -> SocketAddr {
    let listen =
        config.gossip_listen_address.filter(|listen| listen.is_ipv6() && !listen.ip().is_unspecified());
    listen.unwrap_or((EXAMPLE_IP, 0).into())
}

/// Refuses to start empty, or from the wrong directory, if another default directory may have this agent's data.
fn check_no_data_is_abandoned(settings: &ResolvedConfig) -> Result<(), CliError> {
    let has_unused_data = |dir: &Path| !data_dir_lock::is_held_by_another_agent(dir) && has_saved_keys(dir);
    let Some((dir, name)) = settings.rival_data_dirs().into_iter().find(|(dir, _)| has_unused_data(dir))
    else {
        return Ok(());
    };
    let setting = if settings.config.validate()? == name { "name" } else { "renamed_from" };
    Err(CliError::new(
        ExitKind::Usage,
        format!(
            "{} has data that this agent may have saved as {name}, and would leave behind",
            dir.display()
        ),
        format!(
            "to use that data, set `{setting} = \"{name}\"`; to leave it to another node, set `data_dir`; to discard \
             it, delete that directory"
        ),
    ))
}

/// Ignores whether a port or a socket is in use, because the running agent may hold it.
fn check_client_addresses(config: &AgentConfig) -> Result<(), CliError> {
    let refuse = |address: &dyn Display, setting: &str, reason: &dyn Display| {
        let message = format!("cannot listen on {address} (the `{setting}` setting): {reason}");
        Err(CliError::new(
            ExitKind::Failed,
            message,
            "choose an address of this machine that the agent's user may use",
        ))
    };
    let mut taken = Vec::from_iter(config.gossip_listen_address.map(|listen| ("listen", listen)));
    let others = [("dns", config.dns_address), ("metrics", config.metrics_address)];
    let others = others.into_iter().filter_map(|(setting, address)| Some((setting, address?)));
    for (setting, address) in config.http_addresses().into_iter().chain(others) {
        if let Err(error) = try_address(address) {
            return refuse(&address, setting, &error);
        }
        if let Some((other, _)) = taken.iter().find(|(_, other)| address.port() != 0 && *other == address) {
            return refuse(&address, setting, &format_args!("`{other}` has the same address"));
        }
        taken.push((setting, address));
    }
    let Some(path) = &config.api_address.unix_socket else { return Ok(()) };
    check_socket_path(path).or_else(|error| refuse(&format_args!("unix:{}", path.display()), "api", &error))
}

fn check_socket_path(path: &Path) -> io::Result<()> {
    std::os::unix::net::SocketAddr::from_pathname(path)?;
    match path.symlink_metadata() {
        Ok(metadata) if metadata.file_type().is_socket() => Ok(()),
        Ok(_) => Err(io::Error::other("a file that is not a socket already exists at this path")),
        Err(_) => Ok(access(path.with_file_name("."), Access::WRITE_OK)?),
    }
}
