//! Starts the node with its restored instances, once a previous process has released what the agent needs.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tidings::internal::builder::{StartingNode, saved_seed_addresses, start_with_instances};
use tidings::{Builder, Error, Node};
use tidings_api::error::CliError;
use tidings_consul::DefinitionDirectory;
use tokio::time::{Instant, sleep};

use super::http_listener_setup::PORT_RETRY_INTERVAL;
use super::saved_addresses::SavedAddresses;
use super::{data_dir_lock, node_error_to_cli_error};
use crate::config::AgentConfig;
use crate::config::directory_owner::DirectoryOwner;
use crate::services::{ServiceRegistry, StartupInstances};

const NAME_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the node, and returns it with the service instances to register at startup.
///
/// While another process holds the node's name, its port or the data directory, this function retries until
/// `deadline`.
pub(super) async fn start_node(
    builder: Builder,
    config: &AgentConfig,
    definitions: &DefinitionDirectory,
    deadline: Instant,
) -> Result<(Node, StartupInstances), CliError> {
    if let Some(dir) = &config.data_dir {
        while let Err(error) = data_dir_lock::acquire(dir).await {
            if Instant::now() >= deadline {
                return Err(node_error_to_cli_error(&error));
            }
            tracing::info!("another process is using the data directory: waiting for that process to exit");
        }
    }
    let saved = SavedAddresses::load(config);
    let builder = saved_seed_addresses(builder, saved.seeds.clone());
    let mut is_state_full = false;
    let mut logged_obstacle = String::new();
    loop {
        let builder = match &config.advertise_address {
            Some(advertise) => builder.clone().advertise_one_of(saved.resolve(advertise).await?),
            None => builder.clone(),
        };
        // Read the saved instances again for each attempt, because a failed start may have changed them.
        let mut instances =
            StartupInstances::load(&config.services, config.data_dir.as_deref(), saved.dns_patience()).await;
        instances.load_restart_record(config.gossip_interval * config.patience_intervals);
        if is_state_full {
            instances.defer_publishing();
        }
        let restore = |node: &StartingNode<'_>| {
            instances.merge(node);
            instances.remove_undefined_consul_instances(definitions);
            instances.restrict_consul_checks(config.serves_consul(), config.allows_consul_scripts);
            if saved.has_node_moved(node.address()) {
                instances.forget_health_at_node_address();
            }
            instances.initial_registrations()
        };
        let error = match start_with_instances(builder, restore).await {
            Ok(node) => {
                record_owner(node.name().as_str(), config);
                return Ok((node, instances));
            }
            // The saved instances exceed the node's state limits. A crash can leave a saved instance whose
            // key the node was about to refuse.
            Err(Error::Write(_)) if !is_state_full => {
                is_state_full = true;
                continue;
            }
            Err(error) => error,
        };
        let Some((obstacle, delay)) = held_resource(&error).filter(|_| Instant::now() < deadline) else {
            return Err(node_error_to_cli_error(&error));
        };
        if obstacle != logged_obstacle {
            tracing::info!("another process is using {obstacle}: waiting for that process to exit");
            logged_obstacle = obstacle;
        }
        sleep(delay).await;
    }
}

fn record_owner(name: &str, config: &AgentConfig) {
    let Some(dir) = &config.data_dir else { return };
    if let Some(former_name) = config.previous_hostname.as_ref().filter(|former_name| *former_name != name) {
        tracing::warn!(
            "the hostname has changed, so the node {former_name} continues as {name}: if other agents report \
             {former_name} as unreachable or missing, run `tidings remove {former_name}` there"
        );
    }
    if let Err(error) = DirectoryOwner::new(name, config.name.is_none(), dir).save(dir) {
        tracing::warn!(%error, "cannot record the node's name in {}", dir.display());
    }
}

/// Keeps the node at the address for which the `advertise` setting stands.
pub(super) fn follow_advertised_address(node: &Node, registry: &Arc<ServiceRegistry>, config: &AgentConfig) {
    let Some(advertise) = config.advertise_address.clone() else { return };
    let registry = Arc::clone(registry);
    let correct = |address| async move { registry.correct_node_address(address).await };
    tokio::spawn(advertise.track_address_changes(node.clone(), correct));
}

/// Returns what another process holds according to `error`, and how long to wait before trying again.
fn held_resource(error: &Error) -> Option<(String, Duration)> {
    if let Error::NameTaken { there, .. } = error {
        Some((format!("this node's name at {there}"), NAME_RETRY_INTERVAL))
    } else if let Error::Bind { address, source } = error {
        (source.kind() == ErrorKind::AddrInUse).then(|| (address.to_string(), PORT_RETRY_INTERVAL))
    } else {
        matches!(error, Error::DataDirInUse { .. })
            .then(|| ("the data directory".to_owned(), NAME_RETRY_INTERVAL))
    }
}
