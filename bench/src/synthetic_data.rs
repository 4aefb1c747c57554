//! Generates the node names, addresses, keys and values of the workloads, so that every library gets the same
//! data.

use std::net::{Ipv4Addr, SocketAddr};

/// Returns the name of node `number`.
pub(crate) fn node_name(number: usize) -> String {
    format!("node-{number:05}")
}

/// Returns the gossip address of node `number`.
pub(crate) fn node_address(number: usize) -> SocketAddr {
    let number = u32::try_from(number).expect("the node number fits in 32 bits");
    (Ipv4Addr::from(FIRST_NODE_IP + number), 8434).into()
}

/// Returns the number of the node at `address`, or `None` if no node can have that address.
pub(crate) fn node_index_at(address: SocketAddr) -> Option<usize> {
    let SocketAddr::V4(address) = address else { return None };
    usize::try_from(u32::from(*address.ip()).checked_sub(FIRST_NODE_IP)?).ok()
}

/// The IPv4 address of node 0, which is also node 0's address in the Tidings simulator.
const FIRST_NODE_IP: u32 = 0x0a00_0001;

/// Returns the name of key `number`.
pub(crate) fn key_name(number: usize) -> String {
    format!("key-{number}")
}

/// Returns a value of 32 hexadecimal digits that is different for each node, key and round.
pub(crate) fn generate_value(node: usize, key: usize, round: u64) -> String {
    let seed = ((node as u64) << 32 | key as u64) ^ round.rotate_left(48);
    format!("{:016x}{:016x}", splitmix64(seed), splitmix64(seed ^ u64::MAX))
}

/// Returns how many times `node` has rewritten all its keys. The count varies between nodes, as versions and
/// heartbeats do in a real cluster, because that affects how well digests compress.
pub(crate) fn key_rewrite_count(node: usize) -> u64 {
    splitmix64(node as u64) % 1_000
}

/// Returns the start time of `node`, as a pseudo-random offset of up to about three hours, in microseconds.
pub(crate) fn start_offset_micros(node: usize) -> u64 {
    splitmix64(!(node as u64)) % 10_000_000_000
}

/// Returns the 64-byte value of an update. Its first 16 hexadecimal digits are `update_id`.
pub(crate) fn update_payload(update_id: u64) -> String {
    format!(
        "{:016x}{:016x}{:016x}{:016x}",
        update_id,
        splitmix64(update_id),
        splitmix64(update_id + 1),
        splitmix64(update_id + 2)
    )
}

/// Returns the id in a value built by [`update_payload`], or `None` if the value does not start with one.
pub(crate) fn parse_update_id(payload: &str) -> Option<u64> {
    u64::from_str_radix(payload.get(..16)?, 16).ok()
}

/// Hashes `word` with the finaliser of SplitMix64.
fn splitmix64(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_values_are_distinct_and_have_a_fixed_length() {
        assert_eq!(generate_value(1, 2, 3).len(), 32);
        assert_ne!(generate_value(1, 2, 3), generate_value(1, 2, 4));
        assert_ne!(generate_value(1, 2, 3), generate_value(2, 1, 3));
        assert_eq!((update_payload(7).len(), parse_update_id(&update_payload(7))), (64, Some(7)));
    }
}
