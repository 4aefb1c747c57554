//! Builds the errors that explain why the observer cannot reach a Cassandra cluster, each with a suggested
//! fix.
//!
//! Cassandra silently drops gossip that it does not accept, so [`diagnose_ignored_syn`] sends further polls
//! to find the cause.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::escape_for_terminal;
use tidings_cassandra::{Body, DecodeError, Digest, JavaString, MAX_MESSAGING_VERSION, Message};
use tokio::time::timeout;

use crate::cassandra::transport::{ConnectError, Transport, TransportEvent};
use crate::config::cassandra::CassandraConfig;

/// The partitioners to try when a Cassandra node ignores gossip that names the configured partitioner.
const KNOWN_PARTITIONERS: [&str; 3] = ["Murmur3Partitioner", "RandomPartitioner", "ByteOrderedPartitioner"];
/// How long to wait for a Cassandra node's reply to a gossip SYN that tests whether the node uses one of the
/// [`KNOWN_PARTITIONERS`].
const DIAGNOSTIC_SYN_TIMEOUT: Duration = Duration::from_secs(2);
const SUPPORTED_RELEASES_HINT: &str =
    "connect to a cluster that runs Cassandra 4.0 to 5.0; Tidings supports no other releases";

pub(super) fn listen_error(cluster: &CassandraConfig, error: &io::Error) -> CliError {
    if matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) {
        let message = format!("this machine has no route to the first Cassandra seed: {error}");
        return CliError::new(
            ExitKind::Failed,
            message,
            "check the seed's address and this machine's network",
        );
    }
    let listen_address = cluster.listen.map_or_else(|| "a free port".to_owned(), |listen| listen.to_string());
    let fix = format!(
        "set {} to a free port on one of this machine's IP addresses. Behind NAT, also set {} to \
         the external address",
        cluster.setting_display_name("listen"),
        cluster.setting_display_name("advertise")
    );
    CliError::new(
        ExitKind::Failed,
        format!("cannot listen on {listen_address} for replies from Cassandra nodes: {error}"),
        fix,
    )
}

pub(super) fn connect_error(cluster: &CassandraConfig, seed: SocketAddr, error: &ConnectError) -> CliError {
    let (message, fix) = match error {
        ConnectError::Io(error) if error.kind() == io::ErrorKind::TimedOut => {
            return handshake_timeout_error(seed);
        }
        ConnectError::Io(error) if error.kind() == io::ErrorKind::AddrNotAvailable => (
            format!(
                "cannot connect to the Cassandra seed {seed} from the address set in {}: {error}",
                cluster.setting_display_name("listen")
            ),
            "use one of this machine's own IP addresses",
        ),
        ConnectError::Io(error) => (
            format!("cannot connect to the Cassandra seed {seed}: {error}"),
            "use the address of a running Cassandra node with its `storage_port` from \
             cassandra.yaml (7000 by default)",
        ),
        ConnectError::ClosedDuringHandshake => (
            format!("the Cassandra seed {seed} closed the connection during the handshake"),
            "check that this is the `storage_port` of an Apache Cassandra node whose `internode_encryption` is `none`. \
             Tidings supports neither internode TLS nor ScyllaDB, which has a protocol of its own",
        ),
        ConnectError::InvalidHandshake(error @ DecodeError::Version { .. }) => {
            (format!("{seed} runs an unsupported Cassandra release: {error}"), SUPPORTED_RELEASES_HINT)
        }
        ConnectError::InvalidHandshake(error) => (
            format!("{seed} did not reply with a Cassandra handshake: {error}"),
            "use the node's internode port, which is `storage_port` in cassandra.yaml",
        ),
    };
    CliError::new(ExitKind::AgentUnreachable, message, fix)
}

/// Returns the error for a connection attempt to `seed` that has neither succeeded nor failed in time.
pub(super) fn handshake_timeout_error(seed: SocketAddr) -> CliError {
    let fix = "check that the node is running, and that no firewall blocks its `storage_port`";
    CliError::new(ExitKind::TimedOut, format!("timed out connecting to the Cassandra seed {seed}"), fix)
}

