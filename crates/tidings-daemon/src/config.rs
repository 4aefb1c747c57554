//! The configuration of an agent. Flags count before variables, these before the file, and this before the defaults.
//!
//! [`SETTINGS`](settings::SETTINGS) is the one list: flags, variables, keys of the file, their help and
//! `tidings config show` all come from it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tidings::NodeName;
use tidings::config::{Mode, RumorSpread};
use tidings::diagnostics::Encryption;
use tidings_api::address::ApiAddress;
use tidings_api::error::{CliError, ExitKind};
use tidings_core::Config;

use crate::config::token_scope::TokenScope;
use crate::log::LogFormat;
use crate::services::LocalInstance;

pub(crate) use advertise::AdvertiseAddress;
pub use layers::{AgentFlags, ResolvedConfig, SettingOrigin};

mod advertise;
#[cfg(feature = "cassandra")]
pub mod cassandra;
pub mod layers;
mod normalise;
pub mod settings;
pub(crate) mod token_scope;
mod units;

/// What an agent runs with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentConfig {
    pub name: Option<String>,
    /// `None` stands for the address from which this machine reaches the first seed that is on another one.
    pub listen: Option<SocketAddr>,
    pub advertise: Option<AdvertiseAddress>,
    pub seeds: Vec<String>,
    pub neighbours: Vec<String>,
    pub api: ApiAddress,
    /// The names under which the API is served, beside IP addresses and localhost.
    pub api_hosts: Vec<String>,
    /// The file with the tokens of the API. `None` if no request needs one.
    pub api_token_file: Option<PathBuf>,
    pub api_token_scope: TokenScope,
    /// The certificate of the API, and its private key. `None` if the agent speaks plain HTTP.
    pub api_cert: Option<PathBuf>,
    pub api_key: Option<PathBuf>,
    /// Whether the API has a page for people.
    pub is_ui_enabled: bool,
    pub cluster: String,
    /// The file with the keys that encrypt what goes between nodes, and whether to use them.
    pub key_file: Option<PathBuf>,
    pub encryption: Encryption,
    pub data_dir: Option<PathBuf>,
    /// Where DNS is served. `None` if it is not.
    pub dns_address: Option<SocketAddr>,
    pub zone: Option<String>,
    /// How many keys the node owns, in proportion to the weights of the others.
    pub weight: u16,
    /// The instances of services that the file names.
    pub services: Vec<LocalInstance>,
    /// The Cassandra cluster to observe. Without seeds, there is none.
    #[cfg(feature = "cassandra")]
    pub cassandra: cassandra::CassandraConfig,
    /// Where Consul's API is served, and which datacentre it tells. `None` if it is not served.
    #[cfg(feature = "consul")]
    pub consul_address: Option<SocketAddr>,
    #[cfg(feature = "consul")]
    pub consul_datacenter: String,
    pub renamed_from: Option<String>,
    /// How long the agent waits at its start while another process has the name.
    pub name_conflict_timeout: Duration,
    pub gossip_interval: Duration,
    pub gossip_mode: Mode,
    pub fanout: usize,
    pub rumor_spread: RumorSpread,
    pub write_batch_delay: Duration,
    pub rumor_datagrams_per_second: u32,
    pub rumor_bytes_per_second: u32,
    /// How long messages are kept, and how many keys and bytes they may take.
    pub topic_retention: Duration,
    pub max_topic_keys: usize,
    pub max_topic_bytes: usize,
    /// How many datagrams and bytes rumors about messages may take in a second.
    pub topic_datagrams_per_second: u32,
    pub topic_bytes_per_second: u32,
    pub flow_control: bool,
    pub patience: u32,
    pub max_datagram_bytes: usize,
    pub max_keys: usize,
    pub max_bytes: usize,
    pub tombstone_grace: Duration,
    pub forget_after: Duration,
    pub remote_write_patterns: Vec<String>,
    /// After how long a node says that it is ready, although no seed has answered. `None` stands for never.
    pub ready_alone_after: Option<Duration>,
    /// What is logged: a level, or a filter.
    pub log_level: String,
    pub log_format: LogFormat,
}

