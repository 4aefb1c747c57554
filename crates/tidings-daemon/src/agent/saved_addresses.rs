//! The file `addresses`, which tells the next start where the node was, and what DNS last answered.
//!
//! It is written when the agent starts and when it stops. Without it, a start waits for DNS, and assumes that the
//! node has not moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::Node;
use tidings_api::error::CliError;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::config::{AdvertiseAddress, AgentConfig};
use crate::durable_fs::replace_atomically;

const FILE_NAME: &str = "addresses";
/// How long DNS may be silent before a saved answer is used.
const DNS_PATIENCE: Duration = Duration::from_millis(200);
const SAVE_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedAddresses {
    /// The IP address that the node advertised.
    node: Option<IpAddr>,
    /// The setting `advertise` that led to it.
    advertise: Option<String>,
    machine: BTreeSet<IpAddr>,
    pub(super) seeds: BTreeMap<String, Vec<SocketAddr>>,
}

impl SavedAddresses {
    /// Reads the file. If the machine's addresses have changed, the answers may be those of another network, and
    /// only the node's address is kept.
    pub(super) fn load(config: &AgentConfig) -> Self {
        let bytes = config.data_dir.as_ref().and_then(|dir| fs::read(dir.join(FILE_NAME)).ok());
        let saved: Self = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        if saved.machine == machine_addresses() {
            saved
        } else {
            Self { node: saved.node, ..Self::default() }
        }
    }

    pub(super) async fn save(node: &Node, config: &AgentConfig) {
        let (Some(dir), Ok(seeds)) = (&config.data_dir, node.seeds().await) else { return };
        let resolved = seeds.into_iter().filter(|contact| !contact.addresses.is_empty());
        let addresses = Self {
            node: Some(node.address().ip()),
            advertise: config.advertise_address.as_ref().map(ToString::to_string),
            machine: machine_addresses(),
            seeds: resolved.map(|contact| (contact.seed, contact.addresses)).collect(),
        };
        let json = serde_json::to_vec(&addresses).expect("text and numbers are JSON");
        let path = dir.join(FILE_NAME);
        let write = move || {
            if fs::read(&path).is_ok_and(|old| old == json) {
                Ok(())
            } else {
                replace_atomically(&path, &json)
            }
        };
        // The node's status already reports a failing disk.
        let _ = timeout(SAVE_TIMEOUT, spawn_blocking(write)).await;
    }

    pub(super) fn has_node_moved(&self, address: SocketAddr) -> bool {
        self.node.is_some_and(|ip| ip != address.ip())
    }

    /// Returns how long to wait for DNS before using a saved answer.
    pub(super) fn dns_patience(&self) -> Duration {
        if self.machine.is_empty() { Duration::MAX } else { DNS_PATIENCE }
    }

    /// Returns the address that the name in `advertise` led to in the previous run.
    pub(super) fn previous_answer(&self, advertise: &AdvertiseAddress) -> Option<SocketAddr> {
        let AdvertiseAddress::InterfaceOrHost { port, .. } = advertise else { return None };
        let ip = self.node.filter(|_| self.advertise == Some(advertise.to_string()))?;
        Some(SocketAddr::new(ip, *port))
    }

    pub(super) async fn resolve(&self, advertise: &AdvertiseAddress) -> Result<Vec<SocketAddr>, CliError> {
        let Some(saved) = self.previous_answer(advertise) else {
            return advertise.wait_until_resolved().await;
        };
        Ok(resolve_briefly(advertise).await.unwrap_or_else(|| {
            let ip = saved.ip();
            tracing::warn!(
                "{advertise} (the `advertise` setting) does not resolve yet, so the node keeps the address {ip}"
            );
            vec![saved]
        }))
    }
}

/// Resolves `advertise` for a node that has a previous answer to fall back on.
pub(super) async fn resolve_briefly(advertise: &AdvertiseAddress) -> Option<Vec<SocketAddr>> {
    let addresses = timeout(DNS_PATIENCE, advertise.resolve_once()).await.ok()?.ok()?;
    (!addresses.is_empty()).then_some(addresses)
}

/// Link-local addresses are left out, because they come and go with containers.
fn machine_addresses() -> BTreeSet<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.iter().filter(|interface| !interface.is_link_local()).map(if_addrs::Interface::ip).collect()
}
