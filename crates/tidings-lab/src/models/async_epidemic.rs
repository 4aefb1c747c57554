//! A model of push-pull gossip with unsynchronised timers and message latency.
//!
//! Each node starts its exchanges once per interval, at its own random phase. Real implementations behave
//! like this, and the synchronous rounds of `sync_epidemic` only approximate them. An exchange consists of a
//! SYN with a digest, an ACK that carries or requests the value, and an ACK2 that carries a requested value.
//!
//! All messages have the same latency, so messages of one kind arrive in the order in which they were sent.
//! Four FIFO queues and a sorted list of timers therefore replace a priority queue, which would be slower.

use std::collections::VecDeque;

use crate::models::rng::{LabRng, Probability};
use crate::models::sync_epidemic::EpidemicOutcome;

/// The parameters of a push-pull epidemic in which each node has its own unsynchronised timer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AsyncEpidemic {
    pub(crate) nodes: usize,
    /// The number of exchanges that each node starts per gossip interval.
    pub(crate) fanout: usize,
    pub(crate) exchange_timing: ExchangeTiming,
    /// The one-way message latency, as a percentage of the gossip interval.
    pub(crate) latency_percent_of_interval: u64,
    /// The probability that a message is lost.
    pub(crate) loss_probability: Probability,
}

/// The way a node schedules its exchanges within a gossip interval.
///
/// Do not rename the variants: their `Debug` text seeds the random numbers of the `scale` experiment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExchangeTiming {
    /// The node starts all of a gossip interval's exchanges at the same moment.
    Burst,
    /// The node spaces its exchanges evenly over the gossip interval.
    Staggered,
}

/// A message that has been sent but has not yet arrived.
struct InFlightMessage {
    /// When the message reaches its receiver, in ticks of simulated time.
    arrival_tick: u64,
    /// The node that started the exchange.
    initiator: u32,
    /// The node that the initiator contacted.
    responder: u32,
    /// Whether the initiator knew the value being spread when it sent the SYN. Ignored in other kinds of
    /// message.
    initiator_is_informed: bool,
}

// Each kind of message is identified by the index of its queue in `EpidemicRun::in_flight_by_kind`.
const SYN_QUEUE_INDEX: usize = 0;
const VALUE_ACK_QUEUE_INDEX: usize = 1;
const REQUEST_ACK_QUEUE_INDEX: usize = 2;
const ACK2_QUEUE_INDEX: usize = 3;

/// The length of one gossip interval in ticks, the time unit of this model.
const TICKS_PER_INTERVAL: u64 = 1 << 32;

/// A time later than any event. It stands for the time at which a node learned the value if the node does not
/// know it yet, and for the next arrival time of an empty queue.
const NEVER: u64 = u64::MAX;

/// The state of one run of an [`AsyncEpidemic`]. A node is "informed" once it knows the value.
struct EpidemicRun<'a> {
    model: AsyncEpidemic,
    latency_ticks: u64,
    rng: &'a mut LabRng,
    /// The tick at which each node learned the value, or [`NEVER`] if the node is still uninformed.
    informed_at: Vec<u64>,
    in_flight_by_kind: [VecDeque<InFlightMessage>; 4],
    uninformed_count: usize,
    sum_of_value_arrival_ticks: f64,
    last_informed_at: u64,
    copies_sent: u64,
    exchanges_with_one_informed_node: u64,
}

impl AsyncEpidemic {
    /// Spreads a value from node 0 until all nodes know it and no message is in flight. The outcome's times
    /// are in gossip intervals.
    pub(crate) fn run(&self, rng: &mut LabRng) -> EpidemicOutcome {
        match self.exchange_timing {
            // Three staggered exchanges per interval are equivalent to one exchange per interval with an
            // interval a third as long, so this runs that simpler model and scales its times.
            ExchangeTiming::Staggered if self.fanout > 1 => {
                let fanout = self.fanout as f64;
                let scaled_model = Self {
                    fanout: 1,
                    latency_percent_of_interval: self.latency_percent_of_interval * self.fanout as u64,
                    ..*self
                };
                let outcome = scaled_model.run(rng);
                EpidemicOutcome {
                    time_to_last_node: outcome.time_to_last_node / fanout,
                    mean_arrival_time: outcome.mean_arrival_time / fanout,
                    ..outcome
                }
            }
            ExchangeTiming::Burst | ExchangeTiming::Staggered => self.run_with_burst_timing(rng),
        }
    }