/// Returns the error for a seed that completed the handshake, but whose reply never arrived at
/// `reply_address`.
pub(super) fn no_reply_error(
    cluster: &CassandraConfig,
    seed: SocketAddr,
    reply_address: SocketAddr,
) -> CliError {
    let fix = format!(
        "allow inbound connections to the reply address, because Cassandra opens a new connection \
         to reply, or choose another address with {}. Behind NAT, such as in a container, forward \
         a port and set {} to the external address",
        cluster.setting_display_name("listen"),
        cluster.setting_display_name("advertise")
    );
    CliError::new(
        ExitKind::TimedOut,
        format!(
            "the Cassandra seed {seed} accepted a gossip request, but no reply arrived at {reply_address}"
        ),
        fix,
    )
}

/// Returns the error for a Cassandra node that answers gossip SYNs, but whose full member list does not
/// arrive in time.
pub(super) fn member_list_timeout_error() -> CliError {
    CliError::new(
        ExitKind::TimedOut,
        "a Cassandra node replied, but its member list did not arrive in time",
        "check the Cassandra node's log and the bandwidth to that node. The list takes about 5 kB \
         per node with 256 tokens, and Tidings reads at most 16 MiB",
    )
}

/// Finds out why `node`, which is reachable in both directions, drops the observer's polls (gossip SYNs).
///
/// Cassandra gives no reason, so this function tries the other partitioners before it blames the cluster
/// name.
pub(super) async fn diagnose_ignored_syn(
    cluster: &CassandraConfig,
    node: SocketAddr,
    transport: &mut Transport,
) -> CliError {
    if transport.peer_messaging_version() > MAX_MESSAGING_VERSION {
        return unsupported_release_error(node);
    }
    for (message_id, short_name) in (1..).zip(KNOWN_PARTITIONERS) {
        let class_name = format!("org.apache.cassandra.dht.{short_name}");
        if class_name != cluster.partitioner
            && is_syn_answered(transport, node, message_id, &cluster.name, &class_name).await
        {
            let message = format!(
                "the Cassandra cluster at {node} does not use the partitioner {}",
                cluster.partitioner
            );
            let fix = format!("set {} to {short_name}", cluster.setting_display_name("partitioner"));
            return CliError::new(ExitKind::Failed, message, fix);
        }
    }
    let fix = format!(
        "set {} to the cluster name that `nodetool describecluster` prints (case-sensitive). If \
         the name is correct, check whether the node is still starting, has gossip disabled \
         (`nodetool disablegossip`), or is newer than Cassandra 5.0",
        cluster.setting_display_name("cluster")
    );
    CliError::new(
        ExitKind::Failed,
        format!(
            "the Cassandra node {node} ignores gossip for the cluster name {:?}, probably because its \
             own cluster name is different",
            escape_for_terminal(&cluster.name)
        ),
        fix,
    )
}

/// Returns the error for a node that is newer than Cassandra 5.0. Those releases use transactional cluster
/// metadata, and drop a gossip SYN that lacks the cluster's metadata identifier.
fn unsupported_release_error(node: SocketAddr) -> CliError {
    let message = format!(
        "{node} runs a release newer than Cassandra 5.0, which ignores gossip from outside the cluster"
    );
    CliError::new(ExitKind::Failed, message, SUPPORTED_RELEASES_HINT)
}

/// Sends `node` a poll (a gossip SYN) with the given cluster name and partitioner, followed by an echo
/// request.
///
/// Returns whether an ACK arrives before the echo response. Nodes reply in order, so an echo response alone
/// means that the poll was ignored.
async fn is_syn_answered(
    transport: &mut Transport,
    node: SocketAddr,
    message_id: u64,
    cluster_name: &str,
    partitioner: &str,
) -> bool {
    let digests = vec![Digest { node, generation: 0, version: 0 }];
    let syn = Body::Syn {
        cluster: JavaString::from(cluster_name),
        partitioner: JavaString::from(partitioner),
        digests,
    };
    transport.send(node, Message::new(message_id, syn));
    transport.send(node, Message::new(message_id, Body::EchoRequest));
    let first_reply_is_ack = async {
        loop {
            let TransportEvent::Message(from, message) = transport.recv().await else { continue };
            let is_ack = matches!(message.body, Body::Ack { .. });
            if from == node && (is_ack || message.id == message_id) {
                return is_ack;
            }
        }
    };
    timeout(DIAGNOSTIC_SYN_TIMEOUT, first_reply_is_ack).await.unwrap_or(false)
}
