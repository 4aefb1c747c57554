//! Reloads the configuration on SIGHUP, or when `tidings reload` or a Consul client asks for it.
//!
//! The settings that can change at run time are applied to the running agent. Changes to other settings only
//! cause a warning that a restart is needed.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tidings::Node;
use tidings::diagnostics::Encryption;
use tidings::internal::reload_keys_and_check_peers;
use tidings_api::bodies::agent_control::ReloadBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_consul::DefinitionDirectory;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::start_check::{self, AgentFiles};
use super::{next_program, node_error_to_cli_error, restart_check};
use crate::config::precedence::SettingsConsumer;
use crate::config::reload_request::ReloadRequest;
use crate::config::{AgentConfig, AgentFlags, ConsulDefinitions, ResolvedConfig};
use crate::http::access_control::AccessControl;
use crate::http::state::AppState;
use crate::log::LogHandle;
use crate::services::ServiceRegistry;

/// Applies a reloaded configuration. Holds the parts of the agent that a reload can change, and the original
/// command-line flags.
pub(super) struct ConfigReloader<'a> {
    pub(super) node: &'a Node,
    pub(super) state: &'a AppState,
    pub(super) registry: Arc<ServiceRegistry>,
    pub(super) flags: &'a AgentFlags,
    pub(super) program: &'a Path,
    pub(super) log_handle: LogHandle,
    /// The settings that are currently in effect. Service definitions are tracked by the registry instead.
    pub(super) running_config: AgentConfig,
    #[cfg(feature = "consul")]
    pub(super) consul_api: Option<Arc<crate::consul::ConsulApi>>,
}

/// The settings from which [`AccessControl`] is loaded.
const ACCESS_SETTINGS: [&str; 6] =
    ["api_token_file", "api_read_token_file", "token", "api_token_for", "api_cert", "api_key"];

/// How long a reload may take to read the configuration files. After this time the reload fails, and the next
/// reload can try again.
const CONFIG_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a stopping agent may take to read the names under which it will start again.
const IDENTITY_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `read_files` on a thread of its own: reads from a hung mount never return, and would use up the runtime's
/// blocking pool.
async fn read_on_own_thread<T: Send + 'static>(
    limit: Duration,
    read_files: impl FnOnce() -> Result<T, CliError> + Send + 'static,
) -> Result<T, CliError> {
    let (sender, receiver) = oneshot::channel();
    let spawn_result = thread::Builder::new().spawn(move || drop(sender.send(read_files())));
    spawn_result.map_err(|error| crate::runtime::system_error("cannot start a thread", &error))?;
    timeout(limit, receiver).await.ok().and_then(Result::ok).unwrap_or_else(|| {
        let message = format!(
            "reading the configuration, token and certificate files timed out after {} s",
            limit.as_secs()
        );
        let fix = "check that the file systems that hold these files are responding, then reload again";
        Err(CliError::new(ExitKind::Failed, message, fix))
    })
}

