//! The main loop of `tidings agent`: startup, signal handling and shutdown.
//!
//! The agent binds its listeners, starts a [`Node`], and then starts the health checks and the HTTP, DNS and
//! Consul servers around it. SIGHUP reloads the configuration. SIGTERM and SIGINT make the node leave the
//! cluster or stop for a restart, after which the process exits.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tidings::{Builder, Node};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::json_bodies::ReadyBody;
use tidings_api::listen_address::ApiAddress;
use tidings_consul::Instance;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::config::reload_request::ReloadRequest;
use crate::config::{AgentConfig, AgentFlags, ConsulDefinitions, ResolvedConfig};
#[cfg(feature = "consul")]
use crate::consul;
use crate::dns::{DnsServer, DnsSockets};
use crate::http::access_control::AccessControl;
use crate::http::app_state::{AppConfig, AppState};
use crate::http::event_log::EventLog;
use crate::http::propagation_settings::GossipTiming;
use crate::http::{self, ConnectionTracker, StartupGate};
use crate::limits;
use crate::log::LogHandle;
use crate::loopback::{self, GossipAddressSettings};
use crate::runtime::build_runtime;
use crate::services::{ServiceCatalog, ServiceRegistry, StartupInstances};
use config_reload::ConfigReloader;
use shutdown::{HttpServerTask, RunningAgent};
use signals::{SignalAction, Signals, StopSignal};

mod address_monitor;
mod config_reload;
mod data_dir_lock;
mod http_listener_setup;
mod shutdown;
mod signals;
mod systemd;

/// Runs the agent until its node leaves the cluster or stops.
pub(crate) fn run(flags: &AgentFlags) -> Result<(), CliError> {
    let settings = ResolvedConfig::resolve(flags)?;
    let log_handle = LogHandle::init(&settings.config.log_level, settings.config.log_format);
    settings.print_warnings();
    limits::raise_open_file_limit();
    let builder = node_builder(&settings.config)?;
    let consul_definitions = ConsulDefinitions::read(&settings.config, BTreeMap::new())?;
    for warning in consul_definitions.warnings() {
        tracing::warn!("{warning}");
    }
    let runtime = build_runtime(WORKER_THREADS)?;
    let result =
        runtime.block_on(run_node_and_servers(builder, settings, consul_definitions, flags, log_handle));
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
    use tidings::Error::{Advertise, Config, LinkLocal, Name, OtherFamily, Seed, SeedsAndNeighbours};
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
    );
    let exit_kind = if is_usage_error { ExitKind::Usage } else { ExitKind::Failed };
    let suggested_fix = if let tidings::Error::NameTaken { there: other_address, .. } = error {
        format!(
            "choose a different node name with --name (the default is the hostname), or stop the process at \
             {other_address}"
        )
    } else {
        error.suggested_fix().unwrap_or_else(|| "see `tidings agent --help`".to_owned())
    };
    CliError::new(exit_kind, error.to_string(), suggested_fix)
}

