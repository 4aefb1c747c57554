//! Tests the observer against real Cassandra nodes on loopback. They need Linux, Java 17, Maven and `dig`:
//!
//! ```text
//! cargo test -p tidings-agent --test cassandra -- --ignored
//! ```

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::cql_client::CqlConnection;
use crate::observer_processes::{ObservingAgent, WatchProcess, run_cassandra_status};
use crate::ring_harness::CassandraRing;
use crate::wait::poll_until_ok;

mod cql_client;
mod observer_processes;
#[allow(dead_code, reason = "shared with the `it` tests, which use all of it")]
#[path = "../it/harness/process.rs"]
mod process;
mod ring_harness;
#[allow(dead_code, reason = "shared with the `it` tests, which use all of it")]
#[path = "../it/harness/wait.rs"]
mod wait;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
#[ignore = "starts real Cassandra nodes, which takes minutes and 1.5 GB of memory"]
fn observers_do_not_appear_in_peer_tables_gossip_or_events() {
    let ring = CassandraRing::new();
    for node in 1..=3 {
        ring.start_node(node);
    }
    let mut clients = [1, 2, 3].map(|node| ring.connect_cql(node));
    for client in &mut clients {
        let is_ready = |row: &&Value| row["rpc_ready"] == "true";
        assert_eventually_eq("the ring settles", 3, || {
            client.select("rpc_ready", GOSSIP_INFO_TABLE).iter().filter(is_ready).count()
        });
    }
    clients[0].execute(CREATE_KEYSPACE).expect("the keyspace is created");
    for client in &mut clients {
        client.subscribe();
    }
    let initial_membership = clients.each_mut().map(query_membership);

    // The second address is also a Cassandra node's. That matters because `system.peers` is keyed by IP
    // address alone.
    for listen_ip in ["127.0.0.9", "127.0.0.2"] {
        for signal in ["TERM", "KILL"] {
            let watch = WatchProcess::start(listen_ip);
            let agent = ObservingAgent::start(listen_ip);
            assert_eventually_eq("the agent finds the nodes", vec![1, 2, 3], || agent.node_numbers_in_dns());
            wait_for_gossip_rounds(&mut clients[0]);
            for client in &mut clients {
                let result = client.execute("ALTER KEYSPACE shop WITH durable_writes = true");
                assert_eq!(result.err(), None, "with observers at {listen_ip}");
            }
            assert_eq!(
                clients.each_mut().map(query_membership),
                initial_membership,
                "with observers at {listen_ip}"
            );

            for mut process in [watch.process, agent.process] {
                send_signal(process.child.id(), signal);
                process.child.wait().expect("the child process can be waited for");
            }
            wait_for_gossip_rounds(&mut clients[0]);
            assert_eq!(
                clients.each_mut().map(query_membership),
                initial_membership,
                "after SIG{signal} at {listen_ip}"
            );
        }
    }
    for node in 1..=3 {
        let log = ring.read_log(node);
        let is_warning_about_observer = |line: &&str| line.contains("127.0.0.9") && !line.contains(" INFO ");
        assert_eq!(log.lines().find(is_warning_about_observer), None);
    }

    // A real crash proves that events do arrive. Detecting it also takes long enough for any late event about
    // an observer to show up.
    assert_eq!(clients[2].received_events(), [""; 0]);
    ring.stop_nodes(&[3], "KILL");
    for client in &mut clients[..2] {
        assert_eventually_eq("the crash is reported", true, || {
            client.received_events().contains(&"DOWN 127.0.0.3".to_owned())
        });
        assert_eq!(client.received_events(), ["DOWN 127.0.0.3"]);
    }
}

