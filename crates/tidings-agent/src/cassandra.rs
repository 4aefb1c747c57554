//! The Cassandra observer: `tidings cassandra`, and the nodes of a cluster as service instances and metrics.
//!
//! The protocol is in the crate `tidings-cassandra`. The [`driver`] runs it over the [`transport`], and [`status`], [`watch`]
//! and the agent's [`bridge`] present what it finds.

use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};

use clap::{Args, Subcommand};
use tidings::Node;
use tidings_cassandra::Member;

use crate::cassandra::driver::Driver;
pub(crate) use crate::cassandra::seeds::Seed;
use crate::config::{AgentConfig, clean_text};
use crate::failure::Failure;
use crate::text::visible;
use crate::{agent, limits};

mod bridge;
mod diagnosis;
mod driver;
pub(crate) mod metrics;
#[cfg(test)]
mod mock;
mod seeds;
mod status;
mod transport;
mod watch;

/// What there is to do with a Cassandra cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum CassandraCommand {
    /// List the nodes of a Cassandra cluster, and what they disagree about
    ///
    /// Polls each node over gossip, without joining the cluster. The table has the format of `nodetool status`.
    Status(status::StatusArgs),
    /// Print the nodes of a Cassandra cluster, and then each change until interrupted
    ///
    /// Polls a node about once a second over gossip, without joining the cluster. It reconnects by itself.
    Watch(watch::WatchArgs),
}

/// `tidings cassandra`.
pub(crate) fn run(command: &CassandraCommand) -> Result<(), Failure> {
    // `status` holds two connections for each node.
    limits::raise_open_files();
    let runtime = agent::runtime(1)?;
    let result = match command {
        CassandraCommand::Status(args) => runtime.block_on(status::run(args)),
        CassandraCommand::Watch(args) => runtime.block_on(watch::run(args)),
    };
    // A name lookup may still be blocking a thread.
    runtime.shutdown_background();
    result
}

/// Connects a command to the cluster, and warns on stderr about seeds that do not resolve.
async fn connect(cluster: &Cluster) -> Result<Driver, Failure> {
    let driver = Driver::connect(cluster).await?;
    for error in driver.lookup_errors() {
        // With stderr closed there is nobody to warn.
        let _ = writeln!(io::stderr(), "warning: {}", visible(error));
    }
    Ok(driver)
}

/// Begins to observe the cluster in the agent's configuration, if there is one. The task ends when `node` stops.
///
/// Call this before the agent answers lookups, so that none of them denies that the service exists.
pub(crate) async fn begin(node: &Node, config: &AgentConfig) {
    if !config.cassandra.seeds.is_empty() {
        // If this fails, the bridge tries again and reports the error.
        let _ = bridge::set_pending(node, true).await;
        tokio::spawn(bridge::run(node.clone(), config.cassandra.clone()));
    }
}

/// Which cluster to observe.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct Cluster {
    /// A node of the cluster, with its port for other nodes [default port: 7000]. May be given several times
    #[arg(long = "seed", value_name = "HOST[:PORT]", required = true, value_parser = Seed::read)]
    pub(crate) seeds: Vec<Seed>,
    /// The name of the cluster, as `nodetool describecluster` prints it
    #[arg(long = "cluster", value_name = "NAME", default_value = "Test Cluster", value_parser = cluster_name)]
    pub(crate) name: String,
    /// The partitioner of the cluster
    #[arg(long, value_name = "NAME", default_value = "Murmur3Partitioner", value_parser = partitioner)]
    pub(crate) partitioner: String,
    /// Where to listen for the replies of the nodes. The default is a free port on the address that leads to the first seed
    #[arg(long, value_name = "IP[:PORT]", value_parser = listened_on)]
    pub(crate) listen: Option<SocketAddr>,
    /// The address that the nodes send their replies to, if NAT hides the listen address from them. The port defaults to the
    /// listen port
    #[arg(long, value_name = "IP[:PORT]", value_parser = advertised_address)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Whether an agent observes it.
    #[arg(skip)]
    is_of_agent: bool,
}

impl Default for Cluster {
    /// That of an agent without one: there is nobody to ask.
    fn default() -> Self {
        let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
        let (seeds, name) = (Vec::new(), "Test Cluster".to_owned());
        Self { seeds, name, partitioner, listen: None, advertise: None, is_of_agent: true }
    }
}

/// The port for other nodes, if none is given.
const PORT: u16 = 7000;

/// Reads an IP address, also one in IPv6 without a port and brackets.
fn address(text: &str, port: u16) -> Option<SocketAddr> {
    let bare = || text.parse::<IpAddr>().ok().map(|ip| (ip, port).into());
    tidings::read_address(text, port).or_else(bare)
}

pub(crate) fn listened_on(text: &str) -> Result<SocketAddr, String> {
    address(clean_text(text), 0)
        .ok_or_else(|| "give an IP address of this machine, as 10.0.0.9 or 10.0.0.9:7000".to_owned())
}

pub(crate) fn advertised_address(text: &str) -> Result<SocketAddr, String> {
    address(clean_text(text), 0)
        .filter(|address| !address.ip().is_unspecified() && !address.ip().is_multicast())
        .ok_or_else(|| {
            "give an IP address that the nodes can reach, such as 10.0.0.9 or 10.0.0.9:7400".to_owned()
        })
}

pub(crate) fn cluster_name(text: &str) -> Result<String, String> {
    let fits = (1..=1_024).contains(&text.len());
    if fits { Ok(text.to_owned()) } else { Err("give 1 to 1024 bytes".to_owned()) }
}

/// The whole name of a partitioner's class. Short names are those of Cassandra's own.
pub(crate) fn partitioner(text: &str) -> Result<String, String> {
    let text = clean_text(text);
    let fits = (1..=1_024).contains(&text.len()) && !text.contains(char::is_whitespace);
    if !fits {
        return Err("give the name of a class, as Murmur3Partitioner".to_owned());
    }
    Ok(if text.contains('.') { text.to_owned() } else { format!("org.apache.cassandra.dht.{text}") })
}

impl Cluster {
    /// One of these settings, as its user gives it: a flag of the command, or a key in the agent's file.
    fn setting(&self, name: &str) -> String {
        if self.is_of_agent { format!("`cassandra.{name}`") } else { format!("--{name}") }
    }
}

/// A node as Cassandra names it: without the port, if that is the usual one.
fn name_of(node: &SocketAddr) -> String {
    if node.port() == PORT { node.ip().to_string() } else { node.to_string() }
}

/// What a member told, made safe for a terminal.
fn told(member: &Member, number: i32) -> Option<String> {
    member.value(number).map(|text| visible(&text))
}
