//! The main loop of `tidings agent`: startup, signal handling and shutdown.
//!
//! The agent binds its listeners, starts a [`Node`], and then starts the health checks and the HTTP, DNS and
//! Consul servers around it. SIGHUP reloads the configuration. SIGTERM and SIGINT make the node leave the
//! cluster or stop for a restart, after which the process exits.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use tidings::internal::builder::in_agent;
use tidings::{Builder, Node};
use tidings_api::bodies::ReadyBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::config::reload_request::{ReloadRequest, RestartRequest};
use crate::config::{AgentConfig, AgentFlags, KEY_FILE_FIX, ResolvedConfig};
#[cfg(feature = "consul")]
use crate::consul;
use crate::dns::{DnsServer, ServedNames};
use crate::http::access_control::AccessControl;
use crate::http::event_log::EventLog;
use crate::http::state::propagation_settings::GossipTiming;
use crate::http::state::{AppConfig, AppState};
use crate::http::{self, StartupGate};
use crate::limits;
use crate::log::LogHandle;
use crate::loopback::{self, GossipAddressSettings};
use crate::runtime::build_runtime;
use crate::services::{ServiceCatalog, ServiceRegistry};
use config_reload::ConfigReloader;
use http_listener_setup::ClientSockets;
use saved_addresses::SavedAddresses;
use shutdown::{HttpServerTask, RunningAgent, StopCause};
use signals::{NonFatalSignals, SignalAction, Signals};
pub use start_check::{AgentFiles, check_start};

mod address_monitor;
mod config_reload;
mod data_dir_lock;
mod http_listener_setup;
mod next_program;
mod node_startup;
mod restart_check;
mod saved_addresses;
mod shutdown;
mod signals;
mod start_check;
mod systemd;

/// What the process does once the agent has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterStop {
    Exit,
    StartAgain,
}

/// Runs the agent until its node leaves the cluster or stops. A restart would run `program`.
pub(crate) fn run(flags: &AgentFlags, program: &Path) -> Result<AfterStop, CliError> {
    let non_fatal_signals = NonFatalSignals::listen()?;
    let settings = ResolvedConfig::resolve(flags)?;
    let log_handle = LogHandle::init(&settings.config.log_level, settings.config.log_format);
    for warning in settings.warnings() {
        settings.config.log_format.print_warning(warning);
    }
    limits::raise_open_file_limit();
    let runtime = build_runtime(WORKER_THREADS)?;
    let result =
        runtime.block_on(run_node_and_servers(settings, flags, program, log_handle, non_fatal_signals));
    // Don't wait for blocking tasks, because a hung disk would keep the process from exiting.
    runtime.shutdown_background();
    crate::services::kill_check_processes();
    result
}

/// The number of tokio worker threads. With two threads, one can gossip while the other writes a large HTTP
/// response. More threads would only use more memory.
const WORKER_THREADS: usize = 2;

/// Converts an error of the `tidings` library into a [`CliError`], which has a message, an exit code and a
/// suggested fix.
pub fn node_error_to_cli_error(error: &tidings::Error) -> CliError {
    use tidings::Error::{
        Advertise, Config, KeyRequired, LinkLocal, LoopbackStore, Name, OtherFamily, OtherInstallation, Seed,
        SeedsAndNeighbours,
    };
    // Errors caused by the settings are usage errors. Errors from the system are not.
    let is_usage_error = matches!(
        error,
        Name(_)
            | Config(_)
            | Seed { .. }
            | SeedsAndNeighbours
            | Advertise { .. }
            | LinkLocal { .. }
            | OtherFamily { .. }
            | KeyRequired
            | OtherInstallation { .. }
            | LoopbackStore { .. }
    );
    let exit_kind = if is_usage_error { ExitKind::Usage } else { ExitKind::Failed };
    let fix = suggest_fix(error).unwrap_or_else(|| "see `tidings agent --help`".to_owned());
    CliError::new(exit_kind, error.to_string(), fix)
}

