//! `tidings cassandra`: observes a Cassandra cluster from the command line, without joining it.
//!
//! `status` prints one snapshot, and `watch` prints changes as they happen. Both run the observer of
//! `tidings-cassandra` through the daemon's `ObserverDriver`, so neither needs a running agent.

mod status;
mod watch;

use std::io::{self, Write as _};

use clap::Subcommand;
use tidings_api::error::CliError;
use tidings_api::text_format::escape_for_terminal;
use tidings_cassandra::Member;
use tidings_daemon::cassandra::observer_driver::ObserverDriver;
use tidings_daemon::config::cassandra::CassandraConfig;
use tidings_daemon::{limits, runtime};

/// The subcommands of `tidings cassandra`.
#[derive(Debug, Subcommand)]
pub(crate) enum CassandraCommand {
    /// List the nodes of a Cassandra cluster and report problems
    ///
    /// Polls each node over Cassandra's gossip protocol, without joining the cluster, and prints a table in the
    /// format of `nodetool status`. Below the table it reports nodes that are down, nodes with outdated gossip
    /// state, and schema disagreements.
    Status(status::StatusArgs),
    /// List the nodes of a Cassandra cluster, then print each change until interrupted
    ///
    /// Polls a node about once a second over Cassandra's gossip protocol, without joining the cluster. If the
    /// connection is lost, the command reconnects automatically.
    Watch(watch::WatchArgs),
}

/// Runs a subcommand of `tidings cassandra` on a new tokio runtime.
pub(crate) fn run(command: &CassandraCommand) -> Result<(), CliError> {
    // `status` holds two connections for each node.
    limits::raise_open_file_limit();
    let runtime = runtime::build_runtime(1)?;
    let result = match command {
        CassandraCommand::Status(args) => runtime.block_on(status::run(args)),
        CassandraCommand::Watch(args) => runtime.block_on(watch::run(args)),
    };
    // A name lookup may still be blocking a thread.
    runtime.shutdown_background();
    result
}

/// Connects an observer (a client that reads gossip without joining the ring) to the Cassandra cluster, and
/// warns on stderr about seeds that do not resolve.
async fn connect(config: &CassandraConfig) -> Result<ObserverDriver, CliError> {
    let driver = ObserverDriver::connect(config).await?;
    for error in driver.seed_lookup_errors() {
        // With stderr closed there is nobody to warn.
        let _ = writeln!(io::stderr(), "warning: {}", escape_for_terminal(error));
    }
    Ok(driver)
}

/// Returns one of a member's gossiped application states, such as its rack, escaped for printing to a
/// terminal. Returns `None` if the member has not gossiped that state.
fn escaped_application_state(member: &Member, state_id: i32) -> Option<String> {
    member.value(state_id).map(|text| escape_for_terminal(&text))
}
