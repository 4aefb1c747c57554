//! Reloads the configuration on SIGHUP, or when a Consul client asks for it.
//!
//! The settings that can change at run time are applied to the running agent. Changes to other settings only
//! cause a warning that a restart is needed.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tidings::Node;
use tidings::diagnostics::Encryption;
use tidings_api::error::{CliError, ExitKind};
use tidings_consul::Instance;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::config::reload_request::ReloadRequest;
use crate::config::{AgentConfig, AgentFlags, ResolvedConfig};
use crate::http::access_control::AccessControl;
use crate::http::app_state::AppState;
use crate::log::LogHandle;
use crate::services::ServiceRegistry;

/// Applies a reloaded configuration. Holds the parts of the agent that a reload can change, and the original
/// command-line flags.
pub(super) struct ConfigReloader<'a> {
    pub(super) node: &'a Node,
    pub(super) state: &'a AppState,
    pub(super) registry: Arc<ServiceRegistry>,
    pub(super) flags: &'a AgentFlags,
    pub(super) log_handle: LogHandle,
    /// The configuration that is currently in effect.
    pub(super) running_config: AgentConfig,
    #[cfg(feature = "consul")]
    pub(super) consul_api: Option<Arc<crate::consul::ConsulApi>>,
}

/// Everything that a reload reads and validates before it changes the running agent.
struct ConfigFiles {
    settings: ResolvedConfig,
    access: AccessControl,
    consul_definitions: Vec<Instance>,
}

/// The names of the settings that can change without a restart. Service definitions can also change without a
/// restart, but are handled separately.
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

/// How long a reload may take to read the configuration files. After this time the reload fails, and the next
/// SIGHUP can try again.
const CONFIG_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the configuration, the tokens, the certificate and Consul's definitions, and looks up host names.
///
/// This uses a thread of its own: reads from a hung mount never return, and would use up the runtime's
/// blocking pool.
async fn read_config_files(flags: AgentFlags) -> Result<ConfigFiles, CliError> {
    let read_files = move || {
        let settings = ResolvedConfig::resolve(&flags)?;
        settings.config.validate()?;
        let access = AccessControl::load(&settings.config)?;
        let consul_definitions = settings.config.load_consul_definitions()?;
        Ok(ConfigFiles { settings, access, consul_definitions })
    };
    let (sender, receiver) = oneshot::channel();
    let spawn_result = thread::Builder::new().spawn(move || drop(sender.send(read_files())));
    spawn_result.map_err(|error| crate::runtime::system_error("cannot start a thread", &error))?;
    timeout(CONFIG_READ_TIMEOUT, receiver).await.ok().and_then(Result::ok).unwrap_or_else(|| {
        let message = format!(
            "reading the configuration, token and certificate files timed out after {} s",
            CONFIG_READ_TIMEOUT.as_secs()
        );
        let fix = "check that the file systems that hold these files are responding, then send SIGHUP again";
        Err(CliError::new(ExitKind::Failed, message, fix))
    })
}