    fn run_with_burst_timing(&self, rng: &mut LabRng) -> EpidemicOutcome {
        let to_u32 = |node: usize| u32::try_from(node).expect("fewer nodes than that");
        let mut timers: Vec<(u64, u32)> =
            (0..self.nodes).map(|node| (rng.next_u64() % TICKS_PER_INTERVAL, to_u32(node))).collect();
        timers.sort_unstable();
        let mut informed_at = vec![NEVER; self.nodes];
        informed_at[0] = 0;
        let mut run = EpidemicRun {
            model: *self,
            latency_ticks: TICKS_PER_INTERVAL / 100 * self.latency_percent_of_interval,
            rng,
            informed_at,
            in_flight_by_kind: Default::default(),
            uninformed_count: self.nodes - 1,
            sum_of_value_arrival_ticks: 0.0,
            last_informed_at: 0,
            copies_sent: 0,
            exchanges_with_one_informed_node: 0,
        };
        let mut interval = 0;
        while run.uninformed_count > 0 {
            for &(phase, node) in &timers {
                let now = interval * TICKS_PER_INTERVAL + phase;
                run.deliver_due_messages(now);
                if run.uninformed_count == 0 {
                    break;
                }
                run.start_exchanges(now, node);
            }
            interval += 1;
        }
        run.deliver_due_messages(NEVER - 1);
        let nodes = self.nodes as f64;
        EpidemicOutcome {
            time_to_last_node: run.last_informed_at as f64 / TICKS_PER_INTERVAL as f64,
            mean_arrival_time: run.sum_of_value_arrival_ticks / TICKS_PER_INTERVAL as f64 / (nodes - 1.0),
            copies_per_node: run.copies_sent as f64 / nodes,
            informed_uninformed_exchanges_per_node: run.exchanges_with_one_informed_node as f64 / nodes,
        }
    }
}

