//! `tidings agent`: the daemon. A node, and the HTTP interface beside it.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tidings::{Builder, Node};
use tidings_api::body::ReadyBody;
use tidings_api::error::{CliError, ExitKind};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::config::{AgentConfig, AgentFlags, ResolvedConfig};
#[cfg(feature = "consul")]
use crate::consul;
use crate::dns::{DnsServer, DnsSockets};
use crate::http::event_log::EventLog;
use crate::http::gossip_timing::GossipTiming;
use crate::http::state::{AppConfig, AppState};
use crate::http::{self, ConnectionTracker, StartupGate};
use crate::limits;
use crate::log::LogHandle;
use crate::loopback::{self, GossipAddressSettings};
use crate::runtime::build_runtime;
use crate::services::{ServiceCatalog, ServiceRegistry, StartupInstances};
use reload::ConfigReloader;
use signals::{SignalAction, Signals};

mod address_monitor;
mod api;
mod lock;
mod reload;
mod signals;
mod systemd;

/// Runs a node until it leaves.
pub(crate) fn run(flags: &AgentFlags) -> Result<(), CliError> {
    let settings = ResolvedConfig::resolve(flags)?;
    let log = LogHandle::init(&settings.config.log_level, settings.config.log_format);
    settings.print_warnings();
    limits::raise_open_file_limit();
    let builder = node_builder(&settings.config)?;
    let runtime = build_runtime(WORKER_THREADS)?;
    let ended = runtime.block_on(serve(builder, settings, flags, log));
    // A disk that does not answer keeps nobody.
    runtime.shutdown_background();
    ended
}

/// How many threads an agent has: one gossips while another one writes a large answer. More would only take memory.
const WORKER_THREADS: usize = 2;

/// What the library says of a start that failed, or of a node that ended.
pub fn node_error_to_cli_error(error: &tidings::Error) -> CliError {
    use tidings::Error::{Advertise, Config, LinkLocal, Name, OtherFamily, Seed, SeedsAndNeighbours};
    // What the flags say is usage; what the system says is not.
    let usage = matches!(
        error,
        Name(_)
            | Config(_)
            | Seed { .. }
            | SeedsAndNeighbours
            | Advertise { .. }
            | LinkLocal { .. }
            | OtherFamily { .. }
    );
    let exit = if usage { ExitKind::Usage } else { ExitKind::Failed };
    let fix = if let tidings::Error::NameTaken { there, .. } = error {
        format!(
            "give this node another name with --name (the default is the hostname), or stop the process at {there}"
        )
    } else {
        error.suggested_fix().unwrap_or_else(|| "see `tidings agent --help`".to_owned())
    };
    CliError::new(exit, error.to_string(), fix)
}

