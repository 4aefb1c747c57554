//! `tidings agent`: the daemon. A node, and the HTTP interface beside it.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tidings::{Builder, Node};
use tidings_api::body::ReadyBody;
use tidings_api::failure::{Exit, Failure};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::config::{AgentConfig, Flags, Settings};
#[cfg(feature = "consul")]
use crate::consul;
use crate::dns::{Dns, Sockets};
use crate::http::event_log::News;
use crate::http::pace::Pace;
use crate::http::state::{Desk, Service};
use crate::http::{self, Connections, Entrance};
use crate::limits;
use crate::log::Log;
use crate::loopback::{self, GossipSettings};
use crate::runtime::runtime;
use crate::services::{AtStart, Catalog, Registry};
use reload::Reload;
use signals::{Asked, Signals};

mod addresses;
mod api;
mod lock;
mod reload;
mod signals;
mod supervisor;

/// Runs a node until it leaves.
pub(crate) fn run(flags: &Flags) -> Result<(), Failure> {
    let settings = Settings::resolve(flags)?;
    let log = Log::begin(&settings.config.log_level, settings.config.log_format);
    settings.warn();
    limits::raise_open_files();
    let builder = builder(&settings.config)?;
    let runtime = runtime(THREADS)?;
    let ended = runtime.block_on(serve(builder, settings, flags, log));
    // A disk that does not answer keeps nobody.
    runtime.shutdown_background();
    ended
}

/// How many threads an agent has: one gossips while another one writes a large answer. More would only take memory.
const THREADS: usize = 2;

/// What the library says of a start that failed, or of a node that ended.
pub fn not_started(error: &tidings::Error) -> Failure {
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
    let exit = if usage { Exit::Usage } else { Exit::Refused };
    let fix = if let tidings::Error::NameTaken { there, .. } = error {
        format!(
            "give this node another name with --name (the default is the hostname), or stop the process at {there}"
        )
    } else {
        error.fix().unwrap_or_else(|| "see `tidings agent --help`".to_owned())
    };
    Failure::new(exit, error.to_string(), fix)
}

