//! The settings that say which Cassandra cluster to observe.

pub(crate) mod seeds;

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use tidings_api::input::trim_and_unquote;

use crate::config::cassandra::seeds::CassandraSeed;

/// Which cluster to observe.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CassandraConfig {
    /// A node of the cluster, with its port for other nodes [default port: 7000]. May be given several times
    #[arg(long = "seed", value_name = "HOST[:PORT]", required = true, value_parser = CassandraSeed::parse)]
    pub(crate) seeds: Vec<CassandraSeed>,
    /// The name of the cluster, as `nodetool describecluster` prints it
    #[arg(long = "cluster", value_name = "NAME", default_value = "Test Cluster", value_parser = parse_cluster_name)]
    pub name: String,
    /// The partitioner of the cluster
    #[arg(long, value_name = "NAME", default_value = "Murmur3Partitioner", value_parser = parse_partitioner)]
    pub(crate) partitioner: String,
    /// Where to listen for the replies of the nodes. The default is a free port on the address that leads to the first seed
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen_address)]
    pub(crate) listen: Option<SocketAddr>,
    /// The address that the nodes send their replies to, if NAT hides the listen address from them. The port defaults to the
    /// listen port
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_advertise_address)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Whether an agent observes it.
    #[arg(skip)]
    pub(crate) is_of_agent: bool,
}

impl Default for CassandraConfig {
    /// That of an agent without one: there is nobody to ask.
    fn default() -> Self {
        let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
        let seeds = Vec::new();
        let name = "Test Cluster".to_owned();
        Self { seeds, name, partitioner, listen: None, advertise: None, is_of_agent: true }
    }
}

/// The port for other nodes, if none is given.
pub(crate) const DEFAULT_INTERNODE_PORT: u16 = 7000;

/// Reads an IP address, also one in IPv6 without a port and brackets.
fn parse_ip_address(text: &str, port: u16) -> Option<SocketAddr> {
    let bare = || text.parse::<IpAddr>().ok().map(|ip| (ip, port).into());
    tidings::config::parse_address(text, port).or_else(bare)
}

pub(crate) fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    parse_ip_address(trim_and_unquote(text), 0)
        .ok_or_else(|| "give an IP address of this machine, as 10.0.0.9 or 10.0.0.9:7000".to_owned())
}

pub(crate) fn parse_advertise_address(text: &str) -> Result<SocketAddr, String> {
    parse_ip_address(trim_and_unquote(text), 0)
        .filter(|address| !address.ip().is_unspecified() && !address.ip().is_multicast())
        .ok_or_else(|| {
            "give an IP address that the nodes can reach, such as 10.0.0.9 or 10.0.0.9:7400".to_owned()
        })
}

pub(crate) fn parse_cluster_name(text: &str) -> Result<String, String> {
    let fits = (1..=1_024).contains(&text.len());
    if fits { Ok(text.to_owned()) } else { Err("give 1 to 1024 bytes".to_owned()) }
}

/// The whole name of a partitioner's class. Short names are those of Cassandra's own.
pub(crate) fn parse_partitioner(text: &str) -> Result<String, String> {
    let text = trim_and_unquote(text);
    let fits = (1..=1_024).contains(&text.len()) && !text.contains(char::is_whitespace);
    if !fits {
        return Err("give the name of a class, as Murmur3Partitioner".to_owned());
    }
    Ok(if text.contains('.') { text.to_owned() } else { format!("org.apache.cassandra.dht.{text}") })
}

impl CassandraConfig {
    /// One of these settings, as its user gives it: a flag of the command, or a key in the agent's file.
    pub(crate) fn setting_display_name(&self, name: &str) -> String {
        if self.is_of_agent { format!("`cassandra.{name}`") } else { format!("--{name}") }
    }
}
