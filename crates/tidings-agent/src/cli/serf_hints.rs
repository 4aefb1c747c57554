//! Helpful errors for users who type the commands and flags of Serf or Consul.
//!
//! For example, `tidings join` and `tidings agent -retry-join` both fail with a hint to use `--seed`.

use clap::error::{ContextKind, ErrorKind};
use tidings_api::error::{CliError, ExitKind};

/// Flags of `serf agent` and `consul agent`, each paired with the equivalent flag of `tidings agent`.
const SERF_FLAG_EQUIVALENTS: [(&str, &str); 4] =
    [("join", "--seed"), ("retry-join", "--seed"), ("bind", "--listen"), ("node", "--name")];

/// Commands of `serf` and `consul` that `tidings` does not have, each paired with what to do instead.
const MISSING_COMMAND_FIXES: [(&str, &str); 4] = [
    ("version", "run `tidings --version`, or `tidings status` for the version of the running agent"),
    (
        "kv",
        "use `tidings get`, `tidings set` or `tidings delete` for one key, and `tidings state` to list keys",
    ),
    ("info", "run `tidings status --verbose` for the agent's health and gossip statistics"),
    ("reload", "send SIGHUP to the agent to reload its configuration, for example with `kill -HUP PID`"),
];

/// Returns a replacement for clap's error if the user typed a Serf or Consul command or flag, and `None`
/// otherwise. `args` excludes the program's name.
pub(crate) fn error_with_serf_hint(error: &clap::Error, args: &[String]) -> Option<CliError> {
    let (command, command_args) = args.split_first()?;
    match (error.kind(), command.as_str()) {
        (ErrorKind::InvalidSubcommand, "join") => Some(join_command_error(command_args)),
        (ErrorKind::InvalidSubcommand, _) => {
            let (_, fix) = MISSING_COMMAND_FIXES.iter().find(|(name, _)| name == command)?;
            Some(CliError::new(ExitKind::Usage, format!("there is no `{command}` command"), *fix))
        }
        (ErrorKind::UnknownArgument, "agent") => {
            // The parser reports `-join` as the short flag `-j`.
            let rejected_arg = error.get(ContextKind::InvalidArg)?.to_string();
            let flag = command_args.iter().find(|arg| arg.starts_with(&rejected_arg))?.split('=').next()?;
            let (_, tidings_flag) = SERF_FLAG_EQUIVALENTS
                .iter()
                .find(|(serf_flag, _)| *serf_flag == flag.trim_start_matches('-'))?;
            let message = format!("`tidings agent` has no flag {flag}");
            Some(CliError::new(ExitKind::Usage, message, format!("use {tidings_flag} instead")))
        }
        _ => None,
    }
}

fn join_command_error(args: &[String]) -> CliError {
    let addresses = args.iter().take_while(|arg| !arg.starts_with('-'));
    let mut seed_flags: Vec<_> = addresses.map(|address| format!("--seed {address}")).collect();
    if seed_flags.is_empty() {
        seed_flags.push("--seed ADDRESS".to_owned());
    }
    CliError::new(
        ExitKind::Usage,
        "there is no `join` command: an agent joins a cluster through the seeds that it is started with",
        format!(
            "run `tidings agent {}`; if an agent already runs on this machine, stop it first with `tidings leave`",
            seed_flags.join(" ")
        ),
    )
}