/// Starts the node, and returns it with the service instances to register at startup.
///
/// While another process holds the node's name or the data directory, this function retries until `deadline`.
async fn start_node(
    builder: Builder,
    config: &AgentConfig,
    consul_definitions: &[Instance],
    deadline: Instant,
) -> Result<(Node, StartupInstances), CliError> {
    if let Some(dir) = &config.data_dir {
        while let Err(error) = data_dir_lock::acquire(dir).await {
            if Instant::now() >= deadline {
                return Err(node_error_to_cli_error(&error));
            }
            tracing::info!("another process is using the data directory: waiting for that process to exit");
        }
    }
    let mut is_state_full = false;
    loop {
        let mut builder = match &config.advertise_address {
            Some(advertise) => builder.clone().advertise_one_of(advertise.wait_until_resolved().await?),
            None => builder.clone(),
        };
        // Read the saved instances again for each attempt: their heartbeats expire while the agent waits, and
        // an agent of an earlier release may have changed the files.
        let mut startup_instances =
            StartupInstances::load(&config.services, config.data_dir.as_deref()).await;
        startup_instances.remove_undefined_consul_instances(consul_definitions);
        startup_instances.load_restart_record(config.gossip_interval * config.patience_intervals);
        if !config.serves_consul() {
            startup_instances.suspend_consul_checks();
        }
        if is_state_full {
            startup_instances.defer_publishing();
        }
        for instance in startup_instances.initially_published_instances() {
            let register_result = builder.try_register(
                instance.service.as_str(),
                instance.id.as_str(),
                startup_instances.initial_registration(instance),
            );
            builder = register_result.map_err(|error| node_error_to_cli_error(&error))?;
        }
        match builder.start().await {
            Ok(node) => {
                if let Some(advertise) = config.advertise_address.clone() {
                    tokio::spawn(advertise.track_address_changes(node.clone()));
                }
                return Ok((node, startup_instances));
            }
            // The saved instances exceed the node's state limits. A crash can leave a saved instance whose
            // key the node was about to refuse.
            Err(tidings::Error::Write(_)) if !is_state_full => {
                is_state_full = true;
                continue;
            }
            Err(tidings::Error::NameTaken { there: other_address, .. }) if Instant::now() < deadline => {
                tracing::info!(
                    there = %other_address,
                    "another process is using this node's name: waiting for that process to exit"
                );
            }
            Err(tidings::Error::DataDirInUse { .. }) if Instant::now() < deadline => {
                tracing::info!(
                    "another process is using the data directory: waiting for that process to exit"
                );
            }
            Err(error) => return Err(node_error_to_cli_error(&error)),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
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

/// Handles reload signals and requests until a shutdown signal arrives or the node stops.
///
/// Returns the shutdown signal, or `None` if the node has stopped without one.
async fn handle_signals(
    signals: &mut Signals,
    mut reload_requests: mpsc::Receiver<ReloadRequest>,
    reloader: &mut ConfigReloader<'_>,
) -> Option<StopSignal> {
    loop {
        let request = tokio::select! {
            action = signals.next_action() => match action {
                SignalAction::Shutdown(signal) => return Some(signal),
                SignalAction::Reload => None,
            },
            Some(request) = reload_requests.recv() => Some(request),
            () = reloader.node.stopped() => return None,
        };
        tokio::select! {
            () = reloader.reload(request) => {}
            signal = signals.wait_for_shutdown() => return Some(signal),
        }
    }
}

/// Starts the node and all servers, runs until a signal arrives or the node stops, and then shuts down.
async fn run_node_and_servers(
    builder: Builder,
    settings: ResolvedConfig,
    consul_definitions: ConsulDefinitions,
    flags: &AgentFlags,
    log_handle: LogHandle,
) -> Result<(), CliError> {
    let config = &settings.config;
    let name_conflict_deadline = Instant::now() + config.name_conflict_timeout;
    let mut signals = Signals::new()?;
    let supervisor_notifier = systemd::spawn_notifier();
    // Bind the listeners first. Once the node gossips, other nodes rely on it, so startup should no longer
    // fail.
    let bind_result = run_unless_shutdown(http_listener_setup::bind_listeners(&settings), &mut signals).await;
    let Some((listeners, api_address, access)) = bind_result.transpose()? else { return Ok(()) };
    let dns_sockets = config.dns_address.map(DnsSockets::bind).transpose()?;
    let startup_gate = StartupGate::new();
    let connections = ConnectionTracker::new();
    #[cfg(feature = "consul")]
    let consul_listener = consul::ConsulListener::bind(config, &connections).await?;
    let builder = http_listener_setup::advertise_api_address(builder, &api_address);
    let node_startup = start_node(builder, config, &consul_definitions.instances, name_conflict_deadline);
    let start_result = tokio::select! {
        start_result = run_unless_shutdown(node_startup, &mut signals) => start_result,
        never = startup_gate.serve(&listeners, &connections, &access) => match never {},
    };
    let Some((node, startup_instances)) = start_result.transpose()? else { return Ok(()) };
    let registry = ServiceRegistry::start(node.clone(), startup_instances)
        .await
        .map_err(|error| node_error_to_cli_error(&error))?;
    #[cfg(feature = "cassandra")]
    crate::cassandra::start_observer(&node, config).await;
    let catalog = ServiceCatalog::new(node.clone());
    let event_log = EventLog::spawn(&node, config.data_dir.as_deref())
        .await
        .map_err(|error| node_error_to_cli_error(&error))?;
    let app_config = build_app_config(&settings, api_address, access, &registry, &catalog);
    let (reload_sender, reload_requests) = mpsc::channel(1);
    let state = AppState::new(node.clone(), Arc::clone(&event_log), app_config);
    let state = Arc::new(state.with_reload_sender(reload_sender.clone()));

    state.report_consul_definitions(&consul_definitions).await;
    let routes = http::router(Router::new(), Arc::clone(&state));
    startup_gate.open(routes.clone());
    tokio::spawn(http::cluster_join_logging::log_join_progress(Arc::clone(&state)));
    let http_server = HttpServerTask::spawn(routes, listeners, connections, Arc::clone(&state));
    let listen_addresses = [("api", state.api_address().tcp_address), ("dns", config.dns_address)];
    tokio::spawn(address_monitor::warn_about_lost_addresses(node.clone(), listen_addresses));
    #[cfg(feature = "consul")]
    let consul_address = consul_listener.address();
    #[cfg(not(feature = "consul"))]
    let consul_address = None;
    #[cfg(feature = "consul")]
    let consul_api = consul_listener.serve(&state, &consul_definitions.instances, reload_sender).await;
    announce_ready(&node, &state, config, dns_sockets.as_ref().map(|dns| dns.address), consul_address);
    if let Some(sockets) = dns_sockets {
        let dns_server = DnsServer {
            node: node.clone(),
            catalog,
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
        log_handle,
        running_config: settings.config,
        consul_hcl_files: consul_definitions.hcl_files,
        #[cfg(feature = "consul")]
        consul_api,
    };
    let signal = handle_signals(&mut signals, reload_requests, &mut reloader).await;
    RunningAgent { state: &state, http_server }.shut_down(signal, &reloader.running_config).await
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
    let mut builder = Node::builder(config.validate()?)
        .without_blocked_runtime_warning()
        .cluster(&config.cluster_name)
        .seeds(&config.seeds)
        .expect_others(config.ready_without_join_after.is_none())
        .neighbours(&config.neighbours)
        .mode(config.gossip_mode)
        .interval(config.gossip_interval)
        .fanout(config.fanout)
        .mongering(config.rumor_spread)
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
    if let Some(advertise) = &config.advertise_address {
        builder = builder.advertise_one_of(advertise.resolve()?);
    }
    if let Some(former_name) = &config.previous_node_name {
        builder = builder.renamed_from(former_name);
    }
    if let Some(dir) = &config.data_dir {
        builder = builder.data_dir(dir);
    }
    if let Some(file) = &config.encryption_key_file {
        builder = builder.key_file(file).encryption(config.encryption);
    }
    Ok(builder)
}

/// Logs that the agent has started, and prints its addresses to stdout as one line of JSON.
fn announce_ready(
    node: &Node,
    state: &AppState,
    config: &AgentConfig,
    dns: Option<SocketAddr>,
    consul: Option<SocketAddr>,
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
    };
    tracing::info!(name = %ready_body.name, gossip = %ready_body.gossip, api = %ready_body.api, encryption = %config.encryption, "started");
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
