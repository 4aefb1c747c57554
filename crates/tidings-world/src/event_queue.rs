//! The simulator's event queue.
//!
//! Events are ordered by time, and events with equal times keep their insertion order, which makes every run
//! deterministic.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::SocketAddr;

use tidings_core::Moment;

use crate::host_cpu_scheduler::HostId;
use crate::port_checks::RunningPortCheck;
use crate::sim_node::NodeIndex;
use crate::sim_streams::{StreamEndpoint, StreamEvent};

/// A future event that the simulator delivers to a node.
#[derive(Debug)]
pub(crate) enum SimEvent {
    DatagramArrived {
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    StreamEvent {
        endpoint: StreamEndpoint,
        event: StreamEvent,
    },
    /// The node's kernel may send the next segment of a stream.
    SegmentDue(StreamEndpoint),
    /// A datagram of the node's port check is due at the machine that is being checked.
    PortCheckAttempted(RunningPortCheck),
    PortsFoundClosed(RunningPortCheck),
    SaveCompleted {
        boot_count: u32,
    },
    /// The disk has finished saving records of shared keys.
    SharedSaveCompleted {
        boot_count: u32,
    },
    TimerFired {
        boot_count: u32,
    },
    /// A time slice has ended, so one processor of `host` is free again.
    ProcessorFreed {
        host: HostId,
    },
}

/// A priority queue of future events. The heap holds only compact keys, while the events stay in `slots`, so
/// that sorting does not move them.
///
/// Invariant: each key in `heap` refers to an occupied slot, and no two keys refer to the same slot.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    heap: BinaryHeap<Reverse<HeapKey>>,
    slots: Vec<Option<(NodeIndex, SimEvent)>>,
    free_slots: Vec<usize>,
    next_sequence: u64,
}

/// An event's due time, sequence number and slot index, packed into one integer with the due time in the
/// highest bits. One integer compares faster than three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HeapKey(u128);

impl HeapKey {
    const SLOT_BITS: u32 = 24;
    const SEQUENCE_BITS: u32 = u64::BITS - Self::SLOT_BITS;

    fn new(due_at: Moment, sequence: u64, slot: usize) -> Self {
        let due_micros = u64::try_from(due_at.as_micros()).expect("virtual time begins at zero");
        assert!(
            sequence >> Self::SEQUENCE_BITS == 0 && slot >> Self::SLOT_BITS == 0,
            "the sequence number and the slot must fit into a heap key"
        );
        Self(u128::from(due_micros) << u64::BITS | u128::from(sequence << Self::SLOT_BITS | slot as u64))
    }

    fn due_at(self) -> Moment {
        let micros = i64::try_from(self.0 >> u64::BITS).expect("the key was built from a valid moment");
        Moment::from_micros(micros)
    }

    #[allow(clippy::cast_possible_truncation)] // The slot is in the lowest bits.
    fn slot(self) -> usize {
        self.0 as usize & ((1 << Self::SLOT_BITS) - 1)
    }
}

impl EventQueue {
    pub(crate) fn push(&mut self, due_at: Moment, node_index: NodeIndex, event: SimEvent) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some((node_index, event));
        self.heap.push(Reverse(HeapKey::new(due_at, self.next_sequence, slot)));
        self.next_sequence += 1;
    }

    /// Removes and returns the earliest event with its time and node, or returns `None` if no event is due by
    /// `deadline`.
    pub(crate) fn pop_due(&mut self, deadline: Moment) -> Option<(Moment, NodeIndex, SimEvent)> {
        if self.heap.peek().is_none_or(|Reverse(key)| key.due_at() > deadline) {
            return None;
        }
        let Reverse(key) = self.heap.pop()?;
        let slot = key.slot();
        self.free_slots.push(slot);
        let (node_index, event) = self.slots[slot].take().expect("every heap key refers to an occupied slot");
        Some((key.due_at(), node_index, event))
    }
}
