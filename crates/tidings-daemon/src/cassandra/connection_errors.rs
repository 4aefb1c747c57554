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
/// How long to wait for a node's reply to a poll with one of the [`KNOWN_PARTITIONERS`].
const DIAGNOSTIC_SYN_TIMEOUT: Duration = Duration::from_secs(2);
const SUPPORTED_RELEASES_HINT: &str = "Tidings can only observe Cassandra 4.0 to 5.0";

pub(super) fn listen_error(cluster: &CassandraConfig, error: &io::Error) -> CliError {
    if matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) {
        let message = format!("this machine has no route to the first seed: {error}");
        return CliError::new(
            ExitKind::Failed,
            message,
            "check the seed's address and this machine's network",
        );
    }
    let listen_address = cluster.listen.map_or_else(|| "a free port".to_owned(), |listen| listen.to_string());
    let fix = format!(
        "give a free port on an IP address of this machine with {}. Behind NAT, give the outside address with {}",
        cluster.setting_display_name("listen"),
        cluster.setting_display_name("advertise")
    );
    CliError::new(
        ExitKind::Failed,
        format!("can't listen for the nodes' replies on {listen_address}: {error}"),
        fix,
    )
}

pub(super) fn connect_error(cluster: &CassandraConfig, seed: SocketAddr, error: &ConnectError) -> CliError {
    let (message, fix) = match error {
        ConnectError::Io(error) if error.kind() == io::ErrorKind::AddrNotAvailable => (
            format!(
                "{seed} can't be reached from the address in {}: {error}",
                cluster.setting_display_name("listen")
            ),
            "give an address of this machine",
        ),
        ConnectError::Io(error) => (
            format!("{seed} can't be reached: {error}"),
            "give a running node and its `storage_port`, which is 7000 unless its cassandra.yaml says otherwise",
        ),
        ConnectError::ClosedDuringHandshake => (
            format!("{seed} closed the connection without answering the handshake"),
            "check that this is the `storage_port` of an Apache Cassandra node whose `internode_encryption` is `none`. \
             Tidings supports neither internode TLS nor ScyllaDB, which has a protocol of its own",
        ),
        ConnectError::InvalidHandshake(error @ DecodeError::Version { .. }) => {
            (format!("{seed} runs an unsupported release: {error}"), SUPPORTED_RELEASES_HINT)
        }
        ConnectError::InvalidHandshake(error) => (
            format!("{seed} did not answer as Cassandra does: {error}"),
            "give the node's internode port, which is `storage_port` in cassandra.yaml",
        ),
    };
    CliError::new(ExitKind::AgentUnreachable, message, fix)
}

/// Returns the error for a connection attempt to `seed` that has neither succeeded nor failed in time.
pub(super) fn handshake_timeout_error(seed: SocketAddr) -> CliError {
    let fix = "check that the node is running, and that no firewall blocks its `storage_port`";
    CliError::new(ExitKind::TimedOut, format!("{seed} did not answer the connection attempt"), fix)
}

/// Returns the error for a seed that completed the handshake, but whose reply never arrived at
/// `reply_address`.
pub(super) fn no_reply_error(
    cluster: &CassandraConfig,
    seed: SocketAddr,
    reply_address: SocketAddr,
) -> CliError {
    let fix = format!(
        "a node replies on a connection of its own, so let it connect to that address or choose another one with {}. \
         Behind NAT, as in a container, forward a port and give its outside address with {}",
        cluster.setting_display_name("listen"),
        cluster.setting_display_name("advertise")
    );
    CliError::new(
        ExitKind::TimedOut,
        format!("{seed} accepted the poll, but no reply arrived at {reply_address}"),
        fix,
    )
}

/// Returns the error for a node that answers polls, but whose full member list does not arrive in time.
pub(super) fn member_list_timeout_error() -> CliError {
    CliError::new(
        ExitKind::TimedOut,
        "a node answered, but its list of members did not arrive",
        "the list takes about 5 kB for each node with 256 tokens, and Tidings reads up to 16 MiB. Check the node's log and \
         the bandwidth to it",
    )
}

/// Finds out why `node`, which is reachable in both directions, drops our polls.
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
            let message =
                format!("the cluster of {node} does not use the partitioner {}", cluster.partitioner);
            let fix = format!("give {short_name} with {}", cluster.setting_display_name("partitioner"));
            return CliError::new(ExitKind::Failed, message, fix);
        }
    }
    let fix = format!(
        "give the name that `nodetool describecluster` prints with {}; it is case-sensitive. A node also ignores gossip while \
         it starts, after `nodetool disablegossip`, and if it is newer than Cassandra 5.0",
        cluster.setting_display_name("cluster")
    );
    CliError::new(
        ExitKind::Failed,
        format!("{node} ignores gossip for the cluster {:?}", escape_for_terminal(&cluster.name)),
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
