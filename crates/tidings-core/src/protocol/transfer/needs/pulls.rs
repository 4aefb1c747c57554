//! The updates that rumors have offered, and that this node pulls in datagrams.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Needs, raise_target};
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::rumor::{MAX_TRACKED_OWNERS, OfferingPeer, RumorClass};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The maximum number of offers that are remembered for one update.
const MAX_OFFERING_PEERS: usize = 4;

/// The owners whose updates should be requested, grouped by the peer to ask and by the budget to charge.
type RequestsByOfferingPeer = BTreeMap<(OfferingPeer, RumorClass), Vec<NodeId>>;

/// An update that a peer announced to this node in a rumor, and that has not arrived yet.
#[derive(Debug)]
pub(super) struct Pull {
    class: RumorClass,
    /// The newest digest entry that any peer has offered for the owner.
    pub(super) target: DigestEntry,
    /// The peers that offered the update. Requests rotate among them.
    offering_peers: Vec<OfferingPeer>,
    request_count: u32,
    pub(super) next_request_at: Moment,
}

impl Pull {
    /// Records that a part of the update has arrived, so that the rest is requested at once.
    pub(super) fn on_progress(&mut self, now: Moment) {
        self.next_request_at = now;
        // Only fruitless requests count. Publications may expire before the next round, so their pulls also
        // forget earlier failures.
        self.request_count =
            if self.class == RumorClass::Topics { 0 } else { self.request_count.saturating_sub(1) };
    }
}

/// Returns when `peer` may be asked for an update that was last requested at `pulled_at`. Asking before it could
/// have responded would fill a slow link with copies.
fn earliest_request_at(pulled_at: Option<Moment>, peer: &OfferingPeer, rtts: &RttEstimator) -> Moment {
    pulled_at.map_or(Moment::default(), |at| at + rtts.peer_rtt(peer.id) * 3 / 2)
}

impl Needs {
    /// Records that `offerer` has offered `offered_entry`, which is newer than the local replica. Returns
    /// whether to request the update now, in which case a retry is scheduled after `retry_delay`. Returns `false`
    /// if a request is pending or was too recent, or if too many updates are awaited.
    pub(crate) fn record_offer(
        &mut self,
        class: RumorClass,
        offered_entry: &DigestEntry,
        offerer: OfferingPeer,
        now: Moment,
        retry_delay: Duration,
        rtts: &RttEstimator,
    ) -> bool {
        let is_new = !self.is_update_awaited(offered_entry.id);
        if is_new && self.pull_count() >= MAX_TRACKED_OWNERS {
            return false;
        }
        let mut should_request = false;
        self.update_or_insert(offered_entry.id, |need| {
            let earliest_at = earliest_request_at(need.pulled_at, &offerer, rtts);
            should_request = is_new && earliest_at <= now;
            if should_request {
                need.pulled_at = Some(now);
            }
            let retry_at = earliest_at.max(now + retry_delay);
            let pull = need.pull.get_or_insert(Pull {
                class,
                target: *offered_entry,
                offering_peers: Vec::new(),
                request_count: 1,
                next_request_at: retry_at,
            });
            // The pull may be waiting for a slower peer.
            pull.next_request_at = pull.next_request_at.min(retry_at);
            if class == RumorClass::MembershipAndKeys {
                pull.class = class;
            }
            if raise_target(&mut pull.target, *offered_entry) {
                pull.offering_peers.clear();
            }
            if pull.offering_peers.len() < MAX_OFFERING_PEERS
                && !pull.offering_peers.iter().any(|existing| existing.address == offerer.address)
            {
                pull.offering_peers.push(offerer);
            }
        });
        should_request
    }

    /// Returns whether this node is waiting for an update of `owner` that a rumor with the exchange id
    /// `offer_token` announced.
    pub(crate) fn is_update_awaited_from_rumor(&self, owner: NodeId, offer_token: u32) -> bool {
        let pull = self.get(owner).and_then(|need| need.pull.as_ref());
        pull.is_some_and(|pull| pull.offering_peers.iter().any(|offerer| offerer.offer_token == offer_token))
    }

    /// Returns whether this node is waiting for an update of `owner` that a rumor announced.
    pub(crate) fn is_update_awaited(&self, owner: NodeId) -> bool {
        self.get(owner).is_some_and(|need| need.pull.is_some())
    }

    /// Stops pulling an owner's update, for example because it is too large for a datagram.
    pub(crate) fn stop_awaiting_update(&mut self, owner: NodeId) {
        self.update(owner, |need| need.pull = None);
    }

    /// Returns the requests for missing updates that are due at `now`. Successive requests for one update
    /// rotate among the peers that announced it and whose addresses are validated.
    ///
    /// Each request is rescheduled after `retry_delay`, plus a quarter of that for every earlier request. An
    /// update is abandoned after `max_requests` fruitless requests, or if there is no such peer to ask.
    pub(crate) fn poll_due_update_requests(
        &mut self,
        now: Moment,
        retry_delay: Duration,
        max_requests: u32,
        rtts: &RttEstimator,
    ) -> RequestsByOfferingPeer {
        let due_entries = self.pull_schedule.iter().take_while(|(request_at, _)| *request_at <= now);
        let mut due_owners: Vec<_> = due_entries.map(|&(_, owner)| owner).collect();
        due_owners.sort_unstable();
        let mut requests = RequestsByOfferingPeer::new();
        for owner in due_owners {
            self.update(owner, |need| {
                let Some(pull) = &mut need.pull else { return };
                pull.offering_peers.retain(|offerer| offerer.is_validated);
                if pull.request_count >= max_requests || pull.offering_peers.is_empty() {
                    need.pull = None;
                    return;
                }
                pull.offering_peers.rotate_left(1);
                let earliest_at = |peer: &OfferingPeer| earliest_request_at(need.pulled_at, peer, rtts);
                let Some(index) = pull.offering_peers.iter().position(|peer| earliest_at(peer) <= now) else {
                    pull.next_request_at = pull.offering_peers.iter().map(earliest_at).min().unwrap_or(now);
                    return;
                };
                pull.offering_peers.rotate_left(index);
                need.pulled_at = Some(now);
                requests.entry((pull.offering_peers[0], pull.class)).or_default().push(owner);
                pull.next_request_at = now + retry_delay + retry_delay * pull.request_count / 4;
                pull.request_count += 1;
            });
        }
        requests
    }

    pub(crate) fn next_pull_at(&self) -> Option<Moment> {
        self.pull_schedule.first().map(|&(request_at, _)| request_at)
    }

    pub(crate) fn pull_count(&self) -> usize {
        self.pull_schedule.len()
    }
}
