//! Defines the command line for clap: every command and its flags.
//!
//! The doc comments on commands and flags are the text of `--help`, the manual pages and
//! `docs/reference/commands.md`. `main.rs` dispatches the parsed command.

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};
use clap_complete::Shell;
use tidings::services::BalancingStrategy;
use tidings_cli::client::ClientArgs;
use tidings_cli::commands::counter::CounterCommand;
use tidings_cli::commands::join::JoinArgs;
use tidings_cli::commands::keyring::KeyringCommand;
use tidings_cli::commands::kv::{KeyLifetimeArgs, StateArgs, WriteArgs};
use tidings_cli::commands::maintenance::MaintenanceArgs;
use tidings_cli::commands::members::filter::MemberFilter;
use tidings_cli::commands::pubsub::{PublishArgs, QueryArgs, SubscribeArgs};
use tidings_cli::commands::services::{ServiceCommand, ServicesArgs, parse_service_name};
use tidings_cli::commands::shared::SharedCommand;
use tidings_cli::commands::timeline::TimelineArgs;
use tidings_cli::commands::trace::TraceArgs;
use tidings_cli::commands::wait::WaitArgs;
use tidings_cli::commands::watch::WatchArgs;
use tidings_cli::output::OutputArgs;
use tidings_daemon::config::AgentFlags;

use crate::config_command::ConfigCommand;
use crate::demo::DemoArgs;

#[cfg(feature = "cassandra")]
use crate::cassandra::CassandraCommand;
#[cfg(feature = "sim")]
use crate::sim::SimCommand;

#[cfg(not(all(feature = "cassandra", feature = "sim")))]
pub(crate) mod disabled_feature_command;
pub(crate) mod escape_tip;
pub(crate) mod habits;
pub(crate) mod lookalike_tip;

