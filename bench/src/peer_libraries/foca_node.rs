//! Builds a foca node for the benchmarks: its identity, and a broadcast handler that spreads the workloads'
//! updates.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use foca::{BroadcastHandler, Config, Foca, Identity, Invalidates, PostcardCodec};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use crate::synthetic_data;

/// A foca instance with the benchmark's identity type and broadcast handler.
pub(crate) type FocaNode = Foca<FocaId, PostcardCodec, SmallRng, UpdateBroadcastHandler>;

/// The identity of a foca node: its IPv4 address and port, and how many times it has rejoined after being
/// declared down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FocaId {
    address: [u8; 4],
    port: u16,
    renewal_count: u16,
}

impl FocaId {
    /// Returns the initial identity of node `number`.
    pub(crate) fn new(number: usize) -> Self {
        let number = u32::try_from(number).expect("the node number fits in 32 bits");
        Self { address: (FIRST_NODE_IP + number).to_be_bytes(), port: 8434, renewal_count: 0 }
    }

    /// Returns the number of the node that has this identity.
    pub(crate) fn node_number(self) -> usize {
        (u32::from_be_bytes(self.address) - FIRST_NODE_IP) as usize
    }
}

const FIRST_NODE_IP: u32 = 0x0a00_0001;

impl Identity for FocaId {
    type Addr = ([u8; 4], u16);

    fn renew(&self) -> Option<Self> {
        Some(Self { renewal_count: self.renewal_count.wrapping_add(1), ..*self })
    }

    fn addr(&self) -> Self::Addr {
        (self.address, self.port)
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.renewal_count > other.renewal_count
    }
}

/// A broadcast handler that remembers each writer's newest update, so that foca forwards only new ones.
#[derive(Debug, Default)]
pub(crate) struct UpdateBroadcastHandler {
    /// The sequence number of the newest update from each writer.
    newest_sequence_by_writer: BTreeMap<u32, u32>,
    /// The ids of the new updates received since the cluster last drained this list.
    received_update_ids: Rc<RefCell<Vec<u64>>>,
}

/// The key of a broadcast. A writer's later update invalidates its earlier ones.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpdateKey {
    writer: u32,
    sequence: u32,
}

impl Invalidates for UpdateKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.writer == other.writer && self.sequence > other.sequence
    }
}

impl BroadcastHandler<FocaId> for UpdateBroadcastHandler {
    type Key = UpdateKey;
    type Error = Infallible;

    fn receive_item(
        &mut self,
        bytes: &[u8],
        _sender: Option<&FocaId>,
    ) -> Result<Option<UpdateKey>, Infallible> {
        let update_id = std::str::from_utf8(bytes).ok().and_then(synthetic_data::parse_update_id);
        let Some(update_id) = update_id else { return Ok(None) };
        let writer = u32::try_from(update_id >> 32).expect("the high half fits in 32 bits");
        let sequence = u32::try_from(update_id & u64::from(u32::MAX)).expect("the low half fits in 32 bits");
        if self.newest_sequence_by_writer.get(&writer).is_some_and(|&newest| newest >= sequence) {
            return Ok(None);
        }
        self.newest_sequence_by_writer.insert(writer, sequence);
        self.received_update_ids.borrow_mut().push(update_id);
        Ok(Some(UpdateKey { writer, sequence }))
    }
}

/// Creates node `number` of a cluster of `node_count` nodes. It uses foca's recommended LAN configuration,
/// except that `patience` overrides the suspicion timeout. Also returns the list to which the node adds the
/// ids of new updates.
pub(crate) fn new_foca_node(
    number: usize,
    node_count: usize,
    patience: Option<Duration>,
    seed: u64,
) -> (FocaNode, Rc<RefCell<Vec<u64>>>) {
    let cluster_size = u32::try_from(node_count).ok().and_then(NonZeroU32::new).expect("a cluster has nodes");
    let mut config = Config::new_lan(cluster_size);
    if let Some(patience) = patience {
        config.suspect_to_down_after = patience;
    }
    let handler = UpdateBroadcastHandler::default();
    let received_updates = Rc::clone(&handler.received_update_ids);
    let rng = SmallRng::seed_from_u64(seed);
    (Foca::with_custom_broadcast(FocaId::new(number), config, rng, PostcardCodec, handler), received_updates)
}