#[test]
#[ignore = "starts a real Cassandra node"]
fn status_command_leaves_the_ring_unchanged_and_explains_misconfiguration() {
    let ring = CassandraRing::new();
    ring.start_node(1);
    let mut client = ring.connect_cql(1);
    client.execute(CREATE_KEYSPACE).expect("the keyspace is created");
    client.execute("CREATE TABLE shop.orders (id int PRIMARY KEY)").expect("the table is created");
    // In `CASSANDRA_4` mode, the node refuses an expiry after 2038 unless all its peers announce messaging
    // version 13.
    let insert = "INSERT INTO shop.orders (id) VALUES (1) USING TTL 630720000";
    assert!(client.execute(insert).is_err());
    assert!(run_cassandra_status(&[]).status.success());
    assert!(client.execute(insert).is_err(), "the observer changed what the node accepts");

    for (args, exit_code, advice) in [
        (["--cluster", "test cluster"], 1, "--cluster"),
        (["--partitioner", "RandomPartitioner"], 1, "set --partitioner to Murmur3Partitioner"),
        (["--advertise", "127.0.0.9"], 4, "--advertise"),
    ] {
        let output = run_cassandra_status(&args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(exit_code) && error.contains(advice), "{args:?}: {error}");
    }
}

#[test]
#[ignore = "starts real Cassandra nodes, which takes minutes and 1.5 GB of memory"]
fn status_watch_and_dns_report_ring_changes() {
    let ring = CassandraRing::new();
    for node in 1..=3 {
        ring.start_node(node);
    }
    let agent = ObservingAgent::start("127.0.0.9");
    let assert_ring = |states: &[&str], nodes_in_dns: &[u8]| {
        assert_agrees_with_nodetool(&ring, states);
        assert_eventually_eq("DNS follows", nodes_in_dns.to_vec(), || agent.node_numbers_in_dns());
    };
    assert_ring(&["UN 1", "UN 2", "UN 3"], &[1, 2, 3]);
    let watch = WatchProcess::start("127.0.0.9");

    // The observers cannot tell frozen nodes from a broken network.
    ring.signal_nodes(&[1, 2, 3], "STOP");
    assert_eq!(watch.wait_for_events(&["disconnected"]), [""; 0]);
    assert_eventually_eq("the instances become doubtful", 3, || agent.doubtful_instance_count());
    assert_eq!(agent.node_numbers_in_dns(), [1, 2, 3]);
    assert_eventually_eq("the agent warns", true, || {
        agent.status_problems().concat().contains("no Cassandra node is replying")
    });
    ring.signal_nodes(&[1, 2, 3], "CONT");
    assert_eq!(watch.wait_for_events(&["reconnected"]), [""; 0]);
    assert_eventually_eq("the agent recovers", (0, Vec::new()), || {
        (agent.doubtful_instance_count(), agent.status_problems())
    });

    ring.stop_nodes(&[3], "KILL");
    assert_eq!(watch.wait_for_events(&["down 3"]), [""; 0]);
    assert_ring(&["UN 1", "UN 2", "DN 3"], &[1, 2]);

    ring.start_replacement_node(4, 3);
    watch.wait_for_events(&["joined 4", "removed 3"]);
    assert_ring(&["UN 1", "UN 2", "UN 4"], &[1, 2, 4]);
    watch.wait_for_events(&["forgotten 3"]);

    ring.nodetool(2, &["drain"]);
    assert_eq!(watch.wait_for_events(&["stopped 2"]), [""; 0]);
    assert_ring(&["UN 1", "DN 2", "UN 4"], &[1, 4]);

    // The whole ring stops, and node 4 does not come back.
    ring.stop_nodes(&[1, 2, 4], "KILL");
    watch.wait_for_events(&["disconnected"]);
    ring.start_node(1);
    ring.start_node(2);
    watch.wait_for_events(&["reconnected", "restarted 1", "restarted 2", "down 4"]);
    assert_ring(&["UN 1", "UN 2", "DN 4"], &[1, 2]);
    let report: Value = serde_json::from_slice(&run_cassandra_status(&["-o", "json"]).stdout).expect("JSON");
    assert_eq!(
        report["reasons"],
        Value::from(["127.0.0.4 does not respond, and has been down since the other nodes started"])
    );
    assert_eq!(report["notes"], Value::from([""; 0]));
    assert_eq!(agent.status_problems(), [""; 0]);

    ring.start_node(4);
    assert_eq!(watch.wait_for_events(&["restarted 4"]), [""; 0]);
    assert_ring(&["UN 1", "UN 2", "UN 4"], &[1, 2, 4]);
    ring.nodetool(4, &["decommission", "--force"]);
    assert_eq!(watch.wait_for_events(&["leaving 4", "left 4"]), [""; 0]);
    assert_ring(&["UN 1", "UN 2"], &[1, 2]);

    ring.stop_nodes(&[1], "TERM");
    assert_eq!(watch.wait_for_events(&["stopped 1"]), [""; 0]);
    assert_eventually_eq("the agent warns", true, || {
        let problems = agent.status_problems().concat();
        problems.contains("every Cassandra seed (") && problems.contains(") is down")
    });
    assert_eq!((agent.node_numbers_in_dns(), agent.doubtful_instance_count()), (vec![2], 0));
}

