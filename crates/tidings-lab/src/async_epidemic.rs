//! An epidemic among nodes whose timers run freely: each node begins an exchange once in an interval, at a moment of
//! its own, and messages take a while. Implementations do that, and the model of synchronous rounds only comes close to
//! it.
//!
//! An exchange has a SYN with a digest, an ACK and an ACK2. The ACK brings what the other node lacks, or asks for what
//! that node has. All messages take the same time, so messages of one kind arrive in the order in which they were sent.
//! So four queues and the timers replace a heap, which would be slower.

use std::collections::VecDeque;

use crate::rng::{LabRng, Probability};
use crate::sync_epidemic::EpidemicOutcome;

/// The settings of the epidemic. Nodes gossip by push-pull.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AsyncEpidemic {
    pub(crate) nodes: usize,
    /// How many exchanges a node begins in an interval.
    pub(crate) fanout: usize,
    pub(crate) exchange_timing: ExchangeTiming,
    /// How long a message takes, in hundredths of the interval.
    pub(crate) latency_percent_of_interval: u64,
    /// What share of messages is lost.
    pub(crate) loss_probability: Probability,
}

/// When a node begins its exchanges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExchangeTiming {
    /// All of them at the same moment.
    Burst,
    /// Evenly spread over the interval.
    Staggered,
}

/// A message on its way: when it arrives, which node began the exchange and with which one, and, in a SYN, whether the
/// sender knows the value.
type InFlightMessage = (u64, u32, u32, bool);

/// The kinds of messages. Each one is the place of its queue.
const SYN_QUEUE: usize = 0;
const ACK_WITH_VALUE_QUEUE: usize = 1;
const ACK_WITH_REQUEST_QUEUE: usize = 2;
const ACK2_QUEUE: usize = 3;

/// One interval, in the units of all times here.
const TICKS_PER_INTERVAL: u64 = 1 << 32;

/// A time that never comes.
const NEVER: u64 = u64::MAX;

struct EpidemicRun<'a> {
    model: AsyncEpidemic,
    latency_ticks: u64,
    rng: &'a mut LabRng,
    /// When each node learned the value.
    informed_at: Vec<u64>,
    in_flight_by_kind: [VecDeque<InFlightMessage>; 4],
    uninformed_count: usize,
    sum_of_informed_times: f64,
    last_informed_at: u64,
    copies_sent: u64,
    differing_exchanges: u64,
}

impl AsyncEpidemic {
    /// Lets the value spread until all nodes know it and no message is on its way.
    pub(crate) fn run(&self, chance: &mut LabRng) -> EpidemicOutcome {
        match self.exchange_timing {
            // With a fan-out of three, one exchange in each third of an interval is the same as one in each interval
            // that is a third as long.
            ExchangeTiming::Staggered if self.fanout > 1 => {
                let fanout = self.fanout as f64;
                let short = Self {
                    fanout: 1,
                    latency_percent_of_interval: self.latency_percent_of_interval * self.fanout as u64,
                    ..*self
                };
                let outcome = short.run(chance);
                EpidemicOutcome {
                    time_to_last_node: outcome.time_to_last_node / fanout,
                    mean_time_to_node: outcome.mean_time_to_node / fanout,
                    ..outcome
                }
            }
            ExchangeTiming::Burst | ExchangeTiming::Staggered => self.run_burst(chance),
        }
    }

    fn run_burst(&self, chance: &mut LabRng) -> EpidemicOutcome {
        let number = |node: usize| u32::try_from(node).expect("fewer nodes than that");
        let mut timers: Vec<(u64, u32)> =
            (0..self.nodes).map(|node| (chance.next_u64() % TICKS_PER_INTERVAL, number(node))).collect();
        timers.sort_unstable();
        let mut learnt = vec![NEVER; self.nodes];
        learnt[0] = 0;
        let mut run = EpidemicRun {
            model: *self,
            latency_ticks: TICKS_PER_INTERVAL / 100 * self.latency_percent_of_interval,
            rng: chance,
            informed_at: learnt,
            in_flight_by_kind: Default::default(),
            uninformed_count: self.nodes - 1,
            sum_of_informed_times: 0.0,
            last_informed_at: 0,
            copies_sent: 0,
            differing_exchanges: 0,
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
            mean_time_to_node: run.sum_of_informed_times / TICKS_PER_INTERVAL as f64 / (nodes - 1.0),
            copies_per_node: run.copies_sent as f64 / nodes,
            differing_exchanges_per_node: run.differing_exchanges as f64 / nodes,
        }
    }
}

