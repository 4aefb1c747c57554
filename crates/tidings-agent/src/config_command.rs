//! `tidings config`: shows an agent's configuration without starting the agent.
//!
//! Flags, environment variables and the file are resolved by the same code as in `tidings agent`.

mod show;

use clap::Subcommand;
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;
use tidings_cli::output::OutputArgs;
use tidings_daemon::config::precedence::{AgentFlags, ResolvedConfig};

/// The subcommands of `tidings config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the value of each agent setting, and whether it comes from a flag, a variable, the file or the
    /// default
    ///
    /// Accepts the same flags as `tidings agent`, but does not start an agent. Exits with code 2 if the
    /// configuration is invalid, or if the agent would refuse it as unsafe.
    Show {
        /// Also fail for an invalid HCL file of Consul's, which the agent would skip
        #[arg(long)]
        strict: bool,
        #[command(flatten)]
        flags: AgentFlags,
        #[command(flatten)]
        output_args: OutputArgs,
    },
}

/// Runs `tidings config show`. Prints the settings, and then returns an error if they are invalid.
pub(crate) fn run(command: &ConfigCommand) -> Result<(), CliError> {
    let ConfigCommand::Show { strict, flags, output_args: OutputArgs { output: format } } = command;
    let resolved = ResolvedConfig::resolve(flags)?;
    resolved.print_warnings();
    for warning in resolved.config.unreadable_file_warnings() {
        print_warning(&warning);
    }
    show::print_settings(&resolved, *format)?;
    // Validation comes last, so that the table is also shown for an invalid configuration.
    tidings_daemon::agent::check_safety(&resolved)?;
    resolved.config.check_consul_definitions(*strict)
}
