//! Implements `tidings keyring`, which generates gossip encryption keys and rotates them in a running
//! cluster.
//!
//! As with `consul keyring`, a rotation has three steps: install, use and remove. Each step waits until all
//! live nodes have applied and saved the change.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use rustix::fs::Mode;
use rustix::process::umask;
use tidings::config::random_key;
use tidings::internal::{MalformedText, decode_text};
use tidings_api::bodies::{KeyringBody, MemberStateBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::format_count;
use tidings_api::user_input::{decode_text_file, read_file};

use crate::client::{AgentClient, ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::output::{self, Column, OutputFormat};

/// The subcommands of `tidings keyring`, which manage the keys that encrypt gossip.
#[derive(Debug, Subcommand)]
pub enum KeyringCommand {
    /// Print a new random encryption key
    ///
    /// If the output is redirected to a new file, only its owner can read that file afterwards.
    Generate,
    /// List the fingerprints of the encryption keys installed on each node
    List {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Install the encryption keys from a file on all nodes
    Install {
        /// A file with one encryption key per line, as printed by `tidings keyring generate`
        file: std::path::PathBuf,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Make all nodes encrypt gossip with an encryption key that is already installed
    Use(EncryptionKeySelector),
    /// Remove an encryption key from all nodes
    Remove(EncryptionKeySelector),
}

/// The arguments of `keyring use` and `keyring remove`, which select an installed encryption key.
#[derive(Debug, Args)]
pub struct EncryptionKeySelector {
    /// The encryption key: either its fingerprint from `tidings keyring list`, or a file that contains only
    /// that key
    key: String,
    /// Make the change even if some nodes could then no longer communicate with the cluster
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// How long to wait for all live nodes to apply a change of the keyring.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which to poll the agent while waiting for a change to propagate.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a subcommand of `tidings keyring`.
pub fn run(command: &KeyringCommand) -> Result<(), CliError> {
    match command {
        KeyringCommand::Generate => generate(),
        KeyringCommand::List { client_args } => {
            let body = new_client(client_args)?.get("/v1/keyring")?;
            output::print_list(client_args.output_args.output, &body, |keyrings: Vec<KeyringBody>| {
                Ok(format_keyring_table(&keyrings))
            })
        }
        KeyringCommand::Install { file, client_args } => {
            let key_file_text = read_key_file(file)?;
            let client = client_for_change(client_args)?;
            client.put("/v1/keyring", key_file_text.as_bytes(), None)?;
            let fingerprints = tidings::config::fingerprints(&key_file_text)
                .map_err(|error| unusable_key_file_error(file, &error.to_string()))?;
            wait_for_keyring_propagation(&client, client_args.output_args.output, |keys| {
                fingerprints.iter().all(|fingerprint| keys.contains(fingerprint))
            })
        }
        KeyringCommand::Use(selector) => {
            let client = client_for_change(&selector.client_args)?;
            let fingerprint = selector.fingerprint()?;
            client.put(&selector.request_path(&fingerprint), b"", None)?;
            wait_for_keyring_propagation(&client, selector.client_args.output_args.output, |keys| {
                keys.first() == Some(&fingerprint)
            })
        }
        KeyringCommand::Remove(selector) => {
            let client = client_for_change(&selector.client_args)?;
            let fingerprint = selector.fingerprint()?;
            client.delete(&selector.request_path(&fingerprint), None)?;
            wait_for_keyring_propagation(&client, selector.client_args.output_args.output, |keys| {
                !keys.contains(&fingerprint)
            })
        }
    }
}

/// Returns a client that may change the keys. An agent without tokens names its key file, and wants to see a key from it.
fn client_for_change(client_args: &ClientArgs) -> Result<AgentClient, CliError> {
    let mut client = new_client(client_args)?;
    let keyrings: Vec<KeyringBody> = output::parse_response(&client.get("/v1/keyring")?)?;
    // Without a key, the agent's refusal explains what is missing.
    if let Some(key) = keyrings.iter().find_map(read_current_key) {
        client.send_current_key(&key);
    }
    Ok(client)
}

/// Returns a key from the key file that `keyring` names. The agent chooses that path, so it gets nothing from the file
/// except a key whose fingerprint it has listed.
fn read_current_key(keyring: &KeyringBody) -> Option<String> {
    let file = keyring.key_file.as_deref().map(Path::new).filter(|file| file.is_file())?;
    let bytes = read_file(file).ok()?;
    let text = decode_text(&bytes).unwrap_or_else(MalformedText::into_lossy_text);
    let is_listed = |word: &&str| {
        tidings::config::fingerprints(word).is_ok_and(|fingerprints| keyring.keys.contains(&fingerprints[0]))
    };
    text.split(|c: char| c.is_whitespace() || c == '#').find(is_listed).map(str::to_owned)
}

fn generate() -> Result<(), CliError> {
    let key = random_key().map_err(|error| {
        CliError::new(
            ExitKind::Failed,
            format!("cannot generate an encryption key: {error}"),
            "check that the operating system's random number generator is available",
        )
    })?;
    // A file system may have no modes. The agent warns of a key file that others can read.
    let _ = make_stdout_private();
    output::print_line(&key)
}

/// Gives stdout mode 0600 if it is a file that the shell has just created, and whose mode nobody has therefore chosen.
fn make_stdout_private() -> io::Result<()> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = stdout.metadata()?;
    let mode = metadata.permissions().mode() & 0o777;
    let mask = Mode::from_raw_mode(0o077);
    #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
    let default_mode = 0o666 & !u32::from(umask(mask).as_raw_mode());
    // Under `sudo`, the shell may have had a more open umask than this process.
    let is_default_mode = mode == default_mode || mode & 0o007 != 0;
    if metadata.is_file() && metadata.len() == 0 && is_default_mode {
        stdout.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}

impl EncryptionKeySelector {
    /// Returns the fingerprint of the encryption key that the user selected. The command-line argument is
    /// either a fingerprint, or the path of a file with exactly one key.
    fn fingerprint(&self) -> Result<String, CliError> {
        let text = self.key.trim();
        if text.len() == 8 && text.chars().all(|c| c.is_ascii_hexdigit()) {
            return Ok(text.to_ascii_lowercase());
        }
        let file = Path::new(text);
        let fingerprints = tidings::config::fingerprints(&read_key_file(file)?)
            .map_err(|error| unusable_key_file_error(file, &error.to_string()))?;
        match fingerprints.as_slice() {
            [fingerprint] => Ok(fingerprint.clone()),
            fingerprints => {
                let message = format!(
                    "{text} contains {}, but this command needs exactly one: {}",
                    format_count(fingerprints.len(), "encryption key"),
                    fingerprints.join(", ")
                );
                Err(CliError::new(
                    ExitKind::Usage,
                    message,
                    "pass one of these fingerprints instead of the file",
                ))
            }
        }
    }

    fn request_path(&self, fingerprint: &str) -> String {
        format!("/v1/keyring/{}?force={}", percent_encode(fingerprint), self.force)
    }
}

fn read_key_file(file: &Path) -> Result<String, CliError> {
    let text = read_file(file).map_err(|error| error.to_string()).and_then(decode_text_file);
    text.map_err(|reason| unusable_key_file_error(file, &reason))
}

fn unusable_key_file_error(file: &Path, reason: &str) -> CliError {
    let fix = "pass a file with one encryption key per line, as printed by `tidings keyring generate`; `keyring use` and `keyring remove` also accept a fingerprint from `tidings keyring list`";
    CliError::new(
        ExitKind::Usage,
        format!("cannot read encryption keys from {}: {reason}", file.display()),
        fix,
    )
}

/// Waits until a keyring change has reached every live node that has encryption keys, and then prints the
/// keyrings.
///
/// A node is done once it has saved its keys and `is_applied` returns true for their fingerprints.
fn wait_for_keyring_propagation(
    client: &AgentClient,
    format: OutputFormat,
    is_applied: impl Fn(&[String]) -> bool,
) -> Result<(), CliError> {
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let body = client.get("/v1/keyring")?;
        let keyrings: Vec<KeyringBody> = output::parse_response(&body)?;
        let is_pending = |keyring: &&KeyringBody| {
            keyring.state == MemberStateBody::Live
                && !keyring.keys.is_empty()
                && !(is_applied(&keyring.keys) && keyring.saved)
        };
        let pending_keyrings: Vec<_> = keyrings.iter().filter(is_pending).collect();
        if pending_keyrings.is_empty() {
            return output::print_list(format, &body, |keyrings: Vec<KeyringBody>| {
                Ok(format_keyring_table(&keyrings))
            });
        }
        let pending_names =
            pending_keyrings.iter().map(|keyring| keyring.node.as_str()).collect::<Vec<_>>().join(", ");
        let all_applied = pending_keyrings.iter().all(|keyring| is_applied(&keyring.keys));
        let all_saves_failed = pending_keyrings.iter().all(|keyring| keyring.save_failed);
        if all_applied && (all_saves_failed || Instant::now() >= deadline) {
            let problem =
                if all_saves_failed { "cannot save the change" } else { "have not saved the change" };
            let message = format!(
                "the encryption keys were changed, but these nodes {problem} to their key file: {pending_names}"
            );
            let fix = "make the key file writable for those agents, or update the file by hand before they \
                 restart; give a program without a key file the new keys in its settings";
            return Err(CliError::new(ExitKind::Failed, message, fix));
        }
        if Instant::now() >= deadline {
            let message =
                format!("timed out waiting for these nodes to apply the keyring change: {pending_names}");
            return Err(CliError::new(
                ExitKind::TimedOut,
                message,
                "check their progress with `tidings keyring list`",
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn format_keyring_table(keyrings: &[KeyringBody]) -> String {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("STATE"),
        Column::LeftAligned("ENCRYPTS WITH"),
        Column::LeftAligned("ALSO DECRYPTS WITH"),
    ];
    let rows = keyrings.iter().map(|keyring| {
        let (primary_key, secondary_keys) = keyring
            .keys
            .split_first()
            .map_or(("-", &[][..]), |(primary_key, secondary_keys)| (primary_key, secondary_keys));
        let secondary_keys =
            if secondary_keys.is_empty() { "-".to_owned() } else { secondary_keys.join(", ") };
        vec![keyring.node.clone(), keyring.state.as_str().to_owned(), primary_key.to_owned(), secondary_keys]
    });
    let table = output::format_table(&columns, rows);
    let unsaved_nodes: Vec<_> =
        keyrings.iter().filter(|keyring| !keyring.saved).map(|keyring| keyring.node.as_str()).collect();
    if unsaved_nodes.is_empty() {
        table
    } else {
        format!("{table}\nnot saved to the key file on: {}", unsaved_nodes.join(", "))
    }
}