impl ConfigReloader<'_> {
    /// Reloads the configuration. If the new configuration is invalid, logs the error and keeps the current
    /// one. Sends the result to `request`, if there is one.
    pub(super) async fn reload(&mut self, request: Option<ReloadRequest>) {
        let node = self.node;
        let result = tokio::select! {
            result = self.try_reload() => result,
            // The agent has to exit after `tidings leave`, even if a file hangs.
            () = node.stopped() => return,
        };
        match &result {
            Ok(()) => {}
            Err(CliError::Message { message, fix, .. }) => {
                tracing::error!(
                    %fix,
                    "cannot reload the configuration, so the agent keeps its previous settings: {message}"
                );
            }
            Err(CliError::BrokenPipe) => {}
        }
        if let Some(request) = request {
            // The client may have disconnected.
            let _ = request.send(result);
        }
    }

    async fn try_reload(&mut self) -> Result<(), CliError> {
        let ConfigFiles { settings, access, consul_definitions } =
            read_config_files(self.flags.clone()).await?;
        // This comes first, so that the settings stay as they are if the node refuses a definition.
        let has_new_definitions = self.apply_consul_definitions(&consul_definitions).await?;
        let seeds_source = settings.describe_seeds_origin();
        let mut new_config = settings.config;
        let changed_keys = self
            .running_config
            .changed_settings(&new_config)
            .into_iter()
            .filter(|key| !["service", "consul_config_dir"].contains(key));
        let (mut applied, mut needs_restart): (Vec<_>, Vec<_>) =
            changed_keys.partition(|key| RELOADABLE_SETTINGS.contains(key));
        let to_cli_error = |error: tidings::Error| super::node_error_to_cli_error(&error);
        for key in &applied {
            match *key {
                "log_level" => self.log_handle.set_level(&new_config.log_level),
                "patience" => {
                    self.node.set_patience(new_config.patience_intervals).await.map_err(to_cli_error)?;
                }
                "allow_requests" => {
                    self.node
                        .set_allowed_requests(&new_config.remote_write_patterns)
                        .await
                        .map_err(to_cli_error)?;
                }
                _ => {}
            }
        }
        // Switching between seeds and a fixed list of neighbours needs a restart.
        let switches_topology = self.running_config.neighbours.is_empty() != new_config.neighbours.is_empty();
        if applied.iter().any(|key| ["seed", "neighbour"].contains(key)) && !switches_topology {
            let seeds_or_neighbours =
                if new_config.neighbours.is_empty() { &new_config.seeds } else { &new_config.neighbours };
            self.node.set_seeds(seeds_or_neighbours).await.map_err(to_cli_error)?;
            self.state.set_seeds_setting_origin(seeds_source);
        }
        if applied.contains(&"encryption") && !self.apply_encryption_setting(&mut new_config).await? {
            applied.retain(|key| *key != "encryption");
            needs_restart.push("encryption");
        }
        // The contents of the key, token and certificate files may have changed even if their paths have not.
        if self.node.reload_keys().await.map_err(to_cli_error)? {
            applied.push("key_file");
        }
        let changed_access_keys = access.changed_settings(&self.state.access_control());
        let additional_keys: Vec<_> =
            changed_access_keys.into_iter().filter(|key| !applied.contains(key)).collect();
        applied.extend(additional_keys);
        for warning in access.warnings(self.state.api_address()) {
            tracing::warn!("{warning}");
        }
        self.state.set_access_control(access);
        // Apply the configured instances even if the file is unchanged, because they may have been replaced
        // or deregistered since the last reload.
        if self.registry.apply_configured_instances(&new_config.services).await.map_err(to_cli_error)? {
            applied.push("service");
        }
        applied.extend(has_new_definitions.then_some("consul_config_dir"));
        let applied_list = if applied.is_empty() { "nothing".to_owned() } else { applied.join(", ") };
        tracing::info!("reloaded the configuration: {applied_list} changed");
        if switches_topology {
            needs_restart.push("neighbour");
        }
        if !needs_restart.is_empty() {
            let settings = needs_restart.join(", ");
            tracing::warn!("some changed settings take effect only when you restart the agent: {settings}");
        }
        self.update_running_config(new_config, switches_topology);
        Ok(())
    }

    /// Applies Consul's service definitions if the Consul API is running. Returns whether any changed.
    #[cfg_attr(not(feature = "consul"), allow(unused_variables, clippy::unused_async))]
    async fn apply_consul_definitions(&self, definitions: &[Instance]) -> Result<bool, CliError> {
        #[cfg(feature = "consul")]
        if let Some(consul_api) = &self.consul_api {
            return consul_api.apply_definitions(definitions).await;
        }
        Ok(false)
    }

    /// Records the settings that a reload has applied. Settings that need a restart keep their old values, so
    /// that the next reload warns about them again.
    fn update_running_config(&mut self, new_config: AgentConfig, switches_topology: bool) {
        let (seeds, neighbours) = if switches_topology {
            (self.running_config.seeds.clone(), self.running_config.neighbours.clone())
        } else {
            (new_config.seeds, new_config.neighbours)
        };
        self.running_config = AgentConfig {
            seeds,
            neighbours,
            remote_write_patterns: new_config.remote_write_patterns,
            patience_intervals: new_config.patience_intervals,
            log_level: new_config.log_level,
            services: new_config.services,
            encryption: new_config.encryption,
            api_token_file: new_config.api_token_file,
            api_token_scope: new_config.api_token_scope,
            api_tls_cert_file: new_config.api_tls_cert_file,
            api_tls_key_file: new_config.api_tls_key_file,
            consul_config_dir: new_config.consul_config_dir,
            ..self.running_config.clone()
        };
    }

    /// Makes the node require encryption from other nodes, or stop requiring it, according to `new_config`.
    ///
    /// Returns `false` if the `encryption` setting changes to or from `off`, which needs a restart. In that
    /// case, the setting in `new_config` is reset to the value that is currently in effect.
    async fn apply_encryption_setting(&self, new_config: &mut AgentConfig) -> Result<bool, CliError> {
        if [new_config.encryption, self.running_config.encryption].contains(&Encryption::Off) {
            new_config.encryption = self.running_config.encryption;
            return Ok(false);
        }
        let result = self.node.require_encryption(new_config.encryption == Encryption::On).await;
        result.map(|()| true).map_err(|error| super::node_error_to_cli_error(&error))
    }
}