/// Starts the node; if another process has its name, or its data, again and again until then.
async fn start_node(
    builder: Builder,
    config: &AgentConfig,
    until: Instant,
) -> Result<(Node, StartupInstances), CliError> {
    if let Some(dir) = &config.data_dir {
        while let Err(error) = lock::acquire(dir).await {
            if Instant::now() >= until {
                return Err(node_error_to_cli_error(&error));
            }
            tracing::info!("another process uses the data directory: waiting until it ends");
        }
    }
    let mut is_full = false;
    loop {
        let mut builder = match &config.advertise {
            Some(place) => builder.clone().advertise_one_of(place.wait_until_resolved().await?),
            None => builder.clone(),
        };
        // Heartbeats expire while the agent waits, and an agent of an earlier release may have changed the files.
        let mut at_start = StartupInstances::new(&config.services, config.data_dir.as_deref());
        if !config.serves_consul() {
            at_start.suspend_consul_checks();
        }
        if is_full {
            at_start.defer_publishing();
        }
        for own in at_start.initially_published() {
            let told =
                builder.try_register(own.service.as_str(), own.id.as_str(), own.initial_registration());
            builder = told.map_err(|error| node_error_to_cli_error(&error))?;
        }
        match builder.start().await {
            Ok(node) => {
                if let Some(place) = config.advertise.clone() {
                    tokio::spawn(place.track_address_changes(node.clone()));
                }
                return Ok((node, at_start));
            }
            // A crash can leave a saved instance whose key the node was about to refuse.
            Err(tidings::Error::Write(_)) if !is_full => {
                is_full = true;
                continue;
            }
            Err(tidings::Error::NameTaken { there, .. }) if Instant::now() < until => {
                tracing::info!(%there, "another process has the name: waiting until it ends");
            }
            Err(tidings::Error::DataDirInUse { .. }) if Instant::now() < until => {
                tracing::info!("another process uses the data directory: waiting until it ends");
            }
            Err(error) => return Err(node_error_to_cli_error(&error)),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// What `starting` leads to. `None` if a signal asks for the end before: a start waits for names, networks and other
/// processes.
async fn run_unless_shutdown<T>(starting: impl Future<Output = T>, signals: &mut Signals) -> Option<T> {
    tokio::select! {
        started = starting => Some(started),
        () = signals.wait_for_shutdown() => {
            tracing::info!("stopped before the node started");
            None
        }
    }
}

/// Does what signals ask for, until the node is to end. Returns whether it still runs.
async fn handle_signals(signals: &mut Signals, reload: &mut ConfigReloader<'_>) -> bool {
    loop {
        tokio::select! {
            asked = signals.next_action() => match asked {
                SignalAction::Shutdown => return true,
                SignalAction::Reload => tokio::select! {
                    () = reload.reload() => {}
                    () = signals.wait_for_shutdown() => return true,
                },
            },
            () = reload.node.stopped() => return false,
        }
    }
}

async fn serve(
    builder: Builder,
    settings: ResolvedConfig,
    flags: &AgentFlags,
    log: LogHandle,
) -> Result<(), CliError> {
    let config = &settings.config;
    let name_until = Instant::now() + config.name_conflict_timeout;
    let mut signals = Signals::new()?;
    let supervised = systemd::spawn_notifier();
    // The API first: once the node gossips, others count on it, and nothing may fail any more.
    let listening = run_unless_shutdown(api::bind_listeners(&settings), &mut signals).await;
    let Some((listeners, api, access)) = listening.transpose()? else { return Ok(()) };
    let dns = config.dns_address.map(DnsSockets::bind).transpose()?;
    let entrance = StartupGate::new();
    let connections = ConnectionTracker::new();
    #[cfg(feature = "consul")]
    let consul = consul::ConsulListener::bind(config, &connections).await?;
    let starting = start_node(api::advertise_api_address(builder, &api), config, name_until);
    let started = tokio::select! {
        started = run_unless_shutdown(starting, &mut signals) => started,
        never = entrance.serve(&listeners, &connections, &access) => match never {},
    };
    let Some((node, at_start)) = started.transpose()? else { return Ok(()) };
    let registry = ServiceRegistry::start(node.clone(), at_start)
        .await
        .map_err(|error| node_error_to_cli_error(&error))?;
    #[cfg(feature = "cassandra")]
    crate::cassandra::start_observer(&node, config).await;
    let catalog = ServiceCatalog::new(node.clone());
    let news = EventLog::spawn(&node, config.data_dir.as_deref())
        .await
        .map_err(|error| node_error_to_cli_error(&error))?;
    let service = AppConfig {
        api_address: api,
        access,
        allowed_hosts: config.api_hosts.clone(),
        is_ui_enabled: config.is_ui_enabled,
        max_readers: limits::max_event_readers(),
        ready_alone_after: config.ready_alone_after,
        registry: Arc::clone(&registry),
        catalog: Arc::clone(&catalog),
        default_zone: config.zone.clone(),
        gossip_timing: GossipTiming::from(config),
        seeds_source: settings.describe_seeds_origin(),
        gossip_settings: Some(GossipAddressSettings::new(&settings)),
    };
    let desk = Arc::new(AppState::new(node.clone(), Arc::clone(&news), service));

    let routes = http::router(Router::new(), Arc::clone(&desk));
    entrance.open(routes.clone());
    tokio::spawn(http::join_progress::log_join_progress(Arc::clone(&desk)));
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(http::serve(routes, listeners, connections, Arc::clone(&desk), async {
        // A dropped sender stops the server as well as a word does.
        let _ = stopped.await;
    }));
    let served = [("api", desk.api_address().address), ("dns", config.dns_address)];
    tokio::spawn(address_monitor::warn_about_lost_addresses(node.clone(), served));
    #[cfg(feature = "consul")]
    let consul_address = consul.address();
    #[cfg(not(feature = "consul"))]
    let consul_address = None;
    announce_ready(&node, &desk, dns.as_ref().map(|dns| dns.address), consul_address);
    if let Some(sockets) = dns {
        tokio::spawn(DnsServer { node: node.clone(), catalog }.serve(sockets));
    }
    // Without a supervisor, nobody waits for this.
    let _ = supervised.send(Arc::clone(&desk));
    #[cfg(feature = "consul")]
    consul.serve(&desk).await;

    let running = settings.config;
    let mut reload = ConfigReloader {
        node: &node,
        state: &desk,
        registry: Arc::clone(&registry),
        flags,
        log,
        running_config: running,
    };
    let leaves = handle_signals(&mut signals, &mut reload).await;
    let ends = Instant::now() + SHUTDOWN_TIMEOUT;
    // From here on another signal changes nothing: they come in pairs, from terminals and supervisors.
    if leaves {
        leave_cluster(&desk, ends).await?;
    }
    let left = desk.is_leaving();
    drop(stop);
    // Whoever asked for the departure gets the answer; whoever dawdles does not keep us.
    let _ = timeout_at(ends.min(Instant::now() + HTTP_SHUTDOWN_TIMEOUT), server).await;
    // The commands of checks end with the agent.
    let _ = timeout_at(Instant::now() + CHECK_SHUTDOWN_TIMEOUT, registry.stop()).await;
    let _ = timeout_at(Instant::now() + HISTORY_SAVE_TIMEOUT, news.wait_until_saved()).await;
    exit_result(&node, left)
}

/// How the agent ends, once its node has stopped or `left`.
fn exit_result(node: &Node, left: bool) -> Result<(), CliError> {
    if let Some(conflict) = node.name_conflict_error() {
        return Err(node_error_to_cli_error(&conflict));
    }
    if left {
        tracing::info!("left");
        return Ok(());
    }
    Err(CliError::new(ExitKind::Failed, "the node has stopped by itself", "see the log above for the cause"))
}

/// Leaves the cluster, as far as there is time until `ends`.
async fn leave_cluster(desk: &AppState, ends: Instant) -> Result<(), CliError> {
    tracing::info!("asked to stop: leaving the cluster");
    match timeout_at(ends, desk.leave()).await {
        Ok(left) => left.map_err(|error| node_error_to_cli_error(&error))?,
        Err(_) => tracing::warn!("leaving takes too long: the agent stops now"),
    }
    Ok(())
}

/// The node of this configuration.
pub fn node_builder(config: &AgentConfig) -> Result<Builder, CliError> {
    let mut builder = Node::builder(config.validate()?)
        .cluster(&config.cluster)
        .seeds(&config.seeds)
        .expect_others(config.ready_alone_after.is_none())
        .neighbours(&config.neighbours)
        .mode(config.gossip_mode)
        .interval(config.gossip_interval)
        .fanout(config.fanout)
        .mongering(config.rumor_spread)
        .hold(config.write_batch_delay)
        .rumor_budget(config.rumor_datagrams_per_second, config.rumor_bytes_per_second)
        .retention(config.topic_retention)
        .topic_limits(config.max_topic_keys, config.max_topic_bytes)
        .topic_budget(config.topic_datagrams_per_second, config.topic_bytes_per_second)
        .flow_control(config.flow_control)
        .grace(config.tombstone_grace)
        .forget_after(config.forget_after)
        .patience(config.patience)
        .datagram(config.max_datagram_bytes)
        .state_limits(config.max_keys, config.max_bytes)
        .allow_requests(&config.remote_write_patterns)
        .weight(config.weight);
    if let Some(zone) = &config.zone {
        builder = builder.zone(zone);
    }
    if let Some(listen) = config.listen {
        builder = builder.listen(listen);
    }
    if let Some(place) = &config.advertise {
        builder = builder.advertise_one_of(place.resolve()?);
    }
    if let Some(former) = &config.renamed_from {
        builder = builder.renamed_from(former);
    }
    if let Some(dir) = &config.data_dir {
        builder = builder.data_dir(dir);
    }
    if let Some(file) = &config.key_file {
        builder = builder.key_file(file).encryption(config.encryption);
    }
    Ok(builder)
}

fn announce_ready(node: &Node, desk: &AppState, dns: Option<SocketAddr>, consul: Option<SocketAddr>) {
    let name = node.name().to_string();
    let gossip = node.address();
    let api = desk.api_address();
    let (api, api_socket) = (api.to_string(), api.socket_url());
    let ready = ReadyBody { ready: true, name, gossip, api, api_socket, dns, consul };
    tracing::info!(name = %ready.name, gossip = %ready.gossip, api = %ready.api, "started");
    if let Some(page) = desk.ui_url() {
        tracing::info!("the web page is at {page}");
    }
    if let Some(notice) = desk.loopback_notice() {
        loopback::log_notice(&notice);
    }
    let line = serde_json::to_string(&ready).expect("text and numbers are JSON");
    // An agent goes on when nobody reads its stdout, also if that is a full pipe.
    let _ = std::thread::Builder::new().spawn(move || writeln!(io::stdout(), "{line}"));
}

/// How long after the first signal the process has ended.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(7_800);
/// How long the last answers may take, once the node has stopped.
const HTTP_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the disk may take for the last changes of nodes.
const HISTORY_SAVE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the end of all checks may take. It takes no time unless the disk hangs.
const CHECK_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
