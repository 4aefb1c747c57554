//! The `tidings` binary: a gossip agent, and the commands that talk to one.
//!
//! This crate parses the command line and dispatches it. The agent is implemented in `tidings-daemon`, and
//! its client commands in `tidings-cli`. The commands that need no running agent are implemented here:
//! `demo`, `doctor`, `sim`, `config` and `cassandra`.

use std::process::ExitCode;

use clap::FromArgMatches as _;
use tidings_api::error::CliError;
use tidings_cli::{commands, diagnostics, keyring, members, services, timeline, topics, trace, wait, watch};
use tidings_daemon::process;

use crate::cli::{Cli, Command};

mod cli;
mod completion;

mod doctor;

#[cfg(feature = "cassandra")]
mod cassandra;
mod config;
mod demo;
mod help;
#[cfg(all(test, feature = "sim"))]
mod reference;
#[cfg(feature = "sim")]
mod sim;

fn main() -> ExitCode {
    let parse_result =
        help::build_command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches));
    let parsed = match parse_result {
        Ok(parsed) => parsed,
        Err(error) => {
            let args: Vec<_> =
                std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
            return cli::serf_hints::translate_error(&error, &args).unwrap_or_else(|| error.exit()).report();
        }
    };
    let result = match parsed.command {
        Command::Agent(flags) => return process::run(&flags),
        Command::Demo(args) => demo::run(&args),
        Command::Doctor { flags, output_args } => doctor::run(&flags, &output_args),
        Command::Members { all, client_args } => members::run_members(all, &client_args),
        Command::Why { node, client_args } => diagnostics::run_why(&node, &client_args),
        Command::Timeline(args) => timeline::run(&args),
        Command::Views { node, client_args } => diagnostics::run_views(node.as_deref(), &client_args),
        Command::Trace(args) => trace::run(args),
        Command::State { node, live, client_args } => {
            commands::run_state(node.as_deref(), live, &client_args)
        }
        Command::Get { owner, key, client_args } => commands::run_get(owner.as_deref(), &key, &client_args),
        Command::Set { key, value, lifetime_args, write_args, client_args } => {
            commands::run_set(&key, value, &lifetime_args, &write_args, &client_args)
        }
        Command::Delete { key, write_args, client_args } => {
            commands::run_delete(&key, &write_args, &client_args)
        }
        Command::Watch { prefix, changes, client_args } => watch::run(&prefix, changes, &client_args),
        Command::Topics { client_args } => topics::run_topics(&client_args),
        Command::Publish(args) => topics::run_publish(args),
        Command::Subscribe(args) => topics::run_subscribe(&args),
        Command::Query(args) => topics::run_query(args),
        Command::Status { check, verbose, client_args } => commands::run_status(check, verbose, &client_args),
        Command::Keyring(command) => keyring::run(&command),
        Command::Service(command) => services::run_service(&command),
        Command::Services(args) => services::run_services(&args),
        Command::Pick { service, by: strategy, tag: tags, zone, client_args } => {
            services::run_pick(&service, strategy, &tags, zone.as_deref(), &client_args)
        }
        Command::Route { key, owners: owner_count, service, client_args } => {
            services::run_route(&key, owner_count, service.as_deref(), &client_args)
        }
        Command::Remove { node, client_args } => members::run_remove(&node, &client_args),
        Command::Leave { client_args } => commands::run_leave(&client_args),
        Command::Wait(args) => wait::run(&args),
        #[cfg(feature = "cassandra")]
        Command::Cassandra(command) => cassandra::run(&command),
        #[cfg(not(feature = "cassandra"))]
        Command::Cassandra(command) => Err(command.missing_feature_error("cassandra", "the observer")),
        #[cfg(feature = "sim")]
        Command::Sim(command) => sim::run(&command),
        #[cfg(not(feature = "sim"))]
        Command::Sim(command) => Err(command.missing_feature_error("sim", "the simulator")),
        Command::Config(command) => config::run(&command),
        Command::Completions { shell, words } => help::print_completions(shell, &words),
        Command::Man { command } => help::print_man_page(&command),
    };
    result.map_or_else(CliError::report, |()| ExitCode::SUCCESS)
}
