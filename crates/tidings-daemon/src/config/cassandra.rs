//! The settings that select the Cassandra cluster to observe.
//!
//! The same struct serves as the flags of `tidings cassandra` and as the `[cassandra]` table of the agent's
//! configuration.

pub(crate) mod seeds;

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use tidings_api::user_input::trim_and_unquote;

use crate::config::cassandra::seeds::CassandraSeed;

/// Which cluster to observe.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CassandraConfig {
    /// The address of a Cassandra node to contact first. The port is Cassandra's internode port
    /// (storage_port), 7000 by default. Repeat the flag for several nodes
    #[arg(long = "seed", value_name = "HOST[:PORT]", required = true, value_parser = CassandraSeed::parse)]
    pub(crate) seeds: Vec<CassandraSeed>,
    /// The name of the Cassandra cluster, as `nodetool describecluster` prints it
    #[arg(long = "cluster", value_name = "NAME", default_value = "Test Cluster", value_parser = parse_cluster_name)]
    pub name: String,
    /// The partitioner class of the Cassandra cluster, as `nodetool describecluster` prints it
    #[arg(long, value_name = "NAME", default_value = "Murmur3Partitioner", value_parser = parse_partitioner)]
    pub(crate) partitioner: String,
    /// The local address on which this command accepts connections from Cassandra nodes, which connect back
    /// to send their replies. Defaults to a free port on the IP address that this machine uses to reach the
    /// first --seed
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_listen_address)]
    pub(crate) listen: Option<SocketAddr>,
    /// The address to which Cassandra nodes send their replies. Set this if NAT prevents them from reaching
    /// this command at the --listen address. The port defaults to the --listen port
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_advertise_address)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Whether these settings come from the agent's configuration rather than from the flags of
    /// `tidings cassandra`. Error messages name the settings accordingly.
    #[arg(skip)]
    pub(crate) is_of_agent: bool,
}

impl Default for CassandraConfig {
    /// Returns the settings of an agent that observes no cluster: there are no seeds.
    fn default() -> Self {
        let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
        let seeds = Vec::new();
        let name = "Test Cluster".to_owned();
        Self { seeds, name, partitioner, listen: None, advertise: None, is_of_agent: true }
    }
}

/// Cassandra's default `storage_port`, used for seeds that are given without a port.
pub(crate) const DEFAULT_INTERNODE_PORT: u16 = 7000;

/// Parses an IP address with an optional port. An IPv6 address without a port needs no brackets.
fn parse_ip_address(text: &str, default_port: u16) -> Option<SocketAddr> {
    let parse_without_port = || text.parse::<IpAddr>().ok().map(|ip| (ip, default_port).into());
    tidings::config::parse_address(text, default_port).or_else(parse_without_port)
}

pub(crate) fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    parse_ip_address(trim_and_unquote(text), 0)
        .ok_or_else(|| "use an IP address of this machine, such as 10.0.0.9 or 10.0.0.9:7000".to_owned())
}

pub(crate) fn parse_advertise_address(text: &str) -> Result<SocketAddr, String> {
    parse_ip_address(trim_and_unquote(text), 0)
        .filter(|address| !address.ip().is_unspecified() && !address.ip().is_multicast())
        .ok_or_else(|| {
            "use an IP address that the Cassandra nodes can reach, such as 10.0.0.9 or 10.0.0.9:7400"
                .to_owned()
        })
}

pub(crate) fn parse_cluster_name(text: &str) -> Result<String, String> {
    let is_valid = (1..=1_024).contains(&text.len());
    if is_valid { Ok(text.to_owned()) } else { Err("use a cluster name of 1 to 1024 bytes".to_owned()) }
}

/// Parses a partitioner into its fully qualified class name. A name without a package refers to one of
/// Cassandra's built-in partitioners.
pub(crate) fn parse_partitioner(text: &str) -> Result<String, String> {
    let text = trim_and_unquote(text);
    let is_valid = (1..=1_024).contains(&text.len()) && !text.contains(char::is_whitespace);
    if !is_valid {
        return Err("use the partitioner's class name, such as Murmur3Partitioner".to_owned());
    }
    Ok(if text.contains('.') { text.to_owned() } else { format!("org.apache.cassandra.dht.{text}") })
}

impl CassandraConfig {
    /// Returns the name of a setting as the user writes it, for error messages: a key in the agent's file, or
    /// a flag of `tidings cassandra`.
    pub(crate) fn setting_display_name(&self, name: &str) -> String {
        if self.is_of_agent { format!("`cassandra.{name}`") } else { format!("--{name}") }
    }
}
