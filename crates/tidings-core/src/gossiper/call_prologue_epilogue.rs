//! The steps that run before and after every `Gossiper` call that takes the current time.
//!
//! A step within a call may find that another node must be notified or probed. It queues that follow-up in
//! the [`Outbox`](crate::state::outbox::Outbox), and [`end_call`](Gossiper::end_call) sends it. As a result,
//! a message handler sends only its own response, and requests from other nodes do not delay the user's
//! write.

use super::Gossiper;
use crate::state::outbox::AliveReport;
use crate::types::node_name::drain_ids;
use crate::types::time::Time;

impl Gossiper {
    /// Begins a call at `now`: advances the clock, detects a pause of this process, and drops expired values.
    pub(super) fn begin_call(&mut self, now: Time) {
        self.detect_local_pause(now);
        self.expire_values_and_certificates(now);
    }

    /// Ends a `Gossiper` call by running the follow-up work that was queued during the call, such as sending
    /// probes and probe reports.
    pub(super) fn end_call(&mut self, now: Time) {
        self.program_kernel(now).reply_to_own_queries();
        if !self.is_active() {
            return;
        }
        self.lag_tracker().mark_reconnected_replicas_stale(now);
        self.schedule_fetches(now);
        self.refute_generation_claims(now);
        self.program_kernel(now).process_request_changes();
        self.program_kernel(now).advance_shared_keys();
        for AliveReport { recipient, subject, alive_at } in std::mem::take(&mut self.outbox.alive_reports) {
            self.detection_handler(now).send_probe_report(
                recipient,
                subject,
                Vec::new(),
                now.moment.since(alive_at),
            );
        }
        for id in std::mem::take(&mut self.outbox.probe_targets) {
            self.send_probe(now, id, self.config.datagram);
        }
        self.send_queued_probes(now);
        self.rumor_handler().send_pending_pushes(now);
        self.broadcast_failure_evidence(now);
        self.gossip_with_nodes_awaiting_writes(now);
    }

    /// Starts an exchange with each node that is waiting for one of this node's writes, such as the outcome
    /// of a request. Stops when the round's budget of extra exchanges is used up.
    fn gossip_with_nodes_awaiting_writes(&mut self, now: Time) {
        for id in drain_ids(&mut self.outbox.nodes_awaiting_writes) {
            if self.rounds.budget.repeat_exchanges > 0
                && self.is_active()
                && self.routes().gossip_partners().contains(&id)
            {
                self.rounds.budget.repeat_exchanges -= 1;
                self.gossip_with(now, id);
            }
        }
    }
}