/// Returns how to fix an error of the `tidings` library, in terms of the agent's settings.
#[expect(clippy::wildcard_enum_match_arm, reason = "the library's advice suits all other errors")]
pub fn suggest_fix(error: &tidings::Error) -> Option<String> {
    let adopt =
        |fingerprint| format!("set `adopt_key = \"{fingerprint}\"` or TIDINGS_ADOPT_KEY={fingerprint}");
    Some(match error {
        tidings::Error::NameTaken { there, .. } => format!(
            "choose a different node name with --name (the default is the hostname), or stop the process at {there}"
        ),
        tidings::Error::DataDirOfAnother { owner, .. } => format!(
            "give each node its own data directory; if this is the same node, set `name` or `renamed_from` to {owner}"
        ),
        tidings::Error::KeyRequired => KEY_FILE_FIX.to_owned(),
        tidings::Error::OtherInstallation { fingerprint, .. } => format!(
            "check `key_file`; if this machine has moved to another installation, give it an empty `data_dir`; if its \
             own cluster's key is new, {}",
            adopt(fingerprint)
        ),
        tidings::Error::LoopbackStore { fingerprint, .. } => format!(
            "to discard them, stop the agent and delete that directory; to keep them, {}",
            adopt(fingerprint)
        ),
        _ => return error.suggested_fix(),
    })
}

/// Runs [`check_start`] on a blocking thread, because the files may be on a hung mount.
async fn check_start_in_background(
    settings: ResolvedConfig,
) -> Result<(ResolvedConfig, AgentFiles), CliError> {
    let check = move || check_start(&settings, &Handle::current()).map(|files| (settings, files));
    let (settings, files) = spawn_blocking(check).await.expect("the check does not panic")?;
    for warning in files.consul_definitions.warnings().chain(&files.access.expiry_warning()) {
        tracing::warn!("{warning}");
    }
    Ok((settings, files))
}

/// Runs `startup` to completion, or returns `None` if a shutdown signal arrives first.
///
/// Startup can take long, because it waits for DNS names, networks and other processes.
async fn run_unless_shutdown<T>(startup: impl Future<Output = T>, signals: &mut Signals) -> Option<T> {
    tokio::select! {
        output = startup => Some(output),
        _ = signals.wait_for_shutdown() => {
            tracing::info!("the agent was stopped before it had finished starting");
            None
        }
    }
}

/// Handles reload signals and requests until the agent has to stop.
async fn handle_signals(
    signals: &mut Signals,
    mut reload_requests: mpsc::Receiver<ReloadRequest>,
    mut restart_requests: mpsc::Receiver<RestartRequest>,
    reloader: &mut ConfigReloader<'_>,
) -> StopCause {
    loop {
        let request = tokio::select! {
            action = signals.next_action() => match action {
                SignalAction::Shutdown(signal) => return StopCause::Signal(signal),
                SignalAction::Reload => None,
            },
            Some(request) = reload_requests.recv() => Some(request),
            Some(request) = restart_requests.recv() => match handle_restart(request, signals, reloader).await {
                Some(cause) => return cause,
                None => continue,
            },
            () = reloader.node.stopped() => return StopCause::NodeStopped,
        };
        tokio::select! {
            () = reloader.reload(request) => {}
            signal = signals.wait_for_shutdown() => return StopCause::Signal(signal),
        }
    }
}

/// Accepts or refuses a restart. Returns `None` if the agent keeps running.
async fn handle_restart(
    request: RestartRequest,
    signals: &mut Signals,
    reloader: &ConfigReloader<'_>,
) -> Option<StopCause> {
    let prepare = async {
        next_program::check_executable(reloader.program).await?;
        reloader.check_restart().await?;
        // This is the main thread, which makes the `exec`.
        NonFatalSignals::block();
        Ok(())
    };
    let result = tokio::select! {
        biased;
        signal = signals.wait_for_shutdown() => return Some(StopCause::Signal(signal)),
        _ = reloader.state.wait_for_shutdown() => return None,
        result = prepare => result,
    };
    let cause = result.is_ok().then_some(StopCause::RestartRequest);
    // The client may have disconnected.
    let _ = request.send(result);
    cause
}

