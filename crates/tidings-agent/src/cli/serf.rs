//! Errors for the commands and flags with which Serf and Consul users form a cluster.

use clap::error::{ContextKind, ErrorKind};
use tidings_api::error::{CliError, ExitKind};

/// Flags of `serf agent` and `consul agent`, and their counterparts here.
const SERF_FLAG_EQUIVALENTS: [(&str, &str); 4] =
    [("join", "--seed"), ("retry-join", "--seed"), ("bind", "--listen"), ("node", "--name")];

/// Returns a better error than the parser's if the command line is Serf's or Consul's. `args` excludes the program's name.
pub(crate) fn translate_error(error: &clap::Error, args: &[String]) -> Option<CliError> {
    let (command, rest) = args.split_first()?;
    match (error.kind(), command.as_str()) {
        (ErrorKind::InvalidSubcommand, "join") => Some(join_command_error(rest)),
        (ErrorKind::UnknownArgument, "agent") => {
            // The parser reports `-join` as the short flag `-j`.
            let rejected = error.get(ContextKind::InvalidArg)?.to_string();
            let flag = rest.iter().find(|arg| arg.starts_with(&rejected))?.split('=').next()?;
            let (_, ours) =
                SERF_FLAG_EQUIVALENTS.iter().find(|(theirs, _)| *theirs == flag.trim_start_matches('-'))?;
            let fact = format!("`tidings agent` has no flag {flag}");
            Some(CliError::new(ExitKind::Usage, fact, format!("use {ours} instead")))
        }
        _ => None,
    }
}

fn join_command_error(args: &[String]) -> CliError {
    let addresses = args.iter().take_while(|arg| !arg.starts_with('-'));
    let mut seeds: Vec<_> = addresses.map(|address| format!("--seed {address}")).collect();
    if seeds.is_empty() {
        seeds.push("--seed ADDRESS".to_owned());
    }
    CliError::new(
        ExitKind::Usage,
        "there is no `join` command: an agent joins a cluster through the seeds that it is started with",
        format!(
            "run `tidings agent {}`; if an agent already runs on this machine, stop it first with `tidings leave`",
            seeds.join(" ")
        ),
    )
}
