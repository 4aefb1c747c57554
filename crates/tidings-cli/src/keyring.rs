//! `tidings keyring`: makes keys, and changes those of a running cluster.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use tidings::config::random_key;
use tidings_api::body::{KeyringBody, MemberStateBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::format_count;

use crate::client::{Client, ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::output::{self, Column, OutputFormat};

/// What to do with the keys that encrypt what goes between nodes.
#[derive(Debug, Subcommand)]
pub enum KeyringCommand {
    /// Print a new random encryption key
    Generate,
    /// List the encryption keys of each node
    List {
        #[command(flatten)]
        to: ClientArgs,
    },
    /// Send the encryption keys in a file to all nodes
    Install {
        /// The key file
        file: std::path::PathBuf,
        #[command(flatten)]
        to: ClientArgs,
    },
    /// Make all nodes encrypt with a key that they have
    Use(KeySelector),
    /// Remove an encryption key from all nodes
    Remove(KeySelector),
}

/// A key that is there.
#[derive(Debug, Args)]
pub struct KeySelector {
    /// The key: its fingerprint as `list` shows it, or a file that has it
    key: String,
    /// Do it even if that locks out nodes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    to: ClientArgs,
}

/// How long to wait until all live nodes have taken a change over.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to look.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn run(command: &KeyringCommand) -> Result<(), CliError> {
    match command {
        KeyringCommand::Generate => output::print_line(&random_key().map_err(|error| {
            CliError::new(ExitKind::Failed, error.to_string(), "look at this machine's limits")
        })?),
        KeyringCommand::List { to } => {
            let body = new_client(to)?.get("/v1/keyring")?;
            output::print_list(to.print.output, &body, |holders: Vec<KeyringBody>| {
                Ok(format_keyring_table(&holders))
            })
        }
        KeyringCommand::Install { file, to } => {
            let keys = read_key_file(file)?;
            let client = new_client(to)?;
            client.put("/v1/keyring", keys.as_bytes(), None)?;
            let names = tidings::config::fingerprints(&keys)
                .map_err(|error| unusable_key_file_error(file, &error.to_string()))?;
            wait_for_propagation(&client, to.print.output, |keys| {
                names.iter().all(|name| keys.contains(name))
            })
        }
        KeyringCommand::Use(which) => {
            let client = new_client(&which.to)?;
            let key = which.fingerprint()?;
            client.put(&which.request_path(&key), b"", None)?;
            wait_for_propagation(&client, which.to.print.output, |keys| keys.first() == Some(&key))
        }
        KeyringCommand::Remove(which) => {
            let client = new_client(&which.to)?;
            let key = which.fingerprint()?;
            client.delete(&which.request_path(&key), None)?;
            wait_for_propagation(&client, which.to.print.output, |keys| !keys.contains(&key))
        }
    }
}

impl KeySelector {
    /// The fingerprint of the key.
    fn fingerprint(&self) -> Result<String, CliError> {
        let text = self.key.trim();
        if text.len() == 8 && text.chars().all(|c| c.is_ascii_hexdigit()) {
            return Ok(text.to_ascii_lowercase());
        }
        let file = Path::new(text);
        let names = tidings::config::fingerprints(&read_key_file(file)?)
            .map_err(|error| unusable_key_file_error(file, &error.to_string()))?;
        match names.as_slice() {
            [name] => Ok(name.clone()),
            names => {
                let fact = format!("{text} has {}: {}", format_count(names.len(), "key"), names.join(", "));
                Err(CliError::new(ExitKind::Usage, fact, "give the fingerprint of one"))
            }
        }
    }

    fn request_path(&self, key: &str) -> String {
        format!("/v1/keyring/{}?force={}", percent_encode(key), self.force)
    }
}

fn read_key_file(file: &Path) -> Result<String, CliError> {
    fs::read_to_string(file).map_err(|error| unusable_key_file_error(file, &error.to_string()))
}

fn unusable_key_file_error(file: &Path, why: &str) -> CliError {
    let fix = "give a fingerprint as `tidings keyring list` shows it, or a file with one key per line, as `tidings keyring generate` makes it";
    CliError::new(ExitKind::Usage, format!("{} can't be used: {why}", file.display()), fix)
}

/// Waits until `holds` is true of the keys of all live nodes that encrypt, and each has saved them. Then prints the
/// keys.
fn wait_for_propagation(
    client: &Client,
    format: OutputFormat,
    holds: impl Fn(&[String]) -> bool,
) -> Result<(), CliError> {
    let until = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let body = client.get("/v1/keyring")?;
        let holders: Vec<KeyringBody> = output::parse_response(&body)?;
        let is_late = |holder: &&KeyringBody| {
            holder.state == MemberStateBody::Live
                && !holder.keys.is_empty()
                && !(holds(&holder.keys) && holder.saved)
        };
        let late: Vec<_> = holders.iter().filter(is_late).collect();
        if late.is_empty() {
            return output::print_list(format, &body, |holders: Vec<KeyringBody>| {
                Ok(format_keyring_table(&holders))
            });
        }
        let names = late.iter().map(|holder| holder.node.as_str()).collect::<Vec<_>>().join(", ");
        let is_changed = late.iter().all(|holder| holds(&holder.keys));
        let have_failed = late.iter().all(|holder| holder.save_failed);
        if is_changed && (have_failed || Instant::now() >= until) {
            let what = if have_failed { "can't save them" } else { "have not saved them" };
            let fact = format!("the keys are changed, and these nodes {what}: {names}");
            let fix =
                "let their agents write the key file, or write the keys into it by hand before a restart";
            return Err(CliError::new(ExitKind::Failed, fact, fix));
        }
        if Instant::now() >= until {
            let fact = format!("these nodes have not applied the change yet: {names}");
            return Err(CliError::new(ExitKind::TimedOut, fact, "look again with `tidings keyring list`"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn format_keyring_table(holders: &[KeyringBody]) -> String {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("STATE"),
        Column::LeftAligned("ENCRYPTS WITH"),
        Column::LeftAligned("ALSO OPENS"),
    ];
    let rows = holders.iter().map(|holder| {
        let (first, rest) = holder.keys.split_first().map_or(("-", &[][..]), |(first, rest)| (first, rest));
        let rest = if rest.is_empty() { "-".to_owned() } else { rest.join(", ") };
        vec![holder.node.clone(), holder.state.as_str().to_owned(), first.to_owned(), rest]
    });
    let table = output::format_table(&columns, rows);
    let unsaved: Vec<_> =
        holders.iter().filter(|holder| !holder.saved).map(|holder| holder.node.as_str()).collect();
    if unsaved.is_empty() { table } else { format!("{table}\nnot saved: {}", unsaved.join(", ")) }
}
