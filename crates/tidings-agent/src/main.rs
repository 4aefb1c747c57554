//! The binary `tidings`: a gossip agent, and the commands that talk to one.

use std::process::ExitCode;

use clap::FromArgMatches as _;
use tidings_api::failure::Failure;
use tidings_cli::{commands, find, insight, keyring, members, timeline, topics, trace, wait, watch};
use tidings_daemon::process;

use crate::cli::{Cli, Command};

mod cli;
mod complete;

mod doctor;

#[cfg(feature = "cassandra")]
mod cassandra;
mod config;
mod demo;
mod explain;
#[cfg(all(test, feature = "sim"))]
mod reference;
#[cfg(feature = "sim")]
mod sim;

fn main() -> ExitCode {
    let given = match explain::command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches))
    {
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
        Command::Members { all, to } => members::list(all, &to),
        Command::Why { node, to } => insight::why(&node, &to),
        Command::Timeline(args) => timeline::run(&args),
        Command::Views { node, to } => insight::views(node.as_deref(), &to),
        Command::Trace(args) => trace::run(args),
        Command::State { node, live, to } => commands::state(node.as_deref(), live, &to),
        Command::Get { owner, key, to } => commands::get(owner.as_deref(), &key, &to),
        Command::Set { key, value, lasts, terms, to } => commands::set(&key, value, &lasts, &terms, &to),
        Command::Delete { key, terms, to } => commands::delete(&key, &terms, &to),
        Command::Watch { prefix, changes, to } => watch::run(&prefix, changes, &to),
        Command::Topics { to } => topics::list(&to),
        Command::Publish(args) => topics::publish(args),
        Command::Subscribe(args) => topics::subscribe(&args),
        Command::Query(args) => topics::query(args),
        Command::Status { check, verbose, to } => commands::status(check, verbose, &to),
        Command::Keyring(command) => keyring::run(&command),
        Command::Service(command) => find::service(&command),
        Command::Services(args) => find::services(&args),
        Command::Pick { service, by, tag, zone, to } => find::pick(&service, by, &tag, zone.as_deref(), &to),
        Command::Route { key, owners, service, to } => find::route(&key, owners, service.as_deref(), &to),
        Command::Remove { node, to } => members::remove(&node, &to),
        Command::Leave { to } => commands::leave(&to),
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
        Command::Completions { shell, words } => explain::completions(shell, &words),
        Command::Man { command } => explain::man(&command),
    };
    done.map_or_else(Failure::report, |()| ExitCode::SUCCESS)
}
