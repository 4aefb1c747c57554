//! `tidings config`: shows an agent's configuration without starting it.

mod show;

use clap::Subcommand;
use tidings_api::failure::Failure;
use tidings_cli::output::Print;
use tidings_daemon::config::layers::{Flags, Settings};

/// What there is to do with a configuration.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print each setting of an agent, and where it comes from
    ///
    /// Takes the flags of `agent`, and starts nothing. Exit code 2 if `agent` would refuse the configuration.
    Show {
        #[command(flatten)]
        flags: Flags,
        #[command(flatten)]
        print: Print,
    },
}

/// `tidings config`.
pub(crate) fn run(command: &ConfigCommand) -> Result<(), Failure> {
    let ConfigCommand::Show { flags, print: Print { output: format } } = command;
    let settings = Settings::resolve(flags)?;
    settings.warn();
    show::print(&settings, *format)?;
    // The check comes last, so that the table is shown even if something is wrong.
    settings.config.check().map(drop)
}
