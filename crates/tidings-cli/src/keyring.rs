//! `tidings keyring`: makes keys, and changes those of a running cluster.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use tidings::random_key;
use tidings_api::body::{HolderBody, State};
use tidings_api::failure::{Exit, Failure};
use tidings_api::text::count;

use crate::client::{Client, To, escape};
use crate::commands::client;
use crate::output::{self, Column, Format};

/// What to do with the keys that encrypt what goes between nodes.
#[derive(Debug, Subcommand)]
pub enum KeyringCommand {
    /// Print a new random encryption key
    Generate,
    /// List the encryption keys of each node
    List {
        #[command(flatten)]
        to: To,
    },
    /// Send the encryption keys in a file to all nodes
    Install {
        /// The key file
        file: std::path::PathBuf,
        #[command(flatten)]
        to: To,
    },
    /// Make all nodes encrypt with a key that they have
    Use(Which),
    /// Remove an encryption key from all nodes
    Remove(Which),
}

/// A key that is there.
#[derive(Debug, Args)]
pub struct Which {
    /// The key: its fingerprint as `list` shows it, or a file that has it
    key: String,
    /// Do it even if that locks out nodes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    to: To,
}

/// How long to wait until all live nodes have taken a change over.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often to look.
const PAUSE: Duration = Duration::from_millis(100);

pub fn run(command: &KeyringCommand) -> Result<(), Failure> {
    match command {
        KeyringCommand::Generate => output::line(&random_key().map_err(|error| {
            Failure::new(Exit::Refused, error.to_string(), "look at this machine's limits")
        })?),
        KeyringCommand::List { to } => {
            let body = client(to)?.get("/v1/keyring")?;
            output::list(to.print.output, &body, |holders: Vec<HolderBody>| Ok(table(&holders)))
        }
        KeyringCommand::Install { file, to } => {
            let keys = read(file)?;
            let client = client(to)?;
            client.put("/v1/keyring", keys.as_bytes(), None)?;
            let names = tidings::fingerprints(&keys).map_err(|error| unusable(file, &error.to_string()))?;
            settle(&client, to.print.output, |keys| names.iter().all(|name| keys.contains(name)))
        }
        KeyringCommand::Use(which) => {
            let client = client(&which.to)?;
            let key = which.fingerprint()?;
            client.put(&which.path(&key), b"", None)?;
            settle(&client, which.to.print.output, |keys| keys.first() == Some(&key))
        }
        KeyringCommand::Remove(which) => {
            let client = client(&which.to)?;
            let key = which.fingerprint()?;
            client.delete(&which.path(&key), None)?;
            settle(&client, which.to.print.output, |keys| !keys.contains(&key))
        }
    }
}

impl Which {
    /// The fingerprint of the key.
    fn fingerprint(&self) -> Result<String, Failure> {
        let text = self.key.trim();
        if text.len() == 8 && text.chars().all(|c| c.is_ascii_hexdigit()) {
            return Ok(text.to_ascii_lowercase());
        }
        let file = Path::new(text);
        let names =
            tidings::fingerprints(&read(file)?).map_err(|error| unusable(file, &error.to_string()))?;
        match names.as_slice() {
            [name] => Ok(name.clone()),
            names => {
                let fact = format!("{text} has {}: {}", count(names.len(), "key"), names.join(", "));
                Err(Failure::new(Exit::Usage, fact, "give the fingerprint of one"))
            }
        }
    }

    fn path(&self, key: &str) -> String {
        format!("/v1/keyring/{}?force={}", escape(key), self.force)
    }
}

fn read(file: &Path) -> Result<String, Failure> {
    fs::read_to_string(file).map_err(|error| unusable(file, &error.to_string()))
}

fn unusable(file: &Path, why: &str) -> Failure {
    let fix = "give a fingerprint as `tidings keyring list` shows it, or a file with one key per line, as `tidings keyring generate` makes it";
    Failure::new(Exit::Usage, format!("{} can't be used: {why}", file.display()), fix)
}

/// Waits until `holds` is true of the keys of all live nodes that encrypt, and each has saved them. Then prints the
/// keys.
fn settle(client: &Client, format: Format, holds: impl Fn(&[String]) -> bool) -> Result<(), Failure> {
    let until = Instant::now() + PATIENCE;
    loop {
        let body = client.get("/v1/keyring")?;
        let holders: Vec<HolderBody> = output::understand(&body)?;
        let is_late = |holder: &&HolderBody| {
            holder.state == State::Live && !holder.keys.is_empty() && !(holds(&holder.keys) && holder.saved)
        };
        let late: Vec<_> = holders.iter().filter(is_late).collect();
        if late.is_empty() {
            return output::list(format, &body, |holders: Vec<HolderBody>| Ok(table(&holders)));
        }
        let names = late.iter().map(|holder| holder.node.as_str()).collect::<Vec<_>>().join(", ");
        let is_changed = late.iter().all(|holder| holds(&holder.keys));
        let have_failed = late.iter().all(|holder| holder.save_failed);
        if is_changed && (have_failed || Instant::now() >= until) {
            let what = if have_failed { "can't save them" } else { "have not saved them" };
            let fact = format!("the keys are changed, and these nodes {what}: {names}");
            let fix =
                "let their agents write the key file, or write the keys into it by hand before a restart";
            return Err(Failure::new(Exit::Refused, fact, fix));
        }
        if Instant::now() >= until {
            let fact = format!("these nodes have not applied the change yet: {names}");
            return Err(Failure::new(Exit::Late, fact, "look again with `tidings keyring list`"));
        }
        std::thread::sleep(PAUSE);
    }
}

fn table(holders: &[HolderBody]) -> String {
    let columns = [
        Column::Left("NODE"),
        Column::Left("STATE"),
        Column::Left("ENCRYPTS WITH"),
        Column::Left("ALSO OPENS"),
    ];
    let rows = holders.iter().map(|holder| {
        let (first, rest) = holder.keys.split_first().map_or(("-", &[][..]), |(first, rest)| (first, rest));
        let rest = if rest.is_empty() { "-".to_owned() } else { rest.join(", ") };
        vec![holder.node.clone(), holder.state.as_str().to_owned(), first.to_owned(), rest]
    });
    let table = output::table(&columns, rows);
    let unsaved: Vec<_> =
        holders.iter().filter(|holder| !holder.saved).map(|holder| holder.node.as_str()).collect();
    if unsaved.is_empty() { table } else { format!("{table}\nnot saved: {}", unsaved.join(", ")) }
}
