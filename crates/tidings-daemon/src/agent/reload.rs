//! Reads the configuration again, and takes over the settings that can change while a node runs.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tidings::Node;
use tidings::diagnostics::Encryption;
use tidings_api::error::{CliError, ExitKind};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::config::{AgentConfig, AgentFlags, ResolvedConfig};
use crate::http::access::AccessControl;
use crate::http::state::AppState;
use crate::log::LogHandle;
use crate::services::ServiceRegistry;

/// What a reload needs: the parts of the agent that it changes, and the flags that it reads again.
pub(super) struct ConfigReloader<'a> {
    pub(super) node: &'a Node,
    pub(super) state: &'a AppState,
    pub(super) registry: Arc<ServiceRegistry>,
    pub(super) flags: &'a AgentFlags,
    pub(super) log: LogHandle,
    /// The configuration that the agent runs with.
    pub(super) running_config: AgentConfig,
}

/// The settings that need no restart, beside the services.
const RELOADABLE_SETTINGS: [&str; 10] = [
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
async fn read_config_files(flags: AgentFlags) -> Result<(ResolvedConfig, AccessControl), CliError> {
    let read = move || {
        let settings = ResolvedConfig::resolve(&flags)?;
        settings.config.validate()?;
        let access = AccessControl::load(&settings.config)?;
        Ok((settings, access))
    };
    let (sender, receiver) = oneshot::channel();
    let spawned = thread::Builder::new().spawn(move || drop(sender.send(read())));
    spawned.map_err(|error| crate::runtime::system_error("no thread can be started", &error))?;
    timeout(READ_TIMEOUT, receiver).await.ok().and_then(Result::ok).unwrap_or_else(|| {
        let fact = format!("its files were not read within {} s", READ_TIMEOUT.as_secs());
        let fix = "check the mounts of the configuration, token and certificate files, and send SIGHUP again";
        Err(CliError::new(ExitKind::Failed, fact, fix))
    })
}

impl ConfigReloader<'_> {
    /// Reads the configuration again. If something is wrong with it, this is logged, and the agent goes on as before.
    pub(super) async fn reload(&mut self) {
        let node = self.node;
        let taken = tokio::select! {
            taken = self.try_reload() => taken,
            // The agent has to exit after `tidings leave`, even if a file hangs.
            () = node.stopped() => return,
        };
        match taken {
            Ok(()) => {}
            Err(CliError::Message { message: fact, fix, .. }) => {
                tracing::error!(%fix, "the configuration is not valid, and the agent keeps its former one: {fact}");
            }
            Err(CliError::BrokenPipe) => {}
        }
    }

    async fn try_reload(&mut self) -> Result<(), CliError> {
        let (settings, access) = read_config_files(self.flags.clone()).await?;
        let seeds_from = settings.describe_seeds_origin();
        let mut new = settings.config;
        let changed = self.running_config.changed_settings(&new).into_iter().filter(|key| *key != "service");
        let (mut taken, mut left): (Vec<_>, Vec<_>) =
            changed.partition(|key| RELOADABLE_SETTINGS.contains(key));
        let library = |error: tidings::Error| super::node_error_to_cli_error(&error);
        for key in &taken {
            match *key {
                "log_level" => self.log.set_level(&new.log_level),
                "patience" => self.node.set_patience(new.patience).await.map_err(library)?,
                "allow_requests" => {
                    self.node.set_allowed_requests(&new.remote_write_patterns).await.map_err(library)?;
                }
                _ => {}
            }
        }
        let is_other_kind = self.running_config.neighbours.is_empty() != new.neighbours.is_empty();
        if taken.iter().any(|key| ["seed", "neighbour"].contains(key)) && !is_other_kind {
            let contacts = if new.neighbours.is_empty() { &new.seeds } else { &new.neighbours };
            self.node.set_seeds(contacts).await.map_err(library)?;
            self.state.set_seeds_source(seeds_from);
        }
        if taken.contains(&"encryption") && !self.apply_encryption_setting(&mut new).await? {
            taken.retain(|key| *key != "encryption");
            left.push("encryption");
        }
        // The files may have changed under the same names.
        if self.node.reload_keys().await.map_err(library)? {
            taken.push("key_file");
        }
        let renewed = access.changed_settings(&self.state.access());
        taken.extend(renewed.into_iter().filter(|key| !taken.contains(key)).collect::<Vec<_>>());
        access.warnings(self.state.api_address()).iter().for_each(|note| tracing::warn!("{note}"));
        self.state.set_access(access);
        // Instances of the file may have been replaced or taken out since it was read last, also if it is the same.
        if self.registry.apply_configured_instances(&new.services).await.map_err(library)? {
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
            (self.running_config.seeds.clone(), self.running_config.neighbours.clone())
        } else {
            (new.seeds, new.neighbours)
        };
        self.running_config = AgentConfig {
            seeds,
            neighbours,
            remote_write_patterns: new.remote_write_patterns,
            patience: new.patience,
            log_level: new.log_level,
            services: new.services,
            encryption: new.encryption,
            api_token_file: new.api_token_file,
            api_token_scope: new.api_token_scope,
            api_cert: new.api_cert,
            api_key: new.api_key,
            ..self.running_config.clone()
        };
        Ok(())
    }

    /// Demands encryption of all nodes, or no longer does, as `new` says. Returns whether that needs no restart.
    async fn apply_encryption_setting(&self, new: &mut AgentConfig) -> Result<bool, CliError> {
        if [new.encryption, self.running_config.encryption].contains(&Encryption::Off) {
            new.encryption = self.running_config.encryption;
            return Ok(false);
        }
        let demanded = self.node.require_encryption(new.encryption == Encryption::On).await;
        demanded.map(|()| true).map_err(|error| super::node_error_to_cli_error(&error))
    }
}