/// Starts the node and all servers, runs until a signal arrives or the node stops, and then shuts down.
async fn run_node_and_servers(
    settings: ResolvedConfig,
    flags: &AgentFlags,
    program: &Path,
    log_handle: LogHandle,
    non_fatal_signals: NonFatalSignals,
) -> Result<AfterStop, CliError> {
    let deadline = Instant::now() + settings.config.name_conflict_timeout;
    let mut signals = Signals::new(non_fatal_signals, settings.config.leaves_on_interrupt)?;
    let supervisor_notifier = systemd::spawn_notifier();
    let check_result = run_unless_shutdown(check_start_in_background(settings), &mut signals).await;
    let Some((settings, files)) = check_result.transpose()? else { return Ok(AfterStop::Exit) };
    let AgentFiles { access, consul_definitions } = files;
    let config = &settings.config;
    // Bind the listeners first. Once the node gossips, other nodes rely on it, so startup should no longer
    // fail.
    let bind_result = run_unless_shutdown(ClientSockets::bind(&settings, deadline), &mut signals).await;
    let Some(sockets) = bind_result.transpose()? else { return Ok(AfterStop::Exit) };
    let ClientSockets { listeners, api_address, connections, dns_sockets, metrics_listener, .. } = sockets;
    let startup_gate = StartupGate::new();
    let builder = http_listener_setup::advertise_api_address(unresolved_node_builder(config)?, &api_address);
    let node_startup = node_startup::start_node(builder, config, &consul_definitions.directory, deadline);
    let start_result = tokio::select! {
        start_result = run_unless_shutdown(node_startup, &mut signals) => start_result,
        never = startup_gate.serve(&listeners, &connections, Some(&access)) => match never {},
        never = metrics_listener.serve_during_start() => match never {},
    };
    let Some((node, startup_instances)) = start_result.transpose()? else { return Ok(AfterStop::Exit) };
    let to_cli_error = |error| node_error_to_cli_error(&error);
    let registry = ServiceRegistry::start(node.clone(), startup_instances).await.map_err(to_cli_error)?;
    SavedAddresses::save(&node, config).await;
    node_startup::follow_advertised_address(&node, &registry, config);
    #[cfg(feature = "cassandra")]
    crate::cassandra::start_observer(&node, config).await;
    let catalog = ServiceCatalog::new(node.clone());
    let event_log = EventLog::spawn(&node, config.data_dir.as_deref()).await.map_err(to_cli_error)?;
    let app_config = build_app_config(&settings, api_address, access, &registry, &catalog);
    let (reload_sender, reload_requests) = mpsc::channel(1);
    let (restart_sender, restart_requests) = mpsc::channel(1);
    let state = AppState::new(node.clone(), Arc::clone(&event_log), app_config);
    let state = Arc::new(state.with_main_loop(reload_sender.clone(), restart_sender));

    state.report_consul_definitions(&consul_definitions).await;
    let routes = http::router(Router::new(), Arc::clone(&state));
    startup_gate.open(routes.clone());
    tokio::spawn(http::state::cluster_join_logging::log_join_progress(Arc::clone(&state)));
    state.start_counters();
    let http_server = HttpServerTask::spawn(routes, listeners, connections, Arc::clone(&state));
    let listen_addresses = [("api", state.api_address().tcp_address), ("dns", config.dns_address)];
    tokio::spawn(address_monitor::warn_about_lost_addresses(node.clone(), listen_addresses));
    #[cfg(feature = "consul")]
    let consul_address = sockets.consul_listener.address();
    #[cfg(not(feature = "consul"))]
    let consul_address = None;
    #[cfg(feature = "consul")]
    let consul_api =
        sockets.consul_listener.serve(&state, &consul_definitions.directory, reload_sender).await;
    let dns_address = dns_sockets.as_ref().map(|dns| dns.address);
    announce_ready(&node, &state, config, [dns_address, consul_address, metrics_listener.address]);
    metrics_listener.serve(Arc::clone(&state));
    if let Some(sockets) = dns_sockets {
        let dns_server = DnsServer {
            node: node.clone(),
            catalog,
            served_names: ServedNames::default(),
            #[cfg(feature = "consul")]
            consul: consul_api.as_ref().map(consul::ConsulApi::dns_catalog),
        };
        tokio::spawn(dns_server.serve(sockets));
    }
    // Sending fails if there is no supervisor, because the notifier task has then already ended.
    let _ = supervisor_notifier.send(Arc::clone(&state));

    let mut reloader = ConfigReloader {
        node: &node,
        state: &state,
        registry: Arc::clone(&registry),
        flags,
        program,
        log_handle,
        running_config: settings.config,
        #[cfg(feature = "consul")]
        consul_api,
    };
    let cause = handle_signals(&mut signals, reload_requests, restart_requests, &mut reloader).await;
    RunningAgent { state: &state, http_server }.shut_down(cause, &reloader).await?;
    // A supervisor's request to stop overrides the restart.
    let starts_again = matches!(cause, StopCause::RestartRequest) && !signals.has_pending_shutdown();
    Ok(if starts_again { AfterStop::StartAgain } else { AfterStop::Exit })
}

/// Collects the settings and shared handles that the HTTP handlers need.
fn build_app_config(
    settings: &ResolvedConfig,
    api_address: ApiAddress,
    access: AccessControl,
    registry: &Arc<ServiceRegistry>,
    catalog: &Arc<ServiceCatalog>,
) -> AppConfig {
    let config = &settings.config;
    AppConfig {
        api_address,
        access_control: access,
        allowed_hosts: config.api_allowed_hosts.clone(),
        is_ui_enabled: config.is_ui_enabled,
        accepts_shared_writes: config.accepts_shared_writes,
        max_watchers: limits::max_watchers(),
        ready_without_join_after: config.ready_without_join_after,
        registry: Arc::clone(registry),
        catalog: Arc::clone(catalog),
        default_zone: config.zone.clone(),
        gossip_timing: GossipTiming::from(config),
        seeds_setting_origin: settings.describe_seeds_origin(),
        gossip_address_settings: Some(GossipAddressSettings::new(settings)),
    }
}