impl Default for AgentConfig {
    /// Defaults that fit a single machine and any network. Those for gossip are the defaults of [`Config`], which gives
    /// the reasons for them.
    fn default() -> Self {
        let library = Config::new("tidings");
        Self {
            name: None,
            listen: None,
            advertise: None,
            seeds: Vec::new(),
            neighbours: Vec::new(),
            // The API asks for no token unless the user says so. So other machines reach it only if the user says that, too.
            api: ApiAddress { address: Some((Ipv4Addr::LOCALHOST, 8435).into()), unix_socket: None },
            api_hosts: Vec::new(),
            api_token_file: None,
            api_token_scope: TokenScope::default(),
            api_cert: None,
            api_key: None,
            is_ui_enabled: true,
            cluster: library.cluster,
            key_file: None,
            encryption: Encryption::On,
            data_dir: None,
            dns_address: None,
            zone: None,
            weight: 1,
            services: Vec::new(),
            #[cfg(feature = "cassandra")]
            cassandra: cassandra::CassandraConfig::default(),
            #[cfg(feature = "consul")]
            consul_address: None,
            #[cfg(feature = "consul")]
            consul_datacenter: "dc1".to_owned(),
            renamed_from: None,
            name_conflict_timeout: Duration::ZERO,
            gossip_interval: library.interval,
            gossip_mode: library.mode,
            fanout: library.fanout,
            rumor_spread: library.mongering,
            write_batch_delay: library.hold,
            rumor_datagrams_per_second: library.rumor_datagrams,
            rumor_bytes_per_second: library.rumor_bytes,
            topic_retention: library.retention,
            max_topic_keys: library.topic_keys,
            max_topic_bytes: library.topic_bytes,
            topic_datagrams_per_second: library.topic_datagrams,
            topic_bytes_per_second: library.topic_rate,
            flow_control: library.flow_control,
            patience: library.patience,
            max_datagram_bytes: library.datagram,
            max_keys: library.max_keys,
            max_bytes: library.max_bytes,
            tombstone_grace: library.grace,
            forget_after: library.forget_after,
            remote_write_patterns: Vec::new(),
            ready_alone_after: Some(Duration::from_secs(30)),
            log_level: "info".to_owned(),
            log_format: LogFormat::default(),
        }
    }
}

impl AgentConfig {
    /// Returns whether the agent serves Consul's API.
    pub(crate) fn serves_consul(&self) -> bool {
        #[cfg(feature = "consul")]
        return self.consul_address.is_some();
        #[cfg(not(feature = "consul"))]
        false
    }

    /// The keys of the settings that differ from those of `other`.
    pub(crate) fn changed_settings(&self, other: &Self) -> Vec<&'static str> {
        let differ = |setting: &&settings::SettingSpec| (setting.to_json)(self) != (setting.to_json)(other);
        settings::SETTINGS.iter().filter(differ).map(|setting| setting.key).collect()
    }

    /// Checks what no setting can check alone. Returns the name of the node.
    pub fn validate(&self) -> Result<String, CliError> {
        let refuse = |fact: String, fix: &str| CliError::new(ExitKind::Usage, fact, fix);
        let Some(name) = self.name.clone().or_else(node_name_from_hostname) else {
            let fix = "give it by --name, by TIDINGS_NAME, or as `name` in the file of --config";
            let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
            return Err(refuse(
                format!("the node has no name, and that of this host, {host:?}, can't be one"),
                fix,
            ));
        };
        let told = match &self.advertise {
            Some(AdvertiseAddress::Literal(address)) => Some(*address),
            Some(AdvertiseAddress::InterfaceOrHost { .. }) => None,
            None => self.listen,
        };
        if let Some(address) =
            told.filter(|address| address.ip().is_unspecified() || address.ip().is_multicast())
        {
            let fix = "give one that they can send to by --advertise, TIDINGS_ADVERTISE or `advertise`";
            return Err(refuse(format!("no other node can reach this one at {address}"), fix));
        }
        if !self.seeds.is_empty() && !self.neighbours.is_empty() {
            let both = tidings::Error::SeedsAndNeighbours;
            return Err(refuse(both.to_string(), &both.suggested_fix().unwrap_or_default()));
        }
        match (&self.api_cert, &self.api_key) {
            (Some(_), None) => {
                return Err(refuse(
                    "api_cert is given without api_key".to_owned(),
                    "name the file with the private key of the certificate, too",
                ));
            }
            (None, Some(_)) => {
                return Err(refuse(
                    "api_key is given without api_cert".to_owned(),
                    "name the file with the certificate of the key, too",
                ));
            }
            _ => {}
        }
        if self.api_token_scope == TokenScope::All && self.api_token_file.is_none() {
            let fix = "name a file with a token by api_token_file, or leave api_token_for out";
            return Err(refuse("api_token_for is all, and there is no api_token_file".to_owned(), fix));
        }
        Ok(name)
    }
}

/// The name of this host, if a node can have it. `localhost` is the name of all hosts, so no node has it.
pub(crate) fn node_name_from_hostname() -> Option<String> {
    let host = rustix::system::uname().nodename().to_str().ok()?.to_owned();
    let is_of_all = host == "localhost" || host.starts_with("localhost.");
    NodeName::new(&host).ok().filter(|_| !is_of_all).map(|name| name.to_string())
}