/// Service discovery, shared keys, messages and counters for a cluster of equal nodes, over gossip.
#[derive(Debug, Parser)]
#[command(
    name = "tidings",
    version,
    max_term_width = 100,
    after_help = "Exit codes: 0 success, 1 no (such as a missing key), 2 usage error, 3 agent unreachable,\n\
                  4 timed out, 5 token refused, 6 the agent cannot know or is out of order.\n\
                  New to Tidings? Run `tidings demo`."
)]
pub(crate) struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level subcommands of `tidings`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a small demo cluster on this machine, with commentary
    Demo(DemoArgs),
    /// Run the agent: a cluster node with an HTTP API
    ///
    /// To form a cluster, start the first agent with --listen set to its machine's IP address. Start every
    /// other agent with --seed set to that same address. An agent started with neither flag listens on
    /// loopback only, so other machines cannot join it.
    ///
    /// Flags override TIDINGS_* environment variables, which override the configuration file (--config).
    /// Empty variables are ignored. Run `tidings config show` to see the resulting settings.
    Agent(AgentFlags),
    /// Diagnose why this machine cannot connect to the cluster
    ///
    /// Accepts the same flags as `tidings agent`, but does not start an agent. Probes each seed over UDP and
    /// TCP, and reports each problem with a suggested fix. You can run this command whether or not the agent
    /// is running. Exits with code 1 if it finds a problem.
    Doctor {
        #[command(flatten)]
        flags: AgentFlags,
        /// Verify the running agent's HTTPS certificate against the CA certificates in this PEM file
        #[arg(long, value_name = "FILE", env = "TIDINGS_API_CA", value_hint = clap::ValueHint::FilePath)]
        api_ca: Option<String>,
        #[command(flatten)]
        output_args: OutputArgs,
    },
    /// List the nodes in the cluster and their states
    Members {
        #[command(flatten)]
        filter: MemberFilter,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Show a node's state changes in the last 24 hours, and the reason for each
    Why {
        /// The node name
        node: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// List recent changes in node states, service health and shared keys
    Timeline(TimelineArgs),
    /// Compare the member lists of all nodes, to find partitions or lag
    Views {
        /// Show the member list of this one node, and the updates from other nodes that it has not received
        /// yet
        node: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Write a key and measure how long it takes to reach each node
    Trace(TraceArgs),
    /// List the keys and values of all nodes
    State(StateArgs),
    /// Print the value of a key
    #[command(allow_missing_positional = true)]
    Get {
        /// The node that wrote the key (each node has its own set of keys). Defaults to this node, which you
        /// can also write as `@self`
        owner: Option<String>,
        /// The name of the key
        key: String,
        /// The same as OWNER
        #[arg(long = "owner", id = "owner_flag", value_name = "NODE", conflicts_with = "owner")]
        owner_flag: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Write a key on this node, or on another node with --owner
    Set {
        /// The name of the key (1 to 256 bytes)
        key: String,
        /// The value to write, or `-` to read it from stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        lifetime_args: KeyLifetimeArgs,
        #[command(flatten)]
        write_args: WriteArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Delete a key on this node, or on another node with --owner
    Delete {
        /// The name of the key
        key: String,
        #[command(flatten)]
        write_args: WriteArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the current nodes and keys, then each change as it happens
    Watch(WatchArgs),
    /// List the topics that messages have been published to
    Topics {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Publish a message to all subscribers of a topic
    Publish(PublishArgs),
    /// Subscribe to a topic and print its messages as they arrive
    ///
    /// Each message is printed once. Messages from the same publisher appear in the order in which they were
    /// published. If any messages were missed, a line in the output reports the gap.
    Subscribe(SubscribeArgs),
    /// Send a query to all subscribers of a topic and print their replies
    Query(QueryArgs),
    /// Show this node's health and a summary of the cluster's services
    Status {
        /// Exit with code 1 if this node reports a problem, such as an unreachable peer or a failing
        /// service instance on this node. Failing instances on other nodes do not count
        #[arg(long)]
        check: bool,
        /// Also print gossip statistics, and when each seed last replied
        #[arg(long)]
        verbose: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Read and write keys that belong to the cluster, such as feature flags
    #[command(subcommand)]
    Shared(SharedCommand),
    /// Count across the cluster, for example to limit or unblock a client
    #[command(subcommand)]
    Counter(CounterCommand),
    /// Manage the encryption keys that protect gossip traffic
    #[command(subcommand)]
    Keyring(KeyringCommand),
    /// Register and manage service instances on this node
    #[command(subcommand)]
    Service(ServiceCommand),
    /// List the service instances on all nodes, with their health
    Services(ServicesArgs),
    /// Take all of this node's instances out of service, or put them back
    ///
    /// Maintenance also covers instances that are registered later, and survives a restart if the agent has a
    /// data directory. Turning it off gives each instance its own health again. For a single service, use
    /// `tidings service maintenance`.
    Maintenance(MaintenanceArgs),
    /// Pick a live instance of a service and print its address
    Pick {
        /// The service name
        #[arg(value_parser = parse_service_name)]
        service: String,
        /// The load-balancing strategy. `adaptive` prefers less busy instances, based on the load reported
        /// with `tidings service load`. As those reports age, `adaptive` behaves more like round robin
        #[arg(long, default_value = "adaptive", ignore_case = true, value_parser = balancing_strategy_parser())]
        by: BalancingStrategy,
        /// Pick only from instances with this tag, for example version=2 or primary. Can be repeated
        #[arg(long, value_name = "KEY[=VALUE]")]
        tag: Vec<String>,
        /// Pick only from instances in this zone, or use `any` to ignore zones. By default, instances in this
        /// node's zone are preferred, and other zones are used when the local instances lack spare capacity
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        zone: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Map a string, such as a user ID, to nodes by consistent hashing
    ///
    /// Use this command to decide which nodes are responsible for a user, a file or a shard. Nodes that agree
    /// on the member list compute the same result. The string is unrelated to the keys written with `tidings
    /// set`; to see which node wrote such a key, use `tidings state`.
    Route {
        /// The string to hash, for example a user ID or a shard name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        /// How many nodes to return. The nodes are chosen from different zones where possible
        #[arg(short = 'n', long = "owners", value_name = "NUMBER", default_value = "3", value_parser = parse_node_count)]
        owners: u16,
        /// Map the string to live instances of this service instead of to nodes
        #[arg(long, value_name = "NAME", value_parser = parse_service_name)]
        service: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Remove an unreachable or departed node from the cluster
    ///
    /// All nodes forget the removed node and its keys. Use this command for a node that will not come back,
    /// because a node that is still running rejoins the cluster. Unreachable and departed nodes are also
    /// forgotten automatically after the agent's --forget-after period.
    Remove {
        /// The full name of the node to remove, for example api-3.eu.example.org. A shortened name such as
        /// api-3 is not accepted for that node
        node: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Make the running agent join the cluster of other nodes
    ///
    /// Prints the result for each address, and succeeds if the agent joined through at least one. The
    /// addresses do not become seeds, so after a restart the agent finds the cluster again only if it has a
    /// data directory or seeds.
    Join(JoinArgs),
    /// Make the running agent reread its configuration
    ///
    /// Prints which settings changed, and which need a restart. Fails if a file is invalid.
    Reload(ClientArgs),
    /// Restart the running agent, without taking its services out of lookups
    ///
    /// The agent needs a data directory. It checks its configuration, and then replaces itself with the installed
    /// program, keeping its process ID. The command returns once the agent responds again.
    Restart(ClientArgs),
    /// Leave the cluster gracefully and stop the agent
    Leave {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Wait for nodes, services or keys, for example in a deployment script
    Wait(WaitArgs),
    /// Observe a Cassandra cluster's gossip without joining the cluster
    #[command(subcommand)]
    Cassandra(
        #[cfg(feature = "cassandra")] CassandraCommand,
        #[cfg(not(feature = "cassandra"))] disabled_feature_command::DisabledCommand,
    ),
    /// Run simulated clusters, with simulated time and network faults
    #[command(subcommand)]
    Sim(
        #[cfg(feature = "sim")] SimCommand,
        #[cfg(not(feature = "sim"))] disabled_feature_command::DisabledCommand,
    ),
    /// Inspect the agent's configuration without starting the agent
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a shell completion script
    Completions {
        /// The shell to generate the script for
        #[arg(value_enum)]
        shell: Shell,
        /// The command line to complete, as passed by the completion script
        #[arg(last = true, hide = true)]
        words: Vec<String>,
    },
    /// Print a command's manual page in roff format
    Man {
        /// The command, for example `agent` or `config show`. If omitted, the main manual page is printed
        command: Vec<String>,
    },
}

fn parse_node_count(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().filter(|count| *count > 0).ok_or("expected a number of nodes from 1 to 65535")
}

/// Returns the parser for `pick --by`. It lists the strategy names so that shell completion can offer them.
fn balancing_strategy_parser() -> impl TypedValueParser<Value = BalancingStrategy> {
    let names = ["adaptive", "two-choices", "least-load", "round-robin", "random"];
    PossibleValuesParser::new(names).try_map(|name| name.parse())
}
