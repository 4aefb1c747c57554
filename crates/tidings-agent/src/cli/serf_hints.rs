//! Helpful errors for users who type the commands and flags of Serf or Consul.
//!
//! For example, `tidings agent -retry-join` fails with a hint to use `--seed`.

use clap::error::{ContextKind, ErrorKind};
use tidings_api::error::{CliError, ExitKind};

/// Flags of `serf agent` and `consul agent`, each paired with the equivalent flag of `tidings agent`.
const SERF_FLAG_EQUIVALENTS: [(&str, &str); 4] =
    [("join", "--seed"), ("retry-join", "--seed"), ("bind", "--listen"), ("node", "--name")];

/// Commands of `serf` and `consul` that `tidings` does not have, each paired with what to do instead.
const MISSING_COMMAND_FIXES: [(&str, &str); 3] = [
    ("version", "run `tidings --version`, or `tidings status` for the version of the running agent"),
    (
        "kv",
        "use `tidings get`, `tidings set` or `tidings delete` for one key, and `tidings state` to list keys",
    ),
    ("info", "run `tidings status --verbose` for the agent's health and gossip statistics"),
];

/// Returns a replacement for clap's error if the user typed a Serf or Consul command or flag, and `None`
/// otherwise. `args` excludes the program's name.
pub(crate) fn error_with_serf_hint(error: &clap::Error, args: &[String]) -> Option<CliError> {
    let (command, command_args) = args.split_first()?;
    match (error.kind(), command.as_str()) {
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