const CREATE_KEYSPACE: &str =
    "CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
const GOSSIP_INFO_TABLE: &str = "system_views.gossip_info";

/// Returns a Cassandra node's view of the membership: the rows of `system.peers`, the rows of
/// `system.peers_v2`, and the endpoints in its gossip state.
fn query_membership(client: &mut CqlConnection) -> [Vec<Value>; 3] {
    [
        client.select("peer, host_id, tokens, rpc_address, release_version", "system.peers"),
        client.select("peer, peer_port, host_id, tokens, native_address, release_version", "system.peers_v2"),
        client.select("address, port", GOSSIP_INFO_TABLE),
    ]
}

/// Waits for five gossip rounds of Cassandra node 1. In that time, anything that Tidings has sent to one
/// Cassandra node reaches all three nodes of the test ring.
fn wait_for_gossip_rounds(client: &mut CqlConnection) {
    let mut read_heartbeat = || {
        let rows = client.select("address, heartbeat", GOSSIP_INFO_TABLE);
        let own_row = rows.iter().find(|row| row["address"] == "127.0.0.1").expect("the node knows itself");
        own_row["heartbeat"].as_i64().expect("a number")
    };
    let target_heartbeat = read_heartbeat() + 5;
    assert_eventually_eq("the node gossips", true, || read_heartbeat() >= target_heartbeat);
}

/// Waits until `nodetool status` shows `states`, such as `DN 3` (node 3 is Down/Normal), and then checks that
/// `tidings cassandra status` agrees.
#[track_caller]
fn assert_agrees_with_nodetool(ring: &CassandraRing, states: &[&str]) {
    let mut expected = BTreeSet::new();
    assert_eventually_eq(
        "nodetool shows the change",
        states.iter().map(ToString::to_string).collect(),
        || {
            expected = parse_status_rows(&ring.nodetool(1, &["status"]));
            expected.iter().map(|row| format!("{} {}", row.state, row.node)).collect::<BTreeSet<_>>()
        },
    );
    assert_eq!(parse_status_rows(&String::from_utf8_lossy(&run_cassandra_status(&[]).stdout)), expected);
}

/// One row of a `nodetool status` table, reduced to the columns that come from gossip.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodetoolStatusRow {
    state: String,
    node: String,
    tokens: String,
    host_id: String,
}

fn parse_status_rows(table: &str) -> BTreeSet<NodetoolStatusRow> {
    let parse_row = |line: &str| {
        // The load has one word or two.
        let [state, address, .., tokens, _owns, host_id, _rack] =
            line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let node = address.strip_prefix("127.0.0.").filter(|_| state.len() == 2)?;
        Some(NodetoolStatusRow {
            state: state.into(),
            node: node.into(),
            tokens: tokens.into(),
            host_id: host_id.into(),
        })
    };
    table.lines().filter_map(parse_row).collect()
}

/// Polls `get_actual` until it returns `expected`. Panics with `description` after [`WAIT_TIMEOUT`].
#[track_caller]
fn assert_eventually_eq<T: PartialEq + Debug>(
    description: &str,
    expected: T,
    mut get_actual: impl FnMut() -> T,
) {
    poll_until_ok(WAIT_TIMEOUT, || {
        let actual = get_actual();
        let describe = || format!("still waiting until {description}: expected {expected:?}, got {actual:?}");
        if actual == expected { Ok(()) } else { Err(describe()) }
    });
}

fn send_signal(pid: u32, signal: &str) {
    // The process may have exited already.
    let _ = Command::new("kill").args(["-s", signal, &pid.to_string()]).stderr(Stdio::null()).status();
}