impl EpidemicRun<'_> {
    fn start_exchanges(&mut self, now: u64, from: u32) {
        for _ in 0..self.model.fanout {
            let to = self.rng.gen_index_excluding(from as usize, self.model.nodes);
            let to = u32::try_from(to).expect("fewer nodes than that");
            self.send(SYN_QUEUE, now, from, to, self.is_informed(from, now));
        }
    }

    /// Lets all messages arrive that are due by `now`, in order.
    fn deliver_due_messages(&mut self, now: u64) {
        loop {
            let due = |queue: &VecDeque<InFlightMessage>| queue.front().map_or(NEVER, |sent| sent.0);
            // Of messages that arrive at the same moment, the one that comes latest in its exchange is first.
            let Some(kind) = (0..4).rev().min_by_key(|&kind| due(&self.in_flight_by_kind[kind])) else {
                return;
            };
            if due(&self.in_flight_by_kind[kind]) > now {
                return;
            }
            let Some((at, from, to, says)) = self.in_flight_by_kind[kind].pop_front() else { return };
            match kind {
                SYN_QUEUE => self.on_syn(at, from, to, says),
                ACK_WITH_VALUE_QUEUE => self.mark_informed(from, at),
                ACK_WITH_REQUEST_QUEUE => self.send_value(ACK2_QUEUE, at, from, to),
                _ => self.mark_informed(to, at),
            }
        }
    }

    fn on_syn(&mut self, now: u64, from: u32, to: u32, says: bool) {
        let knows = self.is_informed(to, now);
        self.differing_exchanges += u64::from(knows != says);
        match (says, knows) {
            (false, true) => self.send_value(ACK_WITH_VALUE_QUEUE, now, from, to),
            (true, false) => self.send(ACK_WITH_REQUEST_QUEUE, now, from, to, true),
            (true, true) | (false, false) => {}
        }
    }

    fn send_value(&mut self, kind: usize, now: u64, from: u32, to: u32) {
        self.copies_sent += 1;
        self.send(kind, now, from, to, true);
    }

    fn send(&mut self, kind: usize, now: u64, from: u32, to: u32, says: bool) {
        if !self.rng.gen_bool(self.model.loss_probability) {
            self.in_flight_by_kind[kind].push_back((now + self.latency_ticks, from, to, says));
        }
    }

    fn mark_informed(&mut self, node: u32, now: u64) {
        let learnt = &mut self.informed_at[node as usize];
        if *learnt == NEVER {
            *learnt = now;
            self.uninformed_count -= 1;
            self.sum_of_informed_times += now as f64;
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

    fn mean(timers: AsyncEpidemic, runs: u64) -> (f64, f64) {
        let outcomes: Vec<EpidemicOutcome> =
            (0..runs).map(|number| timers.run(&mut LabRng::new(1, "timers", number))).collect();
        let mean = |of: fn(&EpidemicOutcome) -> f64| outcomes.iter().map(of).sum::<f64>() / runs as f64;
        (mean(|outcome| outcome.time_to_last_node), mean(|outcome| outcome.copies_per_node))
    }

    #[test]
    fn a_hundred_nodes_take_as_long_as_expected() {
        let loss = Probability::from_fraction(0.0);
        let one = AsyncEpidemic {
            nodes: 100,
            fanout: 1,
            exchange_timing: ExchangeTiming::Staggered,
            latency_percent_of_interval: 0,
            loss_probability: loss,
        };
        let expected = [
            (one, 4.4, 0.99),
            (AsyncEpidemic { latency_percent_of_interval: 10, ..one }, 5.2, 1.12),
            (
                AsyncEpidemic {
                    latency_percent_of_interval: 10,
                    fanout: 3,
                    exchange_timing: ExchangeTiming::Burst,
                    ..one
                },
                2.73,
                1.82,
            ),
            (AsyncEpidemic { latency_percent_of_interval: 10, fanout: 3, ..one }, 2.24, 1.33),
        ];
        for (timers, last, copies) in expected {
            let measured = mean(timers, 400);
            assert!((measured.0 - last).abs() < 0.15, "{measured:?} for {timers:?}");
            assert!((measured.1 - copies).abs() < 0.04 * copies, "{measured:?} for {timers:?}");
        }
    }

    /// Without loss, each exchange of two nodes that differ costs one copy, whatever the latency.
    #[test]
    fn differences_are_copies() {
        let loss = Probability::from_fraction(0.0);
        let timers = AsyncEpidemic {
            nodes: 300,
            fanout: 3,
            exchange_timing: ExchangeTiming::Burst,
            latency_percent_of_interval: 30,
            loss_probability: loss,
        };
        let outcome = timers.run(&mut LabRng::new(1, "law", 0));
        assert_eq!(outcome.copies_per_node, outcome.differing_exchanges_per_node);
    }
}
