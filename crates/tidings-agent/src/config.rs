//! `tidings config`: shows an agent's configuration without starting it.

mod show;

use clap::Subcommand;
use tidings_api::error::CliError;
use tidings_cli::output::OutputArgs;
use tidings_daemon::config::layers::{AgentFlags, ResolvedConfig};

/// What there is to do with a configuration.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print each setting of an agent, and where it comes from
    ///
    /// Takes the flags of `agent`, and starts nothing. Exit code 2 if `agent` would refuse the configuration.
    Show {
        #[command(flatten)]
        flags: AgentFlags,
        #[command(flatten)]
        print: OutputArgs,
    },
}

/// `tidings config`.
pub(crate) fn run(command: &ConfigCommand) -> Result<(), CliError> {
    let ConfigCommand::Show { flags, print: OutputArgs { output: format } } = command;
    let settings = ResolvedConfig::resolve(flags)?;
    settings.print_warnings();
    show::print_settings(&settings, *format)?;
    // The check comes last, so that the table is shown even if something is wrong.
    settings.config.validate().map(drop)
}
