//! Asks the executable that a restart would run whether it works, and whether it accepts the agent's settings.
//!
//! It may be of another release, so the running agent cannot answer for it.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use tidings_api::error::{CliError, ExitKind};
use tokio::process::Command;
use tokio::time::timeout;

/// How long the executable may take to print its version. Its disk may be cold.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the executable may take to read the settings, which includes looking up hostnames.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(30);

/// Fails unless `program` prints its version. Only that shows that the file is complete, and suits this machine.
pub(super) async fn check_executable(program: &Path) -> Result<(), CliError> {
    let problem = match run(Command::new(program).arg("--version"), "--version", VERSION_TIMEOUT).await {
        Err(problem) => problem,
        Ok(output) if !output.status.success() => format!("`--version` failed with {}", output.status),
        Ok(output) if String::from_utf8_lossy(&output.stdout).contains("tidings ") => return Ok(()),
        Ok(_) => "`--version` printed no version of Tidings".to_owned(),
    };
    let fix = "install the program again, from a build for this machine, and try it with `--version`";
    Err(CliError::new(ExitKind::Failed, format!("cannot run {}: {problem}", program.display()), fix))
}

/// Fails unless `program` accepts this process's flags, environment and configuration file.
pub(super) async fn check_settings(program: &Path) -> Result<(), CliError> {
    let mut command = Command::new(program);
    command.args(["config", "show"]).args(without_subcommand(env::args_os().skip(1).collect()));
    let mut fix = "run its `config show` with the agent's flags, and correct what it reports".to_owned();
    let problem = match run(&mut command, "config show", SETTINGS_TIMEOUT).await {
        Err(problem) => problem,
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let line_after = |label| stderr.lines().find_map(|line| line.strip_prefix(label));
            fix = line_after("fix: ").map_or(fix, str::to_owned);
            line_after("error: ")
                .map_or_else(|| format!("`config show` failed with {}", output.status), str::to_owned)
        }
    };
    let message = format!("{} does not accept the settings: {problem}", program.display());
    Err(CliError::new(ExitKind::Failed, message, fix))
}

async fn run(command: &mut Command, description: &str, limit: Duration) -> Result<Output, String> {
    match timeout(limit, command.stdin(Stdio::null()).kill_on_drop(true).output()).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("`{description}` did not finish within {limit:?}")),
    }
}

/// Removes the word `agent` from the arguments. Flags may precede it, and each of those takes a value.
fn without_subcommand(mut args: Vec<OsString>) -> Vec<OsString> {
    let awaits_value = |arg: &OsString| {
        let arg = arg.as_encoded_bytes();
        arg.starts_with(b"--") && !arg.contains(&b'=')
    };
    let is_subcommand =
        |&index: &usize| args[index] == "agent" && !args[..index].last().is_some_and(awaits_value);
    if let Some(index) = (0..args.len()).find(is_subcommand) {
        args.remove(index);
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_subcommand_is_removed() {
        let split = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (line, expected) in [
            ("agent --name agent", "--name agent"),
            ("--api=:1 agent --name agent", "--api=:1 --name agent"),
            ("--api-token-file agent --api :1 agent", "--api-token-file agent --api :1"),
        ] {
            assert_eq!(without_subcommand(split(line)), split(expected));
        }
    }
}
