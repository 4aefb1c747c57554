//! How each call that tells this node the time begins and ends.
//!
//! A step inside a call may find that another node has to be told or asked something. It notes that as a
//! follow-up in the [`Outbox`](crate::state::outbox::Outbox), and [`settle`](Gossiper::settle) sends it at the end. So reading a message sends nothing but
//! its answer, and requests of other nodes do not hold up a write of the user.

use super::Gossiper;
use crate::state::outbox::Report;
use crate::types::name::take_all;
use crate::types::time::Time;

impl Gossiper {
    /// Begins a call at `now`: notes whether this node slept, and drops what has expired.
    pub(super) fn enter(&mut self, now: Time) {
        self.notice_pause(now);
        self.expire(now);
    }

    /// Ends a call: does what its steps left to do.
    pub(super) fn settle(&mut self, now: Time) {
        self.kernel(now).answer_itself();
        if !self.is_present() {
            return;
        }
        self.staleness_tracker().track_returns(now);
        self.answer_claims(now);
        self.kernel(now).settle_requests();
        for Report { to, of, at } in std::mem::take(&mut self.outbox.reports) {
            self.detection(now).report(to, of, Vec::new(), now.moment.since(at));
        }
        for id in std::mem::take(&mut self.outbox.probes) {
            self.probe(now, id, self.config.datagram);
        }
        self.give_alarms(now);
        self.tell_concerned(now);
    }

    /// Gossips at once with the nodes that wait for it, as often as this node may repeat its exchanges.
    fn tell_concerned(&mut self, now: Time) {
        for id in take_all(&mut self.outbox.concerned) {
            if self.budget.repeats > 0 && self.is_present() && self.routes().partners().contains(&id) {
                self.budget.repeats -= 1;
                self.gossip_with(now, id);
            }
        }
    }
}