impl ConfigReloader<'_> {
    /// Reloads the configuration. If the new configuration is invalid, keeps the current one, and reports
    /// the error in the log and the status. Sends the result to `request`, if there is one.
    pub(super) async fn reload(&mut self, request: Option<ReloadRequest>) {
        let node = self.node;
        let mut report = ReloadBody::default();
        let applied = tokio::select! {
            result = self.try_reload(&mut report) => result,
            // The agent has to exit after `tidings leave`, even if a file hangs.
            () = node.stopped() => return,
        };
        let problem = match &applied {
            Err(CliError::Message { message, fix, .. }) => Some(format!(
                "the last reload failed, so some settings may be outdated ({message}): {fix}; a successful \
                 `tidings reload` clears this problem"
            )),
            Ok(_) | Err(CliError::BrokenPipe) => None,
        };
        // This fails only if the node has stopped, and then there is no status.
        let _ = node.set_warnings("reload", Vec::from_iter(problem)).await;
        // An invalid HCL file holds nothing else back, and has its own entry in the status.
        let mut result = applied.and_then(|definitions| definitions.require_valid_files());
        match &mut result {
            Ok(()) => {
                tracing::info!("{}", report.describe_changes());
                for warning in report.describe_needed_restart().iter().chain(&report.warnings) {
                    tracing::warn!("{warning}");
                }
            }
            Err(CliError::Message { message, fix, .. }) if report.changed.is_empty() => {
                tracing::error!(
                    %fix,
                    "cannot reload the configuration, so the agent keeps its previous settings: {message}"
                );
            }
            Err(CliError::Message { message, fix, .. }) => {
                *message = format!("{message} (already applied: {})", report.changed.join(", "));
                message.extend(report.warnings.iter().map(|warning| format!("; warning: {warning}")));
                tracing::error!(%fix, "cannot reload the whole configuration: {message}");
            }
            Err(CliError::BrokenPipe) => {}
        }
        if let Some(request) = request {
            // The client may have disconnected.
            let _ = request.send(result.map(|()| report));
        }
    }

    /// Fails if a restart would lose the node's state, or if the agent could not start with its current files.
    pub(super) async fn check_restart(&self) -> Result<(), CliError> {
        restart_check::check_config_file(self.flags)?;
        next_program::check_settings(self.program).await?;
        let flags = self.flags.clone();
        let read_settings = move || ResolvedConfig::resolve_for(&flags, SettingsConsumer::NextProgram);
        let next_config = read_on_own_thread(CONFIG_READ_TIMEOUT, read_settings).await?.config;
        restart_check::check_settings(self.node, &self.running_config, next_config).await?;
        restart_check::check_disk(self.node, &self.registry, &self.running_config).await
    }

    /// Returns whether the next start would use another node name or cluster name. Returns `false` if the
    /// settings cannot be read.
    pub(super) async fn is_identity_changing(&self) -> bool {
        let flags = self.flags.clone();
        let read_identity = move || {
            restart_check::check_config_file(&flags)?;
            let next = ResolvedConfig::resolve_for(&flags, SettingsConsumer::NextProgram)?.config;
            Ok((next.validate()?, next.cluster_name))
        };
        read_on_own_thread(IDENTITY_READ_TIMEOUT, read_identity).await.is_ok_and(|(name, cluster)| {
            name != self.node.name().as_str() || cluster != self.running_config.cluster_name
        })
    }

    /// Reads and applies the configuration. Records each change in `report` as soon as it is made, so that
    /// the report is also accurate after an error. Returns Consul's definitions, of which some may have been skipped.
    async fn try_reload(&mut self, report: &mut ReloadBody) -> Result<ConsulDefinitions, CliError> {
        let flags = self.flags.clone();
        let read_files = move || {
            let settings = ResolvedConfig::resolve(&flags)?;
            start_check::load_files(&settings).map(|files| (settings, files))
        };
        let (settings, AgentFiles { access, consul_definitions }) =
            read_on_own_thread(CONFIG_READ_TIMEOUT, read_files).await?;
        // Tokens change at once, whereas the listeners stay until a restart.
        settings.check_addresses_need_token(self.running_config.http_addresses())?;
        let new_config = &settings.config;
        let to_cli_error = |error: tidings::Error| node_error_to_cli_error(&error);
        // The steps that are most likely to fail come first, so that the settings then stay as they are.
        // The contents of the key, token and certificate files may have changed even if their paths have not.
        let (have_keys_changed, lockout_warning) =
            reload_keys_and_check_peers(self.node, new_config.adopted_key.clone())
                .await
                .map_err(to_cli_error)?;
        report.changed.extend(have_keys_changed.then(|| "key_file".to_owned()));
        report.warnings.extend(lockout_warning);
        if self.apply_consul_definitions(&consul_definitions.directory).await? {
            report.changed.push("consul_config_dir".to_owned());
        }
        report.warnings.extend(consul_definitions.warnings().cloned());
        self.state.report_consul_definitions(&consul_definitions).await;
        let (mut access_keys, mut other_keys): (Vec<_>, Vec<_>) = self
            .running_config
            .changed_settings(new_config)
            .into_iter()
            .filter(|key| !["service", "consul_config_dir"].contains(key))
            .partition(|key| ACCESS_SETTINGS.contains(key));
        // The node refuses to require encryption while a peer has none.
        other_keys.sort_by_key(|key| *key != "encryption");
        for key in other_keys {
            if self.apply_setting(key, &settings).await.map_err(to_cli_error)? {
                report.changed.push(key.to_owned());
            } else {
                report.needs_restart.push(key.to_owned());
            }
        }
        for key in access.changed_settings(&self.state.access_control()) {
            if !access_keys.contains(&key) {
                access_keys.push(key);
            }
        }
        report.changed.extend(access_keys.into_iter().map(str::to_owned));
        report.warnings.extend_from_slice(settings.warnings());
        report.warnings.extend(access.expiry_warning());
        self.apply_access_control(access, new_config);
        // Apply the configured instances even if the file is unchanged, because they may have been replaced
        // or deregistered since the last reload.
        let result = self.registry.apply_configured_instances(&new_config.services).await;
        match result {
            Ok(has_changed) => report.changed.extend(has_changed.then(|| "service".to_owned())),
            Err(_) => report.changed.push("possibly some of the services".to_owned()),
        }
        result.map_err(to_cli_error)?;
        // This comes last, so that a token can be revoked while the data directory is unusable.
        let runtime = Handle::current();
        read_on_own_thread(CONFIG_READ_TIMEOUT, move || start_check::check_machine(&settings, &runtime))
            .await?;
        Ok(consul_definitions)
    }

    /// Applies Consul's service definitions if the Consul API is running. Returns whether any changed.
    #[cfg_attr(not(feature = "consul"), allow(unused_variables, clippy::unused_async))]
    async fn apply_consul_definitions(&self, definitions: &DefinitionDirectory) -> Result<bool, CliError> {
        #[cfg(feature = "consul")]
        if let Some(consul_api) = &self.consul_api {
            return consul_api.apply_definitions(definitions).await;
        }
        Ok(false)
    }

    /// Applies the new value of the setting `key`. Returns `false` if the change needs a restart. The running
    /// configuration then keeps the old value, so that the next reload reports the setting again.
    async fn apply_setting(&mut self, key: &str, settings: &ResolvedConfig) -> Result<bool, tidings::Error> {
        let new = &settings.config;
        let running = &mut self.running_config;
        match key {
            "log_level" => {
                self.log_handle.set_level(&new.log_level);
                running.log_level.clone_from(&new.log_level);
            }
            "adopt_key" => running.adopted_key.clone_from(&new.adopted_key),
            "consul_local_script_checks" => running.allows_consul_scripts = new.allows_consul_scripts,
            "leave_on_interrupt" => running.leaves_on_interrupt = new.leaves_on_interrupt,
            "leave_on_terminate" => running.leaves_on_terminate = new.leaves_on_terminate,
            "patience" => {
                self.node.set_patience(new.patience_intervals).await?;
                running.patience_intervals = new.patience_intervals;
            }
            "allow_requests" => {
                self.node.set_allowed_requests(&new.remote_write_patterns).await?;
                running.remote_write_patterns.clone_from(&new.remote_write_patterns);
            }
            // Switching between seeds and a fixed list of neighbours needs a restart.
            "seed" | "neighbour" if running.neighbours.is_empty() == new.neighbours.is_empty() => {
                self.node
                    .set_seeds(if new.neighbours.is_empty() { &new.seeds } else { &new.neighbours })
                    .await?;
                self.state.set_seeds_setting_origin(settings.describe_seeds_origin());
                running.seeds.clone_from(&new.seeds);
                running.neighbours.clone_from(&new.neighbours);
            }
            "encryption" if ![running.encryption, new.encryption].contains(&Encryption::Off) => {
                self.node.require_encryption(new.encryption == Encryption::On).await?;
                running.encryption = new.encryption;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Replaces the tokens and the certificate with `access`, which was loaded from `new_config`.
    fn apply_access_control(&mut self, access: AccessControl, new_config: &AgentConfig) {
        self.state.set_access_control(access);
        let running = &mut self.running_config;
        running.api_token_file.clone_from(&new_config.api_token_file);
        running.api_read_token_file.clone_from(&new_config.api_read_token_file);
        running.named_tokens.clone_from(&new_config.named_tokens);
        running.api_token_scope = new_config.api_token_scope;
        running.api_tls_cert_file.clone_from(&new_config.api_tls_cert_file);
        running.api_tls_key_file.clone_from(&new_config.api_tls_key_file);
    }
}
