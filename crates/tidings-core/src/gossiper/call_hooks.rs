//! How each call that tells this node the time begins and ends.
//!
//! A step inside a call may find that another node has to be told or asked something. It notes that as a
//! follow-up in the [`Outbox`](crate::state::outbox::Outbox), and [`end_call`](Gossiper::end_call) sends it at the end. So reading a message sends nothing but
//! its answer, and requests of other nodes do not hold up a write of the user.

use super::Gossiper;
use crate::state::outbox::AliveReport;
use crate::types::name::drain_ids;
use crate::types::time::Time;

impl Gossiper {
    /// Begins a call at `now`: notes whether this node slept, and drops what has expired.
    pub(super) fn begin_call(&mut self, now: Time) {
        self.detect_local_pause(now);
        self.drop_expired(now);
    }

    /// Ends a call: does what its steps left to do.
    pub(super) fn end_call(&mut self, now: Time) {
        self.program_kernel(now).reply_to_own_queries();
        if !self.is_active() {
            return;
        }
        self.staleness_tracker().track_returned_nodes(now);
        self.refute_generation_claims(now);
        self.program_kernel(now).process_request_changes();
        for AliveReport { recipient: to, subject: of, alive_at: at } in
            std::mem::take(&mut self.outbox.alive_reports)
        {
            self.detection(now).send_probe_report(to, of, Vec::new(), now.moment.since(at));
        }
        for id in std::mem::take(&mut self.outbox.probe_targets) {
            self.send_probe(now, id, self.config.datagram);
        }
        self.broadcast_evidence(now);
        self.gossip_with_waiting_nodes(now);
    }

    /// Gossips at once with the nodes that wait for it, as often as this node may repeat its exchanges.
    fn gossip_with_waiting_nodes(&mut self, now: Time) {
        for id in drain_ids(&mut self.outbox.nodes_awaiting_writes) {
            if self.round_budget.repeat_exchanges > 0
                && self.is_active()
                && self.routes().gossip_partners().contains(&id)
            {
                self.round_budget.repeat_exchanges -= 1;
                self.gossip_with(now, id);
            }
        }
    }
}
