//! The binary `tidings`: a gossip agent, and the commands that talk to one.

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
    let given =
        match help::build_command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
            Ok(given) => given,
            Err(error) => {
                let args: Vec<_> =
                    std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
                return cli::serf::translate_error(&error, &args).unwrap_or_else(|| error.exit()).report();
            }
        };
    let done = match given.command {
        Command::Agent(flags) => return process::run(&flags),
        Command::Demo(args) => demo::run(&args),
        Command::Doctor { flags, print } => doctor::run(&flags, &print),
        Command::Members { all, to } => members::run_members(all, &to),
        Command::Why { node, to } => diagnostics::run_why(&node, &to),
        Command::Timeline(args) => timeline::run(&args),
        Command::Views { node, to } => diagnostics::run_views(node.as_deref(), &to),
        Command::Trace(args) => trace::run(args),
        Command::State { node, live, to } => commands::run_state(node.as_deref(), live, &to),
        Command::Get { owner, key, to } => commands::run_get(owner.as_deref(), &key, &to),
        Command::Set { key, value, lasts, terms, to } => commands::run_set(&key, value, &lasts, &terms, &to),
        Command::Delete { key, terms, to } => commands::run_delete(&key, &terms, &to),
        Command::Watch { prefix, changes, to } => watch::run(&prefix, changes, &to),
        Command::Topics { to } => topics::run_topics(&to),
        Command::Publish(args) => topics::run_publish(args),
        Command::Subscribe(args) => topics::run_subscribe(&args),
        Command::Query(args) => topics::run_query(args),
        Command::Status { check, verbose, to } => commands::run_status(check, verbose, &to),
        Command::Keyring(command) => keyring::run(&command),
        Command::Service(command) => services::run_service(&command),
        Command::Services(args) => services::run_services(&args),
        Command::Pick { service, by, tag, zone, to } => {
            services::run_pick(&service, by, &tag, zone.as_deref(), &to)
        }
        Command::Route { key, owners, service, to } => {
            services::run_route(&key, owners, service.as_deref(), &to)
        }
        Command::Remove { node, to } => members::run_remove(&node, &to),
        Command::Leave { to } => commands::run_leave(&to),
        Command::Wait(args) => wait::run(&args),
        #[cfg(feature = "cassandra")]
        Command::Cassandra(command) => cassandra::run(&command),
        #[cfg(not(feature = "cassandra"))]
        Command::Cassandra(command) => Err(command.failure("cassandra", "the observer")),
        #[cfg(feature = "sim")]
        Command::Sim(command) => sim::run(&command),
        #[cfg(not(feature = "sim"))]
        Command::Sim(command) => Err(command.failure("sim", "the simulator")),
        Command::Config(command) => config::run(&command),
        Command::Completions { shell, words } => help::print_completions(shell, &words),
        Command::Man { command } => help::print_man_page(&command),
    };
    done.map_or_else(CliError::report, |()| ExitCode::SUCCESS)
}
