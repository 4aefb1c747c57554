//! The configuration of an agent. Flags count before variables, these before the file, and this before the defaults.
//!
//! [`SETTINGS`](settings::SETTINGS) is the one list: flags, variables, keys of the file, their help and
//! `tidings config show` all come from it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tidings::{Encryption, Mode, NodeName, RumorSpread};
use tidings_api::address::Served;
use tidings_api::failure::{Exit, Failure};
use tidings_core::Config;

use crate::config::token_scope::TokenFor;
use crate::log::LogFormat;
use crate::services::Own;

pub use layers::{Flags, Origin, Settings};
pub(crate) use places::Place;

#[cfg(feature = "cassandra")]
pub mod cassandra;
mod clean;
pub mod layers;
mod places;
pub mod settings;
pub(crate) mod token_scope;
mod units;

/// What an agent runs with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentConfig {
    pub name: Option<String>,
    /// `None` stands for the address from which this machine reaches the first seed that is on another one.
    pub listen: Option<SocketAddr>,
    pub advertise: Option<Place>,
    pub seeds: Vec<String>,
    pub neighbours: Vec<String>,
    pub api: Served,
    /// The names under which the API is served, beside IP addresses and localhost.
    pub api_hosts: Vec<String>,
    /// The file with the tokens of the API. `None` if no request needs one.
    pub api_token_file: Option<PathBuf>,
    pub api_token_for: TokenFor,
    /// The certificate of the API, and its private key. `None` if the agent speaks plain HTTP.
    pub api_cert: Option<PathBuf>,
    pub api_key: Option<PathBuf>,
    /// Whether the API has a page for people.
    pub ui: bool,
    pub cluster: String,
    /// The file with the keys that encrypt what goes between nodes, and whether to use them.
    pub key_file: Option<PathBuf>,
    pub encryption: Encryption,
    pub data_dir: Option<PathBuf>,
    /// Where DNS is served. `None` if it is not.
    pub dns: Option<SocketAddr>,
    pub zone: Option<String>,
    /// How many keys the node owns, in proportion to the weights of the others.
    pub weight: u16,
    /// The instances of services that the file names.
    pub services: Vec<Own>,
    /// The Cassandra cluster to observe. Without seeds, there is none.
    #[cfg(feature = "cassandra")]
    pub cassandra: cassandra::Cluster,
    /// Where Consul's API is served, and which datacentre it tells. `None` if it is not served.
    #[cfg(feature = "consul")]
    pub consul: Option<SocketAddr>,
    #[cfg(feature = "consul")]
    pub consul_datacenter: String,
    pub renamed_from: Option<String>,
    /// How long the agent waits at its start while another process has the name.
    pub wait_for_name: Duration,
    pub interval: Duration,
    pub mode: Mode,
    pub fanout: usize,
    pub rumors: RumorSpread,
    pub hold: Duration,
    pub rumor_datagrams: u32,
    pub rumor_bytes: u32,
    /// How long messages are kept, and how many keys and bytes they may take.
    pub retention: Duration,
    pub topic_keys: usize,
    pub topic_bytes: usize,
    /// How many datagrams and bytes rumors about messages may take in a second.
    pub topic_datagrams: u32,
    pub topic_rate: u32,
    pub flow_control: bool,
    pub patience: u32,
    pub datagram: usize,
    pub max_keys: usize,
    pub max_bytes: usize,
    pub grace: Duration,
    pub forget_after: Duration,
    pub allow_requests: Vec<String>,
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
            api: Served { address: Some((Ipv4Addr::LOCALHOST, 8435).into()), socket: None },
            api_hosts: Vec::new(),
            api_token_file: None,
            api_token_for: TokenFor::default(),
            api_cert: None,
            api_key: None,
            ui: true,
            cluster: library.cluster,
            key_file: None,
            encryption: Encryption::On,
            data_dir: None,
            dns: None,
            zone: None,
            weight: 1,
            services: Vec::new(),
            #[cfg(feature = "cassandra")]
            cassandra: cassandra::Cluster::default(),
            #[cfg(feature = "consul")]
            consul: None,
            #[cfg(feature = "consul")]
            consul_datacenter: "dc1".to_owned(),
            renamed_from: None,
            wait_for_name: Duration::ZERO,
            interval: library.interval,
            mode: library.mode,
            fanout: library.fanout,
            rumors: library.mongering,
            hold: library.hold,
            rumor_datagrams: library.rumor_datagrams,
            rumor_bytes: library.rumor_bytes,
            retention: library.retention,
            topic_keys: library.topic_keys,
            topic_bytes: library.topic_bytes,
            topic_datagrams: library.topic_datagrams,
            topic_rate: library.topic_rate,
            flow_control: library.flow_control,
            patience: library.patience,
            datagram: library.datagram,
            max_keys: library.max_keys,
            max_bytes: library.max_bytes,
            grace: library.grace,
            forget_after: library.forget_after,
            allow_requests: Vec::new(),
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
        return self.consul.is_some();
        #[cfg(not(feature = "consul"))]
        false
    }

    /// The keys of the settings that differ from those of `other`.
    pub(crate) fn differs_in(&self, other: &Self) -> Vec<&'static str> {
        let differ = |setting: &&settings::Setting| (setting.show)(self) != (setting.show)(other);
        settings::SETTINGS.iter().filter(differ).map(|setting| setting.key).collect()
    }

    /// Checks what no setting can check alone. Returns the name of the node.
    pub fn check(&self) -> Result<String, Failure> {
        let refuse = |fact: String, fix: &str| Failure::new(Exit::Usage, fact, fix);
        let Some(name) = self.name.clone().or_else(name_of_host) else {
            let fix = "give it by --name, by TIDINGS_NAME, or as `name` in the file of --config";
            let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
            return Err(refuse(
                format!("the node has no name, and that of this host, {host:?}, can't be one"),
                fix,
            ));
        };
        let told = match &self.advertise {
            Some(Place::At(address)) => Some(*address),
            Some(Place::Named { .. }) => None,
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
            return Err(refuse(both.to_string(), &both.fix().unwrap_or_default()));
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
        if self.api_token_for == TokenFor::All && self.api_token_file.is_none() {
            let fix = "name a file with a token by api_token_file, or leave api_token_for out";
            return Err(refuse("api_token_for is all, and there is no api_token_file".to_owned(), fix));
        }
        Ok(name)
    }
}

/// The name of this host, if a node can have it. `localhost` is the name of all hosts, so no node has it.
pub(crate) fn name_of_host() -> Option<String> {
    let host = rustix::system::uname().nodename().to_str().ok()?.to_owned();
    let is_of_all = host == "localhost" || host.starts_with("localhost.");
    NodeName::new(&host).ok().filter(|_| !is_of_all).map(|name| name.to_string())
}