/// Validates `config`, and returns a node builder with its settings.
pub fn node_builder(config: &AgentConfig) -> Result<Builder, CliError> {
    let builder = unresolved_node_builder(config)?;
    let Some(advertise) = &config.advertise_address else { return Ok(builder) };
    Ok(builder.advertise_one_of(advertise.resolve()?))
}

/// Does the same as [`node_builder`], but leaves out `advertise`, which may need DNS.
fn unresolved_node_builder(config: &AgentConfig) -> Result<Builder, CliError> {
    let mut builder = in_agent(Node::builder(config.validate()?))
        .cluster(&config.cluster_name)
        .seeds(&config.seeds)
        .expect_others(config.ready_without_join_after.is_none())
        .neighbours(&config.neighbours)
        .mode(config.gossip_mode)
        .interval(config.gossip_interval)
        .fanout(config.fanout)
        .rumors(config.rumor_spread)
        .hold(config.write_batch_delay)
        .push_budget(config.push_datagrams_per_second)
        .rumor_budget(config.rumor_datagrams_per_second, config.rumor_bytes_per_second)
        .retention(config.topic_retention)
        .topic_limits(config.max_topic_keys, config.max_topic_bytes)
        .topic_overflow(config.topic_overflow)
        .topic_budget(config.topic_datagrams_per_second, config.topic_bytes_per_second)
        .flow_control(config.is_flow_control_enabled)
        .grace(config.tombstone_grace)
        .forget_after(config.forget_node_after)
        .patience(config.patience_intervals)
        .crash_watch(config.is_crash_watch_enabled)
        .shared_keys(true)
        .compression(config.is_compression_enabled)
        .datagram(config.max_datagram_bytes)
        .state_limits(config.max_keys_per_node, config.max_state_bytes_per_node)
        .allow_requests(&config.remote_write_patterns)
        .weight(config.rendezvous_weight);
    if let Some(zone) = &config.zone {
        builder = builder.zone(zone);
    }
    if let Some(listen) = config.gossip_listen_address {
        builder = builder.listen(listen);
    }
    if let Some(former_name) = config.former_name() {
        builder = builder.renamed_from(former_name);
    }
    if let Some(dir) = &config.data_dir {
        builder = builder.data_dir(dir);
    } else {
        builder = builder.in_memory();
    }
    if let Some(file) = &config.encryption_key_file {
        builder = builder.key_file(file);
    }
    if config.encryption_key_file.is_some() || config.is_encryption_declined {
        builder = builder.encryption(config.encryption);
    }
    if let Some(fingerprint) = &config.adopted_key {
        builder = builder.adopt_key(fingerprint);
    }
    Ok(builder)
}

/// Logs that the agent has started, and prints its addresses to stdout as one line of JSON.
fn announce_ready(
    node: &Node,
    state: &AppState,
    config: &AgentConfig,
    [dns, consul, metrics]: [Option<SocketAddr>; 3],
) {
    let name = node.name().to_string();
    let gossip_address = node.address();
    let api_address = state.api_address();
    let api_address_text = api_address.to_string();
    let api_socket = api_address.unix_socket_url();
    let ready_body = ReadyBody {
        ready: true,
        name,
        gossip: gossip_address,
        api: api_address_text,
        api_socket,
        dns,
        consul,
        metrics,
    };
    tracing::info!(name = %ready_body.name, gossip = %ready_body.gossip, api = %ready_body.api, encryption = %config.encryption, "started");
    match &config.data_dir {
        Some(dir) => tracing::info!("saving data in {}", dir.display()),
        None => tracing::info!("keeping data only in memory, because data_dir is off"),
    }
    if let Some(url) = state.ui_url() {
        tracing::info!("serving the web page at {url}");
    }
    if let Some(notice) = state.loopback_notice() {
        loopback::log_loopback_notice(&notice);
    }
    let ready_json = serde_json::to_string(&ready_body).expect("text and numbers are JSON");
    // Write from a separate thread, so that the agent keeps running if stdout is a full pipe that nobody
    // reads.
    let _ = std::thread::Builder::new().spawn(move || writeln!(io::stdout(), "{ready_json}"));
}
