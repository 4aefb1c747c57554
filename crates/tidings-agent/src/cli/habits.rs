//! Helps users who type the commands and flags of Serf, Consul, etcdctl or kubectl.
//!
//! Flags before the command, as in `tidings -o json members`, are accepted. Other habits get a pointer: for
//! example, `tidings agent -retry-join` fails with a hint to use `--seed`.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use tidings_api::error::{CliError, ExitKind};

/// The flags that all client commands have. Each takes a value.
const COMMON_FLAGS: [&str; 5] = ["-o", "--output", "--api", "--api-token-file", "--api-ca"];

/// Commands that `tidings` does not have, each with what to do instead.
const COMMAND_FIXES: [(&[&str], &str); 17] = [
    (&["version"], "run `tidings --version`, or `tidings status` for the version of the running agent"),
    (
        &["kv"],
        "use `tidings get`, `tidings set` or `tidings delete` for one key, and `tidings state` to list keys; \
         `tidings shared` has the keys that belong to the cluster",
    ),
    (&["info", "endpoint"], "run `tidings status --verbose` for the agent's health and gossip statistics"),
    (
        &["put"],
        "write a key with `tidings set KEY VALUE`, or `tidings shared set KEY VALUE` for the whole cluster",
    ),
    (&["del", "rm"], "delete a key with `tidings delete KEY`"),
    (
        &["ls", "list", "keys"],
        "list keys with `tidings state`, nodes with `tidings members`, or `tidings services`",
    ),
    (&["lease", "lock"], "take a lease with `tidings set KEY VALUE --if-absent --ttl 30s --owner NODE`"),
    (&["member", "nodes"], "list the nodes with `tidings members`"),
    (&["describe"], "run `tidings why NODE` for a node's history, or `tidings services NAME --checks`"),
    (&["force-leave"], "remove a node that will not come back with `tidings remove NODE`"),
    (&["catalog"], "list the instances with `tidings services`, or the nodes with `tidings members`"),
    (
        &["maint", "cordon", "uncordon"],
        "use `tidings maintenance on` or `tidings maintenance off` on that node",
    ),
    (
        &["drain"],
        "use `tidings service drain NAME` for one service, or `tidings maintenance on` for the node",
    ),
    (&["keygen"], "generate an encryption key with `tidings keyring generate`"),
    (&["validate"], "check a configuration with `tidings config show --config FILE`"),
    (&["event"], "send a message to all nodes with `tidings publish TOPIC MESSAGE`"),
    (&["logs", "monitor"], "the agent logs to stderr; `tidings watch` and `tidings timeline` show changes"),
];

/// Flags that `tidings` does not have: the commands concerned, the flags' names, and what to do instead. No
/// commands stands for all.
const FLAG_FIXES: [(&[&str], &[&str], &str); 15] = [
    (&["agent"], &["join", "retry-join"], "use --seed instead"),
    (&["agent"], &["bind"], "use --listen instead"),
    (&["agent"], &["node"], "use --name instead"),
    (&["agent"], &["client"], "use --api, or --consul for the Consul API"),
    (
        &["agent"],
        &["config-file"],
        "use --config with a TOML file, or --consul-config-dir for service definitions",
    ),
    (&["agent"], &["config-dir"], "use --consul-config-dir instead, together with --consul"),
    (&["agent"], &["datacenter"], "use --consul-datacenter instead, or --cluster to keep clusters apart"),
    (&["agent"], &["encrypt"], "put the key in a file, and use --key-file"),
    (
        &["agent"],
        &["enable-local-script-checks", "enable-script-checks"],
        "use --consul-local-script-checks on",
    ),
    (
        &["agent"],
        &["server", "dev", "bootstrap", "bootstrap-expect"],
        "remove the flag: all agents are equal",
    ),
    (&["get"], &["prefix", "recurse"], "list keys by prefix with `tidings state --prefix TEXT`"),
    (
        &["delete"],
        &["prefix", "recurse"],
        "list the keys with `tidings state --prefix TEXT`, and delete each",
    ),
    (&["trace"], &["owner"], "to trace another node's write, run the command with the --api of that node"),
    (&[], &["http-addr", "rpc-addr", "endpoints", "server"], "give the agent's address with --api"),
    (&[], &["format", "write-out"], "choose the output format with -o, for example -o json"),
];

/// Moves the common flags that precede the command behind it. `args` includes the program's name.
pub(crate) fn move_leading_flags(mut args: Vec<OsString>) -> Vec<OsString> {
    let mut end = 1;
    while let Some(arg) = args.get(end).and_then(|arg| arg.to_str()) {
        let name = if arg.starts_with("-o") { "-o" } else { arg.split('=').next().unwrap_or_default() };
        if !COMMON_FLAGS.contains(&name) {
            break;
        }
        end += if arg == name { 2 } else { 1 };
    }
    let last = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
    if end < last {
        args[1..last].rotate_left(end - 1);
    }
    args
}

/// Returns a replacement for clap's error if the user typed a command or flag of another tool, and `None`
/// otherwise. `args` excludes the program's name.
pub(crate) fn error_with_hint(error: &clap::Error, args: &[String]) -> Option<CliError> {
    let (command, command_args) = args.split_first()?;
    let usage_error = |message: String, fix: &str| Some(CliError::new(ExitKind::Usage, message, fix));
    if error.kind() == ErrorKind::InvalidSubcommand {
        let (_, fix) = COMMAND_FIXES.iter().find(|(names, _)| names.contains(&command.as_str()))?;
        return usage_error(format!("there is no `{command}` command"), fix);
    }
    // The parser reads `-join` as the short flag `-j`, and `-http-addr` as a request for help.
    let rejected_arg = if error.kind() == ErrorKind::UnknownArgument {
        error.get(ContextKind::InvalidArg)?.to_string()
    } else {
        let is_http_flag = |arg: &&String| error.kind() == ErrorKind::DisplayHelp && arg.starts_with("-http");
        command_args.iter().find(is_http_flag)?.clone()
    };
    let root = crate::help::build_command();
    if let ("services", Some(action)) = (command.as_str(), command_args.first())
        && root.find_subcommand("service")?.find_subcommand(action).is_some()
    {
        let fix = format!("run `tidings service {action}`, without the final s");
        return usage_error("`tidings services` only lists instances".to_owned(), &fix);
    }
    let position = command_args.iter().position(|arg| arg.starts_with(&rejected_arg))?;
    let flag = command_args[position].split('=').next()?;
    let name = flag.strip_prefix('-')?.trim_start_matches('-');
    if command_args[..position].iter().any(|arg| arg == "--") {
        return usage_error(format!("{flag} follows `--`, so it is not a flag"), "put all flags before `--`");
    }
    let mut definition = root.find_subcommand(command)?;
    definition = command_args.first().and_then(|arg| definition.find_subcommand(arg)).unwrap_or(definition);
    let message = format!("`tidings {command}` has no flag {flag}");
    if definition.get_arguments().any(|arg| arg.get_long() == Some(name)) {
        return usage_error(message, &format!("write --{name}, with two dashes"));
    }
    let (.., fix) = FLAG_FIXES.iter().find(|(commands, names, _)| {
        (commands.is_empty() || commands.contains(&command.as_str())) && names.contains(&name)
    })?;
    usage_error(message, fix)
}
