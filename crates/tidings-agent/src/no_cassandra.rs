//! What stands in the place of `tidings cassandra` in a build without the feature `cassandra`.

use clap::Subcommand;
use tidings::Node;

use crate::config::AgentConfig;
use crate::failure::{Exit, Failure};

/// Any command about a Cassandra cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum CassandraCommand {
    /// Its name and arguments.
    #[command(external_subcommand)]
    Any(Vec<String>),
}

/// Observes nothing.
pub(crate) async fn begin(_: &Node, _: &AgentConfig) {}

/// `tidings cassandra`.
pub(crate) fn run(CassandraCommand::Any(typed): &CassandraCommand) -> Result<(), Failure> {
    let fact = format!(
        "there is no `tidings cassandra {}`: this program was built without the observer",
        typed.join(" ")
    );
    Err(Failure::new(Exit::Usage, fact, "build it with the feature `cassandra`, which is on by default"))
}
