//! Defines the command line for clap: every command and its flags.
//!
//! The doc comments on commands and flags are the text of `--help`, the manual pages and
//! `docs/command-line.md`. `main.rs` dispatches the parsed command.

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand, value_parser};
use clap_complete::Shell;
use tidings::services::BalancingStrategy;
use tidings_cli::client::ClientArgs;
use tidings_cli::key_and_status_commands::{KeyLifetimeArgs, WriteArgs};
use tidings_cli::keyring_command::KeyringCommand;
use tidings_cli::output::OutputArgs;
use tidings_cli::pubsub_commands::{PublishArgs, QueryArgs, SubscribeArgs};
use tidings_cli::service_commands::{ServiceCommand, ServicesArgs, parse_service_label};
use tidings_cli::timeline_command::TimelineArgs;
use tidings_cli::trace_write_command::TraceArgs;
use tidings_cli::wait_command::WaitArgs;
use tidings_daemon::config::AgentFlags;

use crate::config_command::ConfigCommand;
use crate::demo::DemoArgs;

#[cfg(feature = "cassandra")]
use crate::cassandra::CassandraCommand;
#[cfg(feature = "sim")]
use crate::sim::SimCommand;

#[cfg(not(all(feature = "cassandra", feature = "sim")))]
pub(crate) mod disabled;
pub(crate) mod serf_hints;

