//! Tests failure detection while the operating system refuses to send to other machines.

use tidings_core::{MemberState, MessageCodec, Transmit};

use crate::network::{TestNetwork, address, node_name};

/// Cuts `remote` off from `agent` and `worker`, and returns the milliseconds until `agent` finds it unreachable.
fn millis_until_verdict(are_sends_refused: bool) -> u64 {
    let mut network = TestNetwork::new(&["agent", "worker", "remote"], 1);
    network.nodes.pop();
    let cut_at = network.now_millis;
    while network.nodes[0].member_state(node_name("remote").id()) != Some(MemberState::Unreachable) {
        network.now_millis += 10;
        let now = network.now();
        for index in 0..network.nodes.len() {
            network.nodes[index].handle_timeout(now);
            while let Some(transmit) = network.nodes[index].poll_transmit() {
                let Transmit::Datagram { to, message } = transmit else { continue };
                if to != address("remote") {
                    network.deliver(
                        network.nodes[index].address(),
                        to,
                        &MessageCodec::new("test").encode(&message),
                    );
                } else if are_sends_refused {
                    network.nodes[index].handle_send_failed(now);
                }
            }
        }
        assert!(network.now_millis < cut_at + 60_000, "there is no verdict");
    }
    network.now_millis - cut_at
}

#[test]
fn refused_probes_convict_as_soon_as_lost_ones() {
    assert_eq!(millis_until_verdict(true), millis_until_verdict(false));
}
