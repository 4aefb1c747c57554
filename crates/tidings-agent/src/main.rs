//! The `tidings` binary: a gossip agent, and the commands that talk to one. This crate is only the program, and has
//! no supported Rust interface.
//!
//! This crate parses the command line and dispatches it. The agent is implemented in `tidings-daemon`, and
//! its client commands in `tidings-cli`. The commands that need no running agent are implemented here:
//! `demo`, `doctor`, `sim`, `config` and `cassandra`.

use std::process::ExitCode;

use clap::FromArgMatches as _;
use tidings_api::error::CliError;
use tidings_cli::commands::{
    counter, join, keyring, kv, leave, maintenance, members, pubsub, reload, restart, services, shared,
    status, timeline, trace, views, wait, watch, why,
};
use tidings_daemon::process;

use crate::cli::{Cli, Command};

mod cli;
mod shell_completion;

mod doctor;

#[cfg(feature = "cassandra")]
mod cassandra;
#[cfg(all(test, feature = "sim"))]
mod cli_reference_tests;
mod config_command;
mod demo;
mod help;
#[cfg(feature = "sim")]
mod sim;

fn main() -> ExitCode {
    let args = cli::habits::move_leading_flags(std::env::args_os().collect());
    let parse_result =
        help::build_command().try_get_matches_from(&args).and_then(|matches| Cli::from_arg_matches(&matches));
    let parsed = match parse_result {
        Ok(parsed) => parsed,
        Err(error) => {
            let args: Vec<_> = args.iter().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
            return cli::habits::error_with_hint(&error, &args)
                .unwrap_or_else(|| {
                    let error = cli::escape_tip::correct_escape_tip(error, &args);
                    cli::lookalike_tip::add_lookalike_tip(error).exit()
                })
                .report();
        }
    };
    run_command(parsed.command)
}

fn run_command(command: Command) -> ExitCode {
    let result = match command {
        Command::Agent(flags) => return process::run(&flags),
        Command::Demo(args) => demo::run(&args),
        Command::Doctor { flags, api_ca, output_args } => {
            doctor::run(&flags, api_ca.as_deref(), &output_args)
        }
        Command::Members { filter, client_args } => members::run_members(&filter, &client_args),
        Command::Why { node, client_args } => why::run_why(&node, &client_args),
        Command::Timeline(args) => timeline::run(&args),
        Command::Views { node, client_args } => views::run_views(node.as_deref(), &client_args),
        Command::Trace(args) => trace::run(args),
        Command::State(args) => kv::run_state(&args),
        Command::Get { owner, key, owner_flag, client_args } => {
            kv::run_get(owner.or(owner_flag).as_deref(), &key, &client_args)
        }
        Command::Set { key, value, lifetime_args, write_args, client_args } => {
            kv::run_set(&key, value, &lifetime_args, &write_args, &client_args)
        }
        Command::Delete { key, write_args, client_args } => kv::run_delete(&key, &write_args, &client_args),
        Command::Watch(args) => watch::run(&args),
        Command::Topics { client_args } => pubsub::run_topics(&client_args),
        Command::Publish(args) => pubsub::run_publish(args),
        Command::Subscribe(args) => pubsub::run_subscribe(&args),
        Command::Query(args) => pubsub::run_query(args),
        Command::Status { check, verbose, client_args } => status::run_status(check, verbose, &client_args),
        Command::Shared(command) => shared::run(command),
        Command::Counter(command) => counter::run(&command),
        Command::Keyring(command) => keyring::run(&command),
        Command::Service(command) => services::run_service(&command),
        Command::Services(args) => services::run_services(&args),
        Command::Maintenance(args) => maintenance::run(&args),
        Command::Pick { service, by: strategy, tag: tags, zone, client_args } => {
            services::run_pick(&service, strategy, &tags, zone.as_deref(), &client_args)
        }
        Command::Route { key, owners: owner_count, service, client_args } => {
            services::run_route(&key, owner_count, service.as_deref(), &client_args)
        }
        Command::Remove { node, client_args } => members::run_remove(&node, &client_args),
        Command::Join(args) => join::run(&args),
        Command::Reload(client_args) => reload::run(&client_args),
        Command::Restart(client_args) => restart::run(&client_args),
        Command::Leave { client_args } => leave::run_leave(&client_args),
        Command::Wait(args) => wait::run(&args),
        #[cfg(feature = "cassandra")]
        Command::Cassandra(command) => cassandra::run(&command),
        #[cfg(not(feature = "cassandra"))]
        Command::Cassandra(command) => Err(command.missing_feature_error("cassandra", "Cassandra support")),
        #[cfg(feature = "sim")]
        Command::Sim(command) => sim::run(&command),
        #[cfg(not(feature = "sim"))]
        Command::Sim(command) => Err(command.missing_feature_error("sim", "the simulator")),
        Command::Config(command) => config_command::run(&command),
        Command::Completions { shell, words } => help::print_completions(shell, &words),
        Command::Man { command } => help::print_man_page(&command),
    };
    result.map_or_else(CliError::report, |()| ExitCode::SUCCESS)
}
