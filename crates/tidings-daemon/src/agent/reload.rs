//! Reads the configuration again, and takes over the settings that can change while a node runs.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tidings::{Encryption, Node};
use tidings_api::failure::{Exit, Failure};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::config::{AgentConfig, Flags, Settings};
use crate::http::access::Access;
use crate::http::state::Desk;
use crate::log::Log;
use crate::services::Registry;

/// What a reload needs: the parts of the agent that it changes, and the flags that it reads again.
pub(super) struct Reload<'a> {
    pub(super) node: &'a Node,
    pub(super) desk: &'a Desk,
    pub(super) registry: Arc<Registry>,
    pub(super) flags: &'a Flags,
    pub(super) log: Log,
    /// The configuration that the agent runs with.
    pub(super) running: AgentConfig,
}

/// The settings that need no restart, beside the services.
const TAKEN: [&str; 10] = [
    "encryption",
    "seed",
    "neighbour",
    "allow_requests",
    "patience",
    "log_level",
    "api_token_file",
    "api_token_for",
    "api_cert",
    "api_key",
];

/// How long reading the files may take. After that the reload fails, and the next SIGHUP can try again.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the configuration, the tokens and the certificate, and looks up host names.
///
/// This uses a thread of its own: reads from a hung mount never return, and would use up the runtime's blocking pool.
async fn read_files(flags: Flags) -> Result<(Settings, Access), Failure> {
    let read = move || {
        let settings = Settings::resolve(&flags)?;
        settings.config.check()?;
        let access = Access::read(&settings.config)?;
        Ok((settings, access))
    };
    let (sender, receiver) = oneshot::channel();
    let spawned = thread::Builder::new().spawn(move || drop(sender.send(read())));
    spawned.map_err(|error| crate::runtime::system("no thread can be started", &error))?;
    timeout(READ_TIMEOUT, receiver).await.ok().and_then(Result::ok).unwrap_or_else(|| {
        let fact = format!("its files were not read within {} s", READ_TIMEOUT.as_secs());
        let fix = "check the mounts of the configuration, token and certificate files, and send SIGHUP again";
        Err(Failure::new(Exit::Refused, fact, fix))
    })
}

impl Reload<'_> {
    /// Reads the configuration again. If something is wrong with it, this is logged, and the agent goes on as before.
    pub(super) async fn run(&mut self) {
        let node = self.node;
        let taken = tokio::select! {
            taken = self.take() => taken,
            // The agent has to exit after `tidings leave`, even if a file hangs.
            () = node.stopped() => return,
        };
        match taken {
            Ok(()) => {}
            Err(Failure::Told { fact, fix, .. }) => {
                tracing::error!(%fix, "the configuration is not valid, and the agent keeps its former one: {fact}");
            }
            Err(Failure::ReaderGone) => {}
        }
    }

    async fn take(&mut self) -> Result<(), Failure> {
        let (settings, access) = read_files(self.flags.clone()).await?;
        let seeds_from = settings.source_of_seeds();
        let mut new = settings.config;
        let changed = self.running.differs_in(&new).into_iter().filter(|key| *key != "service");
        let (mut taken, mut left): (Vec<_>, Vec<_>) = changed.partition(|key| TAKEN.contains(key));
        let library = |error: tidings::Error| super::not_started(&error);
        for key in &taken {
            match *key {
                "log_level" => self.log.change(&new.log_level),
                "patience" => self.node.set_patience(new.patience).await.map_err(library)?,
                "allow_requests" => {
                    self.node.set_allowed_requests(&new.allow_requests).await.map_err(library)?;
                }
                _ => {}
            }
        }
        let is_other_kind = self.running.neighbours.is_empty() != new.neighbours.is_empty();
        if taken.iter().any(|key| ["seed", "neighbour"].contains(key)) && !is_other_kind {
            let contacts = if new.neighbours.is_empty() { &new.seeds } else { &new.neighbours };
            self.node.set_seeds(contacts).await.map_err(library)?;
            self.desk.set_seeds_from(seeds_from);
        }
        if taken.contains(&"encryption") && !self.change_encryption(&mut new).await? {
            taken.retain(|key| *key != "encryption");
            left.push("encryption");
        }
        // The files may have changed under the same names.
        if self.node.reload_keys().await.map_err(library)? {
            taken.push("key_file");
        }
        let renewed = access.differs_in(&self.desk.access());
        taken.extend(renewed.into_iter().filter(|key| !taken.contains(key)).collect::<Vec<_>>());
        access.notes(self.desk.api()).iter().for_each(|note| tracing::warn!("{note}"));
        self.desk.set_access(access);
        // Instances of the file may have been replaced or taken out since it was read last, also if it is the same.
        if self.registry.configure(&new.services).await.map_err(library)? {
            taken.push("service");
        }
        let taken = if taken.is_empty() { "nothing".to_owned() } else { taken.join(", ") };
        tracing::info!("the configuration was read again: {taken} changed");
        if is_other_kind {
            left.push("neighbour");
        }
        if !left.is_empty() {
            tracing::warn!("restart the agent to apply the changes of {}", left.join(", "));
        }
        // The settings that need a restart keep their old values here. So the next reload warns of them again.
        let (seeds, neighbours) = if is_other_kind {
            (self.running.seeds.clone(), self.running.neighbours.clone())
        } else {
            (new.seeds, new.neighbours)
        };
        self.running = AgentConfig {
            seeds,
            neighbours,
            allow_requests: new.allow_requests,
            patience: new.patience,
            log_level: new.log_level,
            services: new.services,
            encryption: new.encryption,
            api_token_file: new.api_token_file,
            api_token_for: new.api_token_for,
            api_cert: new.api_cert,
            api_key: new.api_key,
            ..self.running.clone()
        };
        Ok(())
    }

    /// Demands encryption of all nodes, or no longer does, as `new` says. Returns whether that needs no restart.
    async fn change_encryption(&self, new: &mut AgentConfig) -> Result<bool, Failure> {
        if [new.encryption, self.running.encryption].contains(&Encryption::Off) {
            new.encryption = self.running.encryption;
            return Ok(false);
        }
        let demanded = self.node.demand_encryption(new.encryption == Encryption::On).await;
        demanded.map(|()| true).map_err(|error| super::not_started(&error))
    }
}