/// Starts the node; if another process has its name, or its data, again and again until then.
async fn start(builder: Builder, config: &AgentConfig, until: Instant) -> Result<(Node, AtStart), Failure> {
    if let Some(dir) = &config.data_dir {
        while let Err(error) = lock::acquire(dir).await {
            if Instant::now() >= until {
                return Err(not_started(&error));
            }
            tracing::info!("another process uses the data directory: waiting until it ends");
        }
    }
    let mut is_full = false;
    loop {
        let mut builder = match &config.advertise {
            Some(place) => builder.clone().advertise_one_of(place.wait_for().await?),
            None => builder.clone(),
        };
        // Heartbeats expire while the agent waits, and an agent of an earlier release may have changed the files.
        let mut at_start = AtStart::new(&config.services, config.data_dir.as_deref());
        if !config.serves_consul() {
            at_start.without_consul_api();
        }
        if is_full {
            at_start.defer();
        }
        for own in at_start.initial() {
            let told = builder.service(own.service.as_str(), own.id.as_str(), own.first_told());
            builder = told.map_err(|error| not_started(&error))?;
        }
        match builder.start().await {
            Ok(node) => {
                if let Some(place) = config.advertise.clone() {
                    tokio::spawn(place.follow(node.clone()));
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
            Err(error) => return Err(not_started(&error)),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// What `starting` leads to. `None` if a signal asks for the end before: a start waits for names, networks and other
/// processes.
async fn unless_ended<T>(starting: impl Future<Output = T>, signals: &mut Signals) -> Option<T> {
    tokio::select! {
        started = starting => Some(started),
        () = signals.end() => {
            tracing::info!("stopped before the node started");
            None
        }
    }
}

/// Does what signals ask for, until the node is to end. Returns whether it still runs.
async fn obey(signals: &mut Signals, reload: &mut Reload<'_>) -> bool {
    loop {
        tokio::select! {
            asked = signals.next() => match asked {
                Asked::End => return true,
                Asked::Reload => tokio::select! {
                    () = reload.run() => {}
                    () = signals.end() => return true,
                },
            },
            () = reload.node.stopped() => return false,
        }
    }
}

async fn serve(builder: Builder, settings: Settings, flags: &Flags, log: Log) -> Result<(), Failure> {
    let config = &settings.config;
    let name_until = Instant::now() + config.wait_for_name;
    let mut signals = Signals::new()?;
    let supervised = supervisor::tell();
    // The API first: once the node gossips, others count on it, and nothing may fail any more.
    let listening = unless_ended(api::listen(&settings), &mut signals).await;
    let Some((listeners, api, access)) = listening.transpose()? else { return Ok(()) };
    let dns = config.dns.map(Sockets::open).transpose()?;
    let entrance = Entrance::new();
    let connections = Connections::new();
    #[cfg(feature = "consul")]
    let consul = consul::Door::open(config, &connections).await?;
    let starting = start(api::tell(builder, &api), config, name_until);
    let started = tokio::select! {
        started = unless_ended(starting, &mut signals) => started,
        never = entrance.serve(&listeners, &connections, &access) => match never {},
    };
    let Some((node, at_start)) = started.transpose()? else { return Ok(()) };
    let registry = Registry::start(node.clone(), at_start).await.map_err(|error| not_started(&error))?;
    #[cfg(feature = "cassandra")]
    crate::cassandra::begin(&node, config).await;
    let catalog = Catalog::new(node.clone());
    let news = News::gather(&node, config.data_dir.as_deref()).await.map_err(|error| not_started(&error))?;
    let service = Service {
        api,
        access,
        hosts: config.api_hosts.clone(),
        has_page: config.ui,
        readers: limits::readers(),
        alone_after: config.ready_alone_after,
        registry: Arc::clone(&registry),
        catalog: Arc::clone(&catalog),
        zone: config.zone.clone(),
        pace: Pace::from(config),
        seeds_from: settings.source_of_seeds(),
        gossip_settings: Some(GossipSettings::new(&settings)),
    };
    let desk = Arc::new(Desk::new(node.clone(), Arc::clone(&news), service));

    let routes = http::router(Router::new(), Arc::clone(&desk));
    entrance.open(routes.clone());
    tokio::spawn(http::joining::report(Arc::clone(&desk)));
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(http::serve(routes, listeners, connections, Arc::clone(&desk), async {
        // A dropped sender stops the server as well as a word does.
        let _ = stopped.await;
    }));
    let served = [("api", desk.api().address), ("dns", config.dns)];
    tokio::spawn(addresses::watch(node.clone(), served));
    #[cfg(feature = "consul")]
    let consul_address = consul.address();
    #[cfg(not(feature = "consul"))]
    let consul_address = None;
    say_ready(&node, &desk, dns.as_ref().map(|dns| dns.address), consul_address);
    if let Some(sockets) = dns {
        tokio::spawn(Dns { node: node.clone(), catalog }.serve(sockets));
    }
    // Without a supervisor, nobody waits for this.
    let _ = supervised.send(Arc::clone(&desk));
    #[cfg(feature = "consul")]
    consul.serve(&desk).await;

    let running = settings.config;
    let mut reload =
        Reload { node: &node, desk: &desk, registry: Arc::clone(&registry), flags, log, running };
    let leaves = obey(&mut signals, &mut reload).await;
    let ends = Instant::now() + ENDED;
    // From here on another signal changes nothing: they come in pairs, from terminals and supervisors.
    if leaves {
        leave(&desk, ends).await?;
    }
    let left = desk.is_leaving();
    drop(stop);
    // Whoever asked for the departure gets the answer; whoever dawdles does not keep us.
    let _ = timeout_at(ends.min(Instant::now() + LAST_ANSWERS), server).await;
    // The commands of checks end with the agent.
    let _ = timeout_at(Instant::now() + LAST_CHECKS, registry.stop()).await;
    let _ = timeout_at(Instant::now() + LAST_SAVE, news.saved()).await;
    outcome(&node, left)
}

/// How the agent ends, once its node has stopped or `left`.
fn outcome(node: &Node, left: bool) -> Result<(), Failure> {
    if let Some(conflict) = node.conflict() {
        return Err(not_started(&conflict));
    }
    if left {
        tracing::info!("left");
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, "the node has stopped by itself", "see the log above for the cause"))
}

/// Leaves the cluster, as far as there is time until `ends`.
async fn leave(desk: &Desk, ends: Instant) -> Result<(), Failure> {
    tracing::info!("asked to stop: leaving the cluster");
    match timeout_at(ends, desk.leave()).await {
        Ok(left) => left.map_err(|error| not_started(&error))?,
        Err(_) => tracing::warn!("leaving takes too long: the agent stops now"),
    }
    Ok(())
}

/// The node of this configuration.
pub fn builder(config: &AgentConfig) -> Result<Builder, Failure> {
    let mut builder = Node::builder(config.check()?)
        .cluster(&config.cluster)
        .seeds(&config.seeds)
        .expect_others(config.ready_alone_after.is_none())
        .neighbours(&config.neighbours)
        .mode(config.mode)
        .interval(config.interval)
        .fanout(config.fanout)
        .mongering(config.rumors)
        .hold(config.hold)
        .rumor_budget(config.rumor_datagrams, config.rumor_bytes)
        .retention(config.retention)
        .topic_limits(config.topic_keys, config.topic_bytes)
        .topic_budget(config.topic_datagrams, config.topic_rate)
        .flow_control(config.flow_control)
        .grace(config.grace)
        .forget_after(config.forget_after)
        .patience(config.patience)
        .datagram(config.datagram)
        .limits(config.max_keys, config.max_bytes)
        .allow_requests(&config.allow_requests)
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
        builder = builder.keys(file).encryption(config.encryption);
    }
    Ok(builder)
}

fn say_ready(node: &Node, desk: &Desk, dns: Option<SocketAddr>, consul: Option<SocketAddr>) {
    let name = node.name().to_string();
    let gossip = node.address();
    let api = desk.api();
    let (api, api_socket) = (api.to_string(), api.socket_url());
    let ready = ReadyBody { ready: true, name, gossip, api, api_socket, dns, consul };
    tracing::info!(name = %ready.name, gossip = %ready.gossip, api = %ready.api, "started");
    if let Some(page) = desk.page() {
        tracing::info!("the web page is at {page}");
    }
    if let Some(notice) = desk.loopback_notice() {
        loopback::log(&notice);
    }
    let line = serde_json::to_string(&ready).expect("text and numbers are JSON");
    // An agent goes on when nobody reads its stdout, also if that is a full pipe.
    let _ = std::thread::Builder::new().spawn(move || writeln!(io::stdout(), "{line}"));
}

/// How long after the first signal the process has ended.
const ENDED: Duration = Duration::from_millis(7_800);
/// How long the last answers may take, once the node has stopped.
const LAST_ANSWERS: Duration = Duration::from_secs(2);
/// How long the disk may take for the last changes of nodes.
const LAST_SAVE: Duration = Duration::from_millis(200);
/// How long the end of all checks may take. It takes no time unless the disk hangs.
const LAST_CHECKS: Duration = Duration::from_millis(200);