impl EpidemicRun<'_> {
    fn start_exchanges(&mut self, now: u64, initiator: u32) {
        for _ in 0..self.model.fanout {
            let responder = self.rng.gen_index_excluding(initiator as usize, self.model.nodes);
            let responder = u32::try_from(responder).expect("fewer nodes than that");
            self.send(SYN_QUEUE_INDEX, now, initiator, responder, self.is_informed(initiator, now));
        }
    }

    /// Delivers all messages that arrive at or before `now`, in order of arrival.
    fn deliver_due_messages(&mut self, now: u64) {
        loop {
            let next_arrival = |queue: &VecDeque<InFlightMessage>| {
                queue.front().map_or(NEVER, |message| message.arrival_tick)
            };
            // When messages arrive at the same tick, those from a later step of an exchange are delivered
            // first.
            let Some(kind) = (0..4).rev().min_by_key(|&kind| next_arrival(&self.in_flight_by_kind[kind]))
            else {
                return;
            };
            if next_arrival(&self.in_flight_by_kind[kind]) > now {
                return;
            }
            let Some(message) = self.in_flight_by_kind[kind].pop_front() else { return };
            let InFlightMessage { arrival_tick, initiator, responder, initiator_is_informed } = message;
            match kind {
                SYN_QUEUE_INDEX => self.on_syn(arrival_tick, initiator, responder, initiator_is_informed),
                VALUE_ACK_QUEUE_INDEX => self.mark_informed(initiator, arrival_tick),
                REQUEST_ACK_QUEUE_INDEX => {
                    self.send_value(ACK2_QUEUE_INDEX, arrival_tick, initiator, responder);
                }
                _ => self.mark_informed(responder, arrival_tick),
            }
        }
    }

    fn on_syn(&mut self, now: u64, initiator: u32, responder: u32, initiator_is_informed: bool) {
        let responder_is_informed = self.is_informed(responder, now);
        self.exchanges_with_one_informed_node += u64::from(responder_is_informed != initiator_is_informed);
        match (initiator_is_informed, responder_is_informed) {
            (false, true) => self.send_value(VALUE_ACK_QUEUE_INDEX, now, initiator, responder),
            (true, false) => self.send(REQUEST_ACK_QUEUE_INDEX, now, initiator, responder, true),
            (true, true) | (false, false) => {}
        }
    }

    fn send_value(&mut self, kind: usize, now: u64, initiator: u32, responder: u32) {
        self.copies_sent += 1;
        self.send(kind, now, initiator, responder, true);
    }

    fn send(&mut self, kind: usize, now: u64, initiator: u32, responder: u32, initiator_is_informed: bool) {
        if !self.rng.gen_bool(self.model.loss_probability) {
            let arrival_tick = now + self.latency_ticks;
            let message = InFlightMessage { arrival_tick, initiator, responder, initiator_is_informed };
            self.in_flight_by_kind[kind].push_back(message);
        }
    }

    fn mark_informed(&mut self, node: u32, now: u64) {
        let informed_at = &mut self.informed_at[node as usize];
        if *informed_at == NEVER {
            *informed_at = now;
            self.uninformed_count -= 1;
            self.sum_of_value_arrival_ticks += now as f64;
            self.last_informed_at = now;
        }
    }

    fn is_informed(&self, node: u32, now: u64) -> bool {
        self.informed_at[node as usize] <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mean_time_and_copies(model: AsyncEpidemic, runs: u64) -> (f64, f64) {
        let outcomes: Vec<EpidemicOutcome> =
            (0..runs).map(|run_index| model.run(&mut LabRng::new(1, "timers", run_index))).collect();
        let mean =
            |metric: fn(&EpidemicOutcome) -> f64| outcomes.iter().map(metric).sum::<f64>() / runs as f64;
        (mean(|outcome| outcome.time_to_last_node), mean(|outcome| outcome.copies_per_node))
    }

    #[test]
    fn spread_time_and_copy_count_match_reference_values() {
        let no_loss = Probability::from_fraction(0.0);
        let baseline = AsyncEpidemic {
            nodes: 100,
            fanout: 1,
            exchange_timing: ExchangeTiming::Staggered,
            latency_percent_of_interval: 0,
            loss_probability: no_loss,
        };
        let cases = [
            (baseline, 4.4, 0.99),
            (AsyncEpidemic { latency_percent_of_interval: 10, ..baseline }, 5.2, 1.12),
            (
                AsyncEpidemic {
                    latency_percent_of_interval: 10,
                    fanout: 3,
                    exchange_timing: ExchangeTiming::Burst,
                    ..baseline
                },
                2.73,
                1.82,
            ),
            (AsyncEpidemic { latency_percent_of_interval: 10, fanout: 3, ..baseline }, 2.24, 1.33),
        ];
        for (model, expected_time, expected_copies) in cases {
            let measured = mean_time_and_copies(model, 400);
            assert!((measured.0 - expected_time).abs() < 0.15, "{measured:?} for {model:?}");
            assert!(
                (measured.1 - expected_copies).abs() < 0.04 * expected_copies,
                "{measured:?} for {model:?}"
            );
        }
    }

    /// Without loss, each exchange between an informed and an uninformed node sends exactly one copy of the
    /// gossiped value, whatever the latency.
    #[test]
    fn lossless_exchange_between_informed_and_uninformed_nodes_sends_one_copy() {
        let no_loss = Probability::from_fraction(0.0);
        let model = AsyncEpidemic {
            nodes: 300,
            fanout: 3,
            exchange_timing: ExchangeTiming::Burst,
            latency_percent_of_interval: 30,
            loss_probability: no_loss,
        };
        let outcome = model.run(&mut LabRng::new(1, "law", 0));
        assert_eq!(outcome.copies_per_node, outcome.informed_uninformed_exchanges_per_node);
    }
}