/// Gossip for clusters: membership, failure detection, shared keys and services.
#[derive(Debug, Parser)]
#[command(
    name = "tidings",
    version,
    max_term_width = 100,
    after_help = "Exit codes: 0 done, 1 failed or refused, 2 usage, 3 agent not reachable, 4 timed out.\n\
                  New here? Run `tidings demo`."
)]
pub(crate) struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level subcommands of `tidings`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a small cluster on this machine, and explain what happens
    Demo(DemoArgs),
    /// Run a node of the cluster, with its HTTP API
    ///
    /// To form a cluster, start the first agent with --listen and an address of its machine, and the others with --seed and
    /// that address. An agent with neither flag listens on loopback only, so other machines cannot join it.
    ///
    /// Flags take precedence over TIDINGS_* variables, these over the file of --config, and the file over the defaults. An
    /// empty variable is ignored. `tidings config show` prints the values in use.
    Agent(AgentFlags),
    /// Find out why the node of this machine can't connect to the others
    ///
    /// Takes the flags of `agent`, and starts nothing. It probes the seeds by UDP and TCP, and says what is wrong and how to
    /// fix it. It works before the agent runs and while it does. Exit code 1 if anything is wrong.
    Doctor {
        #[command(flatten)]
        flags: AgentFlags,
        #[command(flatten)]
        output_args: OutputArgs,
    },
    /// List the nodes of the cluster
    Members {
        /// Also list nodes that were removed or forgotten
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Explain the state of a node: its changes in the last day, and the evidence
    Why {
        /// The node
        node: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Show what changed lately: nodes, and the health of instances
    Timeline(TimelineArgs),
    /// Compare how the nodes see each other
    Views {
        /// Show how this node sees all others
        node: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Write a key, and measure when each node has it
    Trace(TraceArgs),
    /// List keys and their values
    State {
        /// Only the keys of this node
        node: Option<String>,
        /// Only the keys of nodes that are live and answer
        #[arg(long)]
        live: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the value of a key
    #[command(allow_missing_positional = true)]
    Get {
        /// The node that wrote the key; by default the agent's own, which is also `@self`
        owner: Option<String>,
        /// The key
        key: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Write a key of the agent's node, or ask another node to write its own
    Set {
        /// The key: 1 to 256 bytes
        key: String,
        /// The value; `-` reads bytes from stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        lifetime_args: KeyLifetimeArgs,
        #[command(flatten)]
        write_args: WriteArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Delete a key of the agent's node, or ask another node to delete its own
    Delete {
        /// The key
        key: String,
        #[command(flatten)]
        write_args: WriteArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the present state, and then each change until interrupted
    Watch {
        /// Only keys that begin with this; changes of nodes are always printed
        #[arg(default_value = "")]
        prefix: String,
        /// Leave out writes that did not change the value
        #[arg(long)]
        changes: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// List the topics on which nodes have published
    Topics {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Publish a message on a topic
    Publish(PublishArgs),
    /// Print the messages of a topic as they arrive, until interrupted
    ///
    /// Each message is printed once, in the order of its publisher. If messages were missed, a line says so.
    Subscribe(SubscribeArgs),
    /// Ask all subscribers of a topic, and print their answers
    Query(QueryArgs),
    /// Show the health of the agent's node, and how to fix what is wrong
    Status {
        /// Exit with code 1 if anything is wrong
        #[arg(long)]
        check: bool,
        /// Also print the counters of the protocol
        #[arg(long)]
        verbose: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Manage the encryption keys of the cluster
    #[command(subcommand)]
    Keyring(KeyringCommand),
    /// Register services at the agent's node, and manage them
    #[command(subcommand)]
    Service(ServiceCommand),
    /// List services and their instances on all nodes
    Services(ServicesArgs),
    /// Print the address of a live instance of a service
    Pick {
        /// The service
        #[arg(value_parser = parse_service_label)]
        service: String,
        /// How to choose; adaptive considers the load of each instance
        #[arg(long, default_value = "adaptive", ignore_case = true, value_parser = balancing_strategy_parser())]
        by: BalancingStrategy,
        /// Only instances with this tag. May be given several times
        #[arg(long, value_name = "KEY=VALUE")]
        tag: Vec<String>,
        /// Only instances in this zone, or `any`; by default those in the zone of the agent's node, as long as they have room
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        zone: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// List the nodes that a text is assigned to, by consistent hashing
    ///
    /// The text need not be a key of the cluster: it can be the name of a user, a file or a shard. All nodes give the same
    /// answer. `tidings state` shows which node wrote a key.
    Route {
        /// Any text
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        /// How many nodes to assign, in different zones where possible
        #[arg(short = 'n', long = "owners", value_name = "NUMBER", default_value = "3", value_parser = value_parser!(u16).range(1..))]
        owners: u16,
        /// Assign live instances of this service instead of live nodes
        #[arg(long, value_name = "NAME", value_parser = parse_service_label)]
        service: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Remove a node that is gone for good
    ///
    /// The node must be unreachable or have left. All nodes forget it and its keys. If it still runs, it joins again. Without
    /// this command, all nodes forget it after --forget-after.
    Remove {
        /// The whole name of the node
        node: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Leave the cluster gracefully, and stop the agent
    Leave {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Wait until all given conditions hold
    Wait(WaitArgs),
    /// Observe a Cassandra cluster without joining it
    #[command(subcommand)]
    Cassandra(
        #[cfg(feature = "cassandra")] CassandraCommand,
        #[cfg(not(feature = "cassandra"))] disabled::DisabledCommand,
    ),
    /// Simulate clusters in virtual time
    #[command(subcommand)]
    Sim(#[cfg(feature = "sim")] SimCommand, #[cfg(not(feature = "sim"))] disabled::DisabledCommand),
    /// Show the configuration of an agent, without starting it
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print the completion script for a shell
    Completions {
        /// The shell
        #[arg(value_enum)]
        shell: Shell,
        /// The line to complete, as the printed script has it
        #[arg(last = true, hide = true)]
        words: Vec<String>,
    },
    /// Print a manual page, as roff
    Man {
        /// The command, as `agent` or `config show`
        command: Vec<String>,
    },
}

/// Returns the parser for `pick --by`. It lists the strategy names so that shell completion can offer them.
fn balancing_strategy_parser() -> impl TypedValueParser<Value = BalancingStrategy> {
    let names = ["adaptive", "two-choices", "least-load", "round-robin", "random"];
    PossibleValuesParser::new(names).try_map(|name| name.parse())
}
