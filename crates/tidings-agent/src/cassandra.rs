//! `tidings cassandra`: observes a Cassandra cluster from the command line.

mod status;
mod watch;

use std::io::{self, Write as _};

use clap::Subcommand;
use tidings_api::error::CliError;
use tidings_api::text::escape_for_terminal;
use tidings_cassandra::Member;
use tidings_daemon::cassandra::driver::ObserverDriver;
use tidings_daemon::config::cassandra::CassandraConfig;
use tidings_daemon::{limits, runtime};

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

/// Connects a command to the cluster, and warns on stderr about seeds that do not resolve.
async fn connect(cluster: &CassandraConfig) -> Result<ObserverDriver, CliError> {
    let driver = ObserverDriver::connect(cluster).await?;
    for error in driver.lookup_errors() {
        // With stderr closed there is nobody to warn.
        let _ = writeln!(io::stderr(), "warning: {}", escape_for_terminal(error));
    }
    Ok(driver)
}

/// What a member told, made safe for a terminal.
fn escaped_application_state(member: &Member, number: i32) -> Option<String> {
    member.value(number).map(|text| escape_for_terminal(&text))
}
