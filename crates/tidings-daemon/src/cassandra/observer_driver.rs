//! Runs an [`Observer`] on real sockets and timers, and keeps its seed addresses up to date.
//!
//! The observer is a state machine without I/O. Both the agent and the command `tidings cassandra` run it
//! through this driver.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::timestamps;
use tidings_cassandra::{Body, Identity, Message, Observer, SILENCE_TIMEOUT};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::cassandra::connection_errors;
use crate::cassandra::transport::{ConnectError, Transport, TransportEvent, source_ip_for_destination};
use crate::config::cassandra::CassandraConfig;
use crate::config::cassandra::seeds::{self, ResolvedSeeds};

/// How long to wait at startup for the first reply from a seed.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first fetch of all members' state may take. That state is several megabytes in a large
/// cluster.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the seed names are resolved again.
const SEED_LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

/// Drives a Cassandra [`Observer`]: feeds it received messages and timeouts, and sends the messages that it
/// queues.
#[derive(Debug)]
pub struct ObserverDriver {
    pub observer: Observer,
    config: CassandraConfig,
    transport: Transport,
    started_at: Instant,
    /// The task that runs the next DNS lookup of the seeds. A separate task keeps a slow resolver from
    /// delaying the gossip polls.
    seed_lookup_task: JoinSet<ResolvedSeeds>,
    seed_lookup_errors: Vec<String>,
    /// The result of the latest connection attempt to each seed.
    seed_connect_results: BTreeMap<SocketAddr, Result<(), ConnectError>>,
}

