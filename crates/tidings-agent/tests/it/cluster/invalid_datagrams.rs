//! Tests that an agent drops and counts random or corrupted datagrams, and that its state is unaffected.

use std::net::UdpSocket;

use serde_json::{Value, json};

use crate::harness::Agent;

/// The number of random datagrams that the test sends to each agent. It sends the same number of corrupted
/// datagrams.
const DATAGRAMS_PER_KIND: usize = 10_000;

/// The number of datagrams that are sent at once. It is small enough to fit into the socket's buffer while
/// the agent is busy.
const BATCH_SIZE: usize = 40;

#[test]
fn random_and_corrupted_datagrams_are_counted_and_change_nothing() {
    // This socket is the isolated agent's only seed, so everything that agent receives comes from this test.
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let fake_seed = socket.local_addr().expect("an address").to_string();
    let isolated = Agent::start("lonely", &["--seed", &fake_seed]);
    // The high `--patience` keeps these two from declaring each other unreachable on a busy machine.
    let target = Agent::start("target", &["--patience", "100"]);
    let peer = Agent::start_with_seed("friend", &target, &["--patience", "100"]);
    isolated.run_cli_ok(&["set", "k", "v"]);
    target.run_cli_ok(&["set", "k", "v"]);
    peer.wait_for_key("target/k=v");
    target.wait_for_live_members(2);
    peer.wait_for_live_members(2);
    let valid_datagrams: Vec<_> = (0..4).map(|_| capture_datagram(&socket, &isolated)).collect();

    let mut rng = Xorshift(7);
    for agent in [&isolated, &target] {
        let state_before = state_without_volatile_fields(agent);
        // No datagram is empty, because the crash watch sends those, and they do not count as dropped.
        send_datagrams(&socket, agent, || (0..=rng.next_below(1_500)).map(|_| rng.next_byte()).collect());
        send_datagrams(&socket, agent, || {
            let mut bytes = valid_datagrams[rng.next_below(valid_datagrams.len())].clone();
            let bit = rng.next_below(8 * bytes.len());
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        agent.poll_json_until("/v1/status", |_| state_without_volatile_fields(agent) == state_before);
    }
    let status = isolated.get_json("/v1/status");
    assert_eq!(dropped_datagram_count(&status), received_datagram_count(&status), "{status}");
    assert_eq!(status["dropped"].as_object().map(|reasons| reasons.contains_key("checksum")), Some(true));
    target.run_cli_ok(&["set", "k", "goes on"]);
    peer.wait_for_key("target/k=goes on");
}

/// Receives a valid datagram that `agent` has sent to its seed, `socket`.
fn capture_datagram(socket: &UdpSocket, agent: &Agent) -> Vec<u8> {
    let mut bytes = vec![0; 65_536];
    let (len, sender) = socket.recv_from(&mut bytes).expect("an agent goes on asking its seed");
    assert_eq!(sender, agent.gossip_address);
    bytes.truncate(len);
    bytes
}

/// Sends [`DATAGRAMS_PER_KIND`] datagrams to `agent` in batches. After each batch, it waits until the agent's
/// count of dropped datagrams has risen. Some datagrams may be lost before they reach the agent.
fn send_datagrams(socket: &UdpSocket, agent: &Agent, mut next_datagram: impl FnMut() -> Vec<u8>) {
    let mut status = agent.get_json("/v1/status");
    for _ in 0..DATAGRAMS_PER_KIND / BATCH_SIZE {
        for _ in 0..BATCH_SIZE {
            socket.send_to(&next_datagram(), agent.gossip_address).expect("the datagram is sent");
        }
        let received_before = received_datagram_count(&status);
        let dropped_before = dropped_datagram_count(&status);
        status = agent.poll_json_until("/v1/status", |status| {
            received_datagram_count(status) > received_before
                && dropped_datagram_count(status) > dropped_before
        });
    }
}

fn received_datagram_count(status: &Value) -> u64 {
    status["received"]["datagrams"].as_u64().expect("a number")
}

fn dropped_datagram_count(status: &Value) -> u64 {
    let reasons = status["dropped"].as_object().expect("an object");
    reasons.values().map(|count| count.as_u64().expect("a number")).sum()
}

/// Returns the agent's state digest and its member list, without the fields that change over time.
fn state_without_volatile_fields(agent: &Agent) -> (Value, Vec<Value>) {
    let members = agent.get_json("/v1/members");
    let stable_fields = |member: &Value| {
        let fields = ["name", "address", "generation", "state", "keys", "max_version", "self"];
        json!(fields.map(|field| &member[field]))
    };
    let members = members.as_array().expect("an array").iter().map(stable_fields).collect();
    (agent.get_json("/v1/status")["digest"].clone(), members)
}

/// A xorshift generator, which yields the same pseudo-random numbers in every run.
struct Xorshift(u64);

impl Xorshift {
    fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn next_byte(&mut self) -> u8 {
        self.next_u64().to_le_bytes()[3]
    }

    fn next_below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next_u64() % bound as u64).expect("below a usize")
    }
}
