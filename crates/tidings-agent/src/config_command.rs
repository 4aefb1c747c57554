//! `tidings config`: shows an agent's configuration without starting the agent.
//!
//! Flags, environment variables and the file are resolved by the same code as in `tidings agent`.

mod show;

use clap::Subcommand;
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;
use tidings_cli::output::OutputArgs;
use tidings_daemon::agent::check_start;
use tidings_daemon::config::precedence::{AgentFlags, ResolvedConfig};
use tidings_daemon::runtime::build_runtime;

/// The subcommands of `tidings config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the value of each agent setting, and whether it comes from a flag, a variable, the file or the
    /// default
    ///
    /// Accepts the same flags as `tidings agent`, but does not start an agent. Fails as the agent would if it
    /// could not start with these settings and files, so run it as the agent's user.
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
    show::print_settings(&resolved, *format)?;
    // Validation comes last, so that the table is also shown for an invalid configuration.
    let runtime = build_runtime(1)?;
    let result = check_start(&resolved, runtime.handle());
    // A DNS lookup may still be blocking a thread.
    runtime.shutdown_background();
    let definitions = result?.consul_definitions;
    for warning in definitions.warnings() {
        print_warning(warning);
    }
    if *strict { definitions.require_valid_files() } else { Ok(()) }
}