impl ObserverDriver {
    /// Contacts the seeds, and returns once the members of the cluster are known.
    pub fn connect(cluster: &CassandraConfig) -> BoxFuture<'_, Result<Self, CliError>> {
        Box::pin(async move {
            let ResolvedSeeds { addresses, errors } = seeds::resolve_all(&cluster.seeds).await;
            let Some(&first_seed) = addresses.first() else {
                let fix = "use a host name that this machine can resolve, or an IP address";
                return Err(CliError::new(ExitKind::AgentUnreachable, errors.join("; "), fix));
            };
            let transport = bind_transport(cluster, first_seed)
                .map_err(|error| connection_errors::listen_error(cluster, &error))?;
            let unix_seconds = i32::try_from(timestamps::unix_time_ms() / 1_000).unwrap_or(i32::MAX);
            let identity = Identity::new(
                transport.reply_address(),
                cluster.name.clone(),
                cluster.partitioner.clone(),
                unix_seconds,
            );
            let mut driver = Self {
                observer: Observer::new(identity, addresses, Duration::ZERO),
                config: cluster.clone(),
                transport,
                started_at: Instant::now(),
                seed_lookup_task: JoinSet::new(),
                seed_lookup_errors: errors,
                seed_connect_results: BTreeMap::new(),
            };
            driver.wait_for_first_reply().await?;
            let deadline = Instant::now() + MEMBER_LIST_TIMEOUT;
            while driver.observer.members().is_empty() {
                timeout_at(deadline, driver.handle_next_event())
                    .await
                    .map_err(|_| connection_errors::member_list_timeout_error())?;
            }
            driver.schedule_seed_lookup();
            Ok(driver)
        })
    }

    /// Returns the current time on the observer's clock, which starts at zero when the driver is created.
    pub fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Returns an error message for each seed whose name did not resolve in the latest lookup.
    pub fn seed_lookup_errors(&self) -> &[String] {
        &self.seed_lookup_errors
    }

    /// Returns whether every seed is down or unresolvable, in which case a restarted observer would not find
    /// the cluster.
    pub(super) fn are_all_seeds_down(&self) -> bool {
        let is_down = |seed| match self.observer.members().get(seed) {
            Some(member) => member.is_up(self.now(), SILENCE_TIMEOUT) == Some(false),
            None => self.is_seed_unreachable(seed),
        };
        self.seed_lookup_errors.len() == self.config.seeds.len() || self.observer.seeds().iter().all(is_down)
    }

    /// Waits until a timer fires, a message arrives or a DNS lookup finishes, and handles that one event.
    /// This method is cancel safe.
    pub fn handle_next_event(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::select! {
                () = sleep_until(self.started_at + self.observer.poll_timeout()) => {}
                event = self.transport.recv() => self.on_transport_event(event),
                Some(Ok(resolved)) = self.seed_lookup_task.join_next() => self.on_seeds_resolved(resolved),
            }
            self.observer.handle_timeout(self.now());
            self.send_queued_messages();
        })
    }

    fn send_queued_messages(&mut self) {
        while let Some((to, message)) = self.observer.poll_send() {
            self.transport.send(to, message);
        }
    }

    /// Waits until a seed answers a poll (a gossip SYN), or finds out why no seed answers.
    ///
    /// Each poll is followed by an echo request, which a node answers regardless of the cluster name. A node
    /// handles both messages in order. An echo response without an ACK therefore proves that the network
    /// works and that the node ignored the poll.
    async fn wait_for_first_reply(&mut self) -> Result<(), CliError> {
        let deadline = Instant::now() + FIRST_REPLY_TIMEOUT;
        let mut ignoring_nodes = BTreeSet::new();
        while !self.observer.is_connected() {
            let has_failed = |seed| self.is_seed_unreachable(seed) || ignoring_nodes.contains(seed);
            if self.observer.seeds().iter().all(has_failed) || Instant::now() >= deadline {
                return Err(self.diagnose_no_reply(ignoring_nodes.first().copied()).await);
            }
            self.observer.handle_timeout(self.now());
            while let Some((seed, poll)) = self.observer.poll_send() {
                self.transport.send(seed, poll);
                self.transport.send(seed, Message::new(0, Body::EchoRequest));
            }
            let wake_at = deadline.min(self.started_at + self.observer.poll_timeout());
            match timeout_at(wake_at, self.transport.recv()).await {
                Ok(TransportEvent::Message(from, Message { body: Body::EchoResponse, .. })) => {
                    ignoring_nodes.insert(from);
                }
                Ok(event) => self.on_transport_event(event),
                Err(_) => {}
            }
        }
        self.send_queued_messages();
        Ok(())
    }

    /// Returns the error that explains why no seed answered. `ignoring_node` is a node that is reachable but
    /// ignored its poll, if any.
    async fn diagnose_no_reply(&mut self, ignoring_node: Option<SocketAddr>) -> CliError {
        if let Some(node) = ignoring_node {
            return connection_errors::diagnose_ignored_syn(&self.config, node, &mut self.transport).await;
        }
        // A seed that accepted the connection is the most promising one, so its problem is reported first.
        match self.seed_connect_results.iter().min_by_key(|(_, result)| result.is_err()) {
            Some((seed, Ok(()))) => {
                connection_errors::no_reply_error(&self.config, *seed, self.transport.reply_address())
            }
            Some((seed, Err(error))) => connection_errors::connect_error(&self.config, *seed, error),
            None => connection_errors::handshake_timeout_error(self.observer.seeds()[0]),
        }
    }

    fn is_seed_unreachable(&self, seed: &SocketAddr) -> bool {
        self.seed_connect_results.get(seed).is_some_and(Result::is_err)
    }

    fn on_transport_event(&mut self, event: TransportEvent) {
        match event {
            TransportEvent::Message(from, message) => self.observer.handle_message(self.now(), from, message),
            TransportEvent::ConnectFinished(node, result) if self.observer.seeds().contains(&node) => {
                self.seed_connect_results.insert(node, result);
            }
            TransportEvent::ConnectFinished(..) => {}
        }
    }

    fn schedule_seed_lookup(&mut self) {
        let seeds = self.config.seeds.clone();
        self.seed_lookup_task.spawn(async move {
            sleep(SEED_LOOKUP_INTERVAL).await;
            seeds::resolve_all(&seeds).await
        });
    }

    fn on_seeds_resolved(&mut self, resolved: ResolvedSeeds) {
        self.schedule_seed_lookup();
        self.seed_lookup_errors = resolved.errors;
        // During a DNS outage, the previous addresses are better than none.
        if !resolved.addresses.is_empty() {
            self.seed_connect_results.retain(|seed, _| resolved.addresses.contains(seed));
            self.observer.set_seeds(resolved.addresses);
        }
        if self.observer.is_connected() {
            self.send_echo_to_non_member_seeds();
        } else {
            self.transport.close_outbound();
            if let Err(error) = self.update_source_address() {
                tracing::debug!(%error, "no local address has a route to the Cassandra seeds");
            }
        }
    }

    /// Sends an echo request to each seed that is not a member of the cluster, such as a load balancer.
    /// Gossip does not show whether such a seed is up.
    fn send_echo_to_non_member_seeds(&mut self) {
        for seed in self.observer.seeds() {
            if !self.observer.members().contains_key(seed) {
                self.transport.send(*seed, Message::new(0, Body::EchoRequest));
            }
        }
    }

    /// Makes new connections come from the local IP address that currently routes to the first seed. If the
    /// user configured a specific listen address, that address is used instead.
    fn update_source_address(&mut self) -> io::Result<()> {
        let first_seed = self.observer.seeds()[0];
        let ip = source_ip(&self.config, first_seed)?;
        if ip == self.transport.source_ip() {
            return Ok(());
        }
        match self.config.listen {
            // The listener is bound to all addresses already.
            Some(_) => self.transport.set_source_ip(ip),
            None => self.transport = bind_transport(&self.config, first_seed)?,
        }
        Ok(())
    }
}

/// Returns the local IP address to connect from: the configured listen address if it is a specific one, or
/// else the address that routes to `seed`.
fn source_ip(cluster: &CassandraConfig, seed: SocketAddr) -> io::Result<IpAddr> {
    match cluster.listen {
        Some(listen) if !listen.ip().is_unspecified() => Ok(listen.ip()),
        _ => source_ip_for_destination(seed),
    }
}

