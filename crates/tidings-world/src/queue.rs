//! What will happen, in order of time. Things of the same time come in the order in which they were put in.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::SocketAddr;

use tidings_core::Moment;

use crate::hosts::HostId;
use crate::node::NodeIndex;
use crate::streams::{StreamEndpoint, StreamEvent};

/// Something that will happen to a node.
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
    SaveCompleted {
        boot_count: u32,
    },
    TimerFired {
        boot_count: u32,
    },
    /// A processor of a host is free again.
    ProcessorFreed {
        host: HostId,
    },
}

/// The queue. It sorts one number for each thing that will happen. The things themselves stay where they are.
///
/// Invariant: each entry of `order` names a full slot, and no two entries name the same slot.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    heap: BinaryHeap<Reverse<HeapKey>>,
    slots: Vec<Option<(NodeIndex, SimEvent)>>,
    free_slots: Vec<usize>,
    next_sequence: u64,
}

/// When something happens, how many things were put in before it, and its slot, from the highest bits to the lowest.
/// One number is compared faster than three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HeapKey(u128);

impl HeapKey {
    const SLOT_BITS: u32 = 24;
    const SEQUENCE_BITS: u32 = u64::BITS - Self::SLOT_BITS;

    fn new(at: Moment, sequence: u64, slot: usize) -> Self {
        let at = u64::try_from(at.as_micros()).expect("virtual time begins at zero");
        assert!(
            sequence >> Self::SEQUENCE_BITS == 0 && slot >> Self::SLOT_BITS == 0,
            "a queue has room for so much"
        );
        Self(u128::from(at) << u64::BITS | u128::from(sequence << Self::SLOT_BITS | slot as u64))
    }

    fn due_at(self) -> Moment {
        let micros = i64::try_from(self.0 >> u64::BITS).expect("it was a moment");
        Moment::from_micros(micros)
    }

    #[allow(clippy::cast_possible_truncation)] // Its lowest bits.
    fn slot(self) -> usize {
        self.0 as usize & ((1 << Self::SLOT_BITS) - 1)
    }
}

impl EventQueue {
    pub(crate) fn push(&mut self, at: Moment, to: NodeIndex, what: SimEvent) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some((to, what));
        self.heap.push(Reverse(HeapKey::new(at, self.next_sequence, slot)));
        self.next_sequence += 1;
    }

    /// What happens next, if it is due by `end`.
    pub(crate) fn pop_due(&mut self, end: Moment) -> Option<(Moment, NodeIndex, SimEvent)> {
        if self.heap.peek().is_none_or(|Reverse(turn)| turn.due_at() > end) {
            return None;
        }
        let Reverse(turn) = self.heap.pop()?;
        let slot = turn.slot();
        self.free_slots.push(slot);
        let (place, what) = self.slots[slot].take().expect("what is in order is there");
        Some((turn.due_at(), place, what))
    }
}
