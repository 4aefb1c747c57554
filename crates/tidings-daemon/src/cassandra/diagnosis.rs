//! Explains why the observer cannot reach a cluster, and what to do about it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_api::failure::{Exit, Failure};
use tidings_api::text::visible;
use tidings_cassandra::{Body, Digest, HIGHEST, Invalid, Message, Text};
use tokio::time::timeout;

use crate::cassandra::transport::{ConnectError, Transport, TransportEvent};
use crate::config::cassandra::Cluster;

/// The partitioners to try when a node ignores the configured one.
const PARTITIONERS: [&str; 3] = ["Murmur3Partitioner", "RandomPartitioner", "ByteOrderedPartitioner"];
/// How long a node has to answer each of those attempts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const SUPPORTED_RELEASES: &str = "Tidings can only observe Cassandra 4.0 to 5.0";

pub(super) fn cannot_listen(cluster: &Cluster, error: &io::Error) -> Failure {
    if matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) {
        let fact = format!("this machine has no route to the first seed: {error}");
        return Failure::new(Exit::Refused, fact, "check the seed's address and this machine's network");
    }
    let place = cluster.listen.map_or_else(|| "a free port".to_owned(), |listen| listen.to_string());
    let fix = format!(
        "give a free port on an IP address of this machine with {}. Behind NAT, give the outside address with {}",
        cluster.setting("listen"),
        cluster.setting("advertise")
    );
    Failure::new(Exit::Refused, format!("can't listen for the nodes' replies on {place}: {error}"), fix)
}

pub(super) fn cannot_connect(cluster: &Cluster, seed: SocketAddr, error: &ConnectError) -> Failure {
    let (fact, fix) = match error {
        ConnectError::Io(error) if error.kind() == io::ErrorKind::AddrNotAvailable => (
            format!("{seed} can't be reached from the address in {}: {error}", cluster.setting("listen")),
            "give an address of this machine",
        ),
        ConnectError::Io(error) => (
            format!("{seed} can't be reached: {error}"),
            "give a running node and its `storage_port`, which is 7000 unless its cassandra.yaml says otherwise",
        ),
        ConnectError::Closed => (
            format!("{seed} closed the connection without answering the handshake"),
            "check that this is the `storage_port` of an Apache Cassandra node whose `internode_encryption` is `none`. \
             Tidings supports neither internode TLS nor ScyllaDB, which has a protocol of its own",
        ),
        ConnectError::Handshake(error @ Invalid::Version { .. }) => {
            (format!("{seed} runs an unsupported release: {error}"), SUPPORTED_RELEASES)
        }
        ConnectError::Handshake(error) => (
            format!("{seed} did not answer as Cassandra does: {error}"),
            "give the node's internode port, which is `storage_port` in cassandra.yaml",
        ),
    };
    Failure::new(Exit::Unreachable, fact, fix)
}

/// The connection attempt is still pending.
pub(super) fn no_handshake(seed: SocketAddr) -> Failure {
    let fix = "check that the node is running, and that no firewall blocks its `storage_port`";
    Failure::new(Exit::Late, format!("{seed} did not answer the connection attempt"), fix)
}

/// The seed completed the handshake, but nothing came back.
pub(super) fn no_reply(cluster: &Cluster, seed: SocketAddr, reply_address: SocketAddr) -> Failure {
    let fix = format!(
        "a node replies on a connection of its own, so let it connect to that address or choose another one with {}. \
         Behind NAT, as in a container, forward a port and give its outside address with {}",
        cluster.setting("listen"),
        cluster.setting("advertise")
    );
    Failure::new(
        Exit::Late,
        format!("{seed} accepted the poll, but no reply arrived at {reply_address}"),
        fix,
    )
}

/// A node answers polls, but the list of members never arrives.
pub(super) fn no_full_fetch() -> Failure {
    Failure::new(
        Exit::Late,
        "a node answered, but its list of members did not arrive",
        "the list takes about 5 kB for each node with 256 tokens, and Tidings reads up to 16 MiB. Check the node's log and \
         the bandwidth to it",
    )
}

/// The node is reachable in both directions, but drops our polls. Cassandra does not say why, so this tries the other
/// partitioners before it blames the cluster name.
pub(super) async fn poll_ignored(cluster: &Cluster, node: SocketAddr, transport: &mut Transport) -> Failure {
    if transport.peer_version() > HIGHEST {
        return newer_release(node);
    }
    for (id, short_name) in (1..).zip(PARTITIONERS) {
        let class = format!("org.apache.cassandra.dht.{short_name}");
        if class != cluster.partitioner && answers_poll(transport, node, id, &cluster.name, &class).await {
            let fact = format!("the cluster of {node} does not use the partitioner {}", cluster.partitioner);
            let fix = format!("give {short_name} with {}", cluster.setting("partitioner"));
            return Failure::new(Exit::Refused, fact, fix);
        }
    }
    let fix = format!(
        "give the name that `nodetool describecluster` prints with {}; it is case-sensitive. A node also ignores gossip while \
         it starts, after `nodetool disablegossip`, and if it is newer than Cassandra 5.0",
        cluster.setting("cluster")
    );
    Failure::new(
        Exit::Refused,
        format!("{node} ignores gossip for the cluster {:?}", visible(&cluster.name)),
        fix,
    )
}

/// Releases with transactional cluster metadata drop a SYN that lacks the cluster's metadata identifier.
fn newer_release(node: SocketAddr) -> Failure {
    let fact = format!(
        "{node} runs a release newer than Cassandra 5.0, which ignores gossip from outside the cluster"
    );
    Failure::new(Exit::Refused, fact, SUPPORTED_RELEASES)
}

/// Whether `node` answers a poll with this cluster name and partitioner before it answers the echo request `id`.
async fn answers_poll(
    transport: &mut Transport,
    node: SocketAddr,
    id: u64,
    name: &str,
    partitioner: &str,
) -> bool {
    let digests = vec![Digest { node, generation: 0, version: 0 }];
    let syn = Body::Syn { cluster: Text::from(name), partitioner: Text::from(partitioner), digests };
    transport.send(node, Message::new(id, syn));
    transport.send(node, Message::new(id, Body::EchoRequest));
    let first_answer = async {
        loop {
            let TransportEvent::Message(from, message) = transport.recv().await else { continue };
            let is_ack = matches!(message.body, Body::Ack { .. });
            if from == node && (is_ack || message.id == id) {
                return is_ack;
            }
        }
    };
    timeout(PROBE_TIMEOUT, first_answer).await.unwrap_or(false)
}