fn bind_transport(cluster: &CassandraConfig, seed: SocketAddr) -> io::Result<Transport> {
    let source_ip = source_ip(cluster, seed)?;
    Transport::bind(cluster.listen.unwrap_or((source_ip, 0).into()), source_ip, cluster.advertise)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::cassandra::mock_node::{self, MockNodeConfig};
    use crate::config::cassandra::seeds::CassandraSeed;

    async fn assert_connect_fails(
        cluster: &CassandraConfig,
        expected: ExitKind,
        message_part: &str,
        fix_part: &str,
    ) {
        match ObserverDriver::connect(cluster).await {
            Err(CliError::Message { exit_kind, message, fix }) => {
                assert!(
                    exit_kind == expected && message.contains(message_part) && fix.contains(fix_part),
                    "{exit_kind:?}: {message}: {fix}"
                );
            }
            other => panic!("{other:?}"),
        }
    }

    /// The handshake and the wait for the first reply time out together, so either may be reported.
    #[tokio::test]
    async fn both_timeouts_of_a_silent_seed_have_the_same_exit_code() {
        let config = MockNodeConfig::default().start().observer_config();
        let seed = SocketAddr::from(([127, 0, 0, 1], 1));
        for error in [
            connection_errors::connect_error(
                &config,
                seed,
                &ConnectError::Io(io::ErrorKind::TimedOut.into()),
            ),
            connection_errors::handshake_timeout_error(seed),
        ] {
            assert!(matches!(error, CliError::Message { exit_kind: ExitKind::TimedOut, .. }), "{error:?}");
        }
    }

    #[tokio::test]
    async fn connect_reports_a_wrong_cluster_name_or_partitioner() {
        let other_cluster_node =
            MockNodeConfig { cluster_name: "other", ..MockNodeConfig::default() }.start();
        assert_connect_fails(
            &other_cluster_node.observer_config(),
            ExitKind::Failed,
            "cluster name \"shop\"",
            "`cassandra.cluster`",
        )
        .await;
        let other_partitioner_node =
            MockNodeConfig { partitioner: "RandomPartitioner", ..MockNodeConfig::default() }.start();
        assert_connect_fails(
            &other_partitioner_node.observer_config(),
            ExitKind::Failed,
            "partitioner",
            "RandomPartitioner",
        )
        .await;
        // Any ACK would end the shadow round of a starting node, and with it the node's check for an address
        // collision.
        for body in other_cluster_node
            .received_messages()
            .into_iter()
            .chain(other_partitioner_node.received_messages())
        {
            assert!(matches!(body, Body::Syn { .. } | Body::EchoRequest), "{body:?}");
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs a bound socket to refuse connections")]
    async fn connect_explains_a_refused_or_closed_seed_connection() {
        let bound_socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        bound_socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let refusing_config = mock_node::config_with_seed(bound_socket.local_addr().expect("an address"));
        assert_connect_fails(&refusing_config, ExitKind::AgentUnreachable, "cannot connect", "storage_port")
            .await;

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let closing_config = mock_node::config_with_seed(listener.local_addr().expect("an address"));
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        for cause in ["TLS", "ScyllaDB"] {
            assert_connect_fails(&closing_config, ExitKind::AgentUnreachable, "closed the connection", cause)
                .await;
        }
    }

    #[tokio::test]
    async fn connects_if_at_least_one_seed_works() {
        let working_node = MockNodeConfig::default().start();
        let other_cluster_node =
            MockNodeConfig { cluster_name: "other", ..MockNodeConfig::default() }.start();
        let seeds = vec![
            CassandraSeed::unresolvable(),
            mock_node::seed_from_address(other_cluster_node.address),
            mock_node::seed_from_address(working_node.address),
        ];
        let driver = ObserverDriver::connect(&CassandraConfig { seeds, ..working_node.observer_config() })
            .await
            .expect("one seed answers");
        assert_eq!(driver.observer.members().keys().collect::<Vec<_>>(), [&working_node.address]);
        assert_eq!(driver.seed_lookup_errors().len(), 1);
        assert!(!driver.are_all_seeds_down());

        let unresolvable_config =
            CassandraConfig { seeds: vec![CassandraSeed::unresolvable()], ..working_node.observer_config() };
        assert_connect_fails(&unresolvable_config, ExitKind::AgentUnreachable, "cannot resolve", "resolve")
            .await;
    }

    #[tokio::test]
    async fn only_a_successful_lookup_replaces_the_seed_addresses() {
        let node = MockNodeConfig::default().start();
        let mut driver = ObserverDriver::connect(&node.observer_config()).await.expect("the seed answers");
        driver
            .on_seeds_resolved(ResolvedSeeds { addresses: Vec::new(), errors: vec!["not found".to_owned()] });
        assert_eq!(driver.observer.seeds(), [node.address]);
        assert!(driver.are_all_seeds_down());

        let moved_node = MockNodeConfig::default().start();
        driver.on_seeds_resolved(ResolvedSeeds { addresses: vec![moved_node.address], errors: Vec::new() });
        assert_eq!(driver.observer.seeds(), [moved_node.address]);
        assert!(!driver.are_all_seeds_down());
    }
}
