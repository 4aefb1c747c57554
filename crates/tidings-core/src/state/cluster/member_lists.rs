//! The lists of live, unreachable and departed nodes, and the schedule of liveness checks.
//!
//! A node is in at most one list. The schedule lets the failure detector examine only the nodes that are due,
//! instead of all nodes in every round.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::state::cluster::endpoint_map::EndpointMap;
use crate::state::cluster::endpoint_state::MemberListPosition;
use crate::state::phi_accrual::HeartbeatHistory;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// The ids of all other nodes, grouped by member state, and the queue of their scheduled liveness checks.
///
/// Invariants: each node's `member_list_position` gives the only list that contains the node, and its index
/// there. Each live node is in `scheduled_liveness_checks` at the `next_liveness_check_at` of its heartbeat
/// history. All other entries of that queue are stale.
#[derive(Debug, Default)]
pub(crate) struct MemberLists {
    live: Vec<NodeId>,
    unreachable: Vec<NodeId>,
    departed: Vec<NodeId>,
    scheduled_liveness_checks: BinaryHeap<Reverse<(Moment, NodeId)>>,
}

/// Rescheduling a liveness check leaves a stale entry in the queue. The queue is purged once it holds this
/// many entries more than twice the number of live nodes.
const MAX_STALE_LIVENESS_CHECKS: usize = 64;

impl MemberLists {
    /// Returns the ids of the nodes in `member_state`.
    pub(crate) fn members_in(&self, member_state: MemberState) -> &[NodeId] {
        match member_state {
            MemberState::Live => &self.live,
            MemberState::Unreachable => &self.unreachable,
            MemberState::Departed => &self.departed,
        }
    }

    fn members_in_mut(&mut self, member_state: MemberState) -> &mut Vec<NodeId> {
        match member_state {
            MemberState::Live => &mut self.live,
            MemberState::Unreachable => &mut self.unreachable,
            MemberState::Departed => &mut self.departed,
        }
    }

    /// Moves the node `id` to the list for `member_state`. Returns false if the node is unknown or is already
    /// in that list.
    pub(crate) fn set_member_state(
        &mut self,
        endpoints: &mut EndpointMap,
        id: NodeId,
        member_state: MemberState,
    ) -> bool {
        let Some(endpoint) = endpoints.get_mut(id) else { return false };
        let old_position = endpoint.member_list_position;
        if old_position.member_state == Some(member_state) {
            return false;
        }
        let list = self.members_in_mut(member_state);
        endpoint.member_list_position =
            MemberListPosition { member_state: Some(member_state), index: to_list_index(list.len()) };
        list.push(id);
        if let Some(old_state) = old_position.member_state {
            self.swap_remove_member(endpoints, old_state, old_position.index);
        }
        true
    }

    /// Removes the node `id` from its list, and cancels its liveness check.
    pub(crate) fn remove(&mut self, endpoints: &mut EndpointMap, id: NodeId) {
        let Some(MemberListPosition { member_state: Some(old_state), index }) =
            endpoints.get(id).map(|endpoint| endpoint.member_list_position)
        else {
            return;
        };
        self.swap_remove_member(endpoints, old_state, index);
        if let Some(endpoint) = endpoints.get_mut(id) {
            endpoint.member_list_position = MemberListPosition::default();
            endpoint.heartbeat_history.next_liveness_check_at = Moment::NEVER;
        }
    }

    /// Removes the node at `index` from the list for `member_state`. The last node of the list takes its
    /// position.
    fn swap_remove_member(&mut self, endpoints: &mut EndpointMap, member_state: MemberState, index: u32) {
        let list = self.members_in_mut(member_state);
        list.swap_remove(index as usize);
        if let Some(moved) = list.get(index as usize).and_then(|moved| endpoints.get_mut(*moved)) {
            moved.member_list_position.index = index;
        }
    }

    /// Reserves capacity for `count` more live nodes.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.live.reserve(count);
        self.scheduled_liveness_checks.reserve(count);
    }

    /// Adds the new node `id` to the live list, and schedules its liveness check for `check_at`. Returns the
    /// node's list position.
    pub(crate) fn push_live_member(&mut self, id: NodeId, check_at: Moment) -> MemberListPosition {
        let list_position = MemberListPosition {
            member_state: Some(MemberState::Live),
            index: to_list_index(self.live.len()),
        };
        self.live.push(id);
        self.scheduled_liveness_checks.push(Reverse((check_at, id)));
        list_position
    }

    /// Schedules the next liveness check of the node `id`, replacing any check that is already scheduled.
    /// `check_time` computes the time from the node's heartbeat history, and can return [`Moment::NEVER`] to
    /// cancel the check.
    pub(crate) fn schedule_liveness_check(
        &mut self,
        endpoints: &mut EndpointMap,
        id: NodeId,
        check_time: impl FnOnce(&HeartbeatHistory) -> Moment,
    ) {
        let Some(endpoint) = endpoints.get_mut(id) else { return };
        let check_at = check_time(&endpoint.heartbeat_history);
        if std::mem::replace(&mut endpoint.heartbeat_history.next_liveness_check_at, check_at) == check_at {
            return;
        }
        if check_at < Moment::NEVER {
            self.scheduled_liveness_checks.push(Reverse((check_at, id)));
        }
        if self.scheduled_liveness_checks.len() > 2 * self.live.len() + MAX_STALE_LIVENESS_CHECKS {
            let is_current = |(check_at, id)| {
                endpoints
                    .get(id)
                    .is_some_and(|endpoint| endpoint.heartbeat_history.next_liveness_check_at == check_at)
            };
            self.scheduled_liveness_checks.retain(|&Reverse(check)| is_current(check));
        }
    }

    /// Returns the node whose liveness check is most overdue at `now`, if any, and removes that check from
    /// the schedule.
    pub(crate) fn pop_due_liveness_check(
        &mut self,
        endpoints: &mut EndpointMap,
        now: Moment,
    ) -> Option<NodeId> {
        while self.scheduled_liveness_checks.peek().is_some_and(|Reverse((check_at, _))| *check_at <= now) {
            let Reverse((check_at, id)) = self.scheduled_liveness_checks.pop()?;
            if let Some(endpoint) = endpoints
                .get_mut(id)
                .filter(|endpoint| endpoint.heartbeat_history.next_liveness_check_at == check_at)
            {
                endpoint.heartbeat_history.next_liveness_check_at = Moment::NEVER;
                return Some(id);
            }
        }
        None
    }
}

fn to_list_index(len: usize) -> u32 {
    u32::try_from(len).expect("the configuration allows fewer nodes")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::state::cluster::endpoint_state::{EndpointState, NodeRecord};
    use crate::state::replica::Replica;
    use crate::types::node_name::NodeName;
    use crate::types::version::{Generation, Heartbeat};

    fn endpoints_with_peers(count: u64) -> EndpointMap {
        let new_endpoint = |id| {
            let name = NodeName::new("ann").unwrap();
            let address = ([10, 0, 0, 1], 1).into();
            let record = NodeRecord { replica: Replica::new(Generation(1)), address, name };
            let heartbeat_history = HeartbeatHistory::new(Moment::default(), Duration::from_secs(1));
            (NodeId(id), EndpointState::new(record, Heartbeat(0), Moment::default(), heartbeat_history))
        };
        let (local_id, own_state) = new_endpoint(0);
        let mut endpoints = EndpointMap::new(local_id, own_state);
        for (id, state) in (1..=count).map(new_endpoint) {
            endpoints.insert(id, state);
        }
        endpoints
    }

    #[test]
    fn a_node_is_in_exactly_one_member_list() {
        let mut lists = MemberLists::default();
        let mut endpoints = endpoints_with_peers(4);
        let mut set_state =
            |id, member_state| lists.set_member_state(&mut endpoints, NodeId(id), member_state);
        assert!((1..=4).all(|id| set_state(id, MemberState::Live)));
        assert!(set_state(2, MemberState::Unreachable));
        assert!(set_state(1, MemberState::Departed));
        assert!(!set_state(1, MemberState::Departed));
        assert!(!set_state(9, MemberState::Live));
        assert_eq!(lists.members_in(MemberState::Live), [NodeId(3), NodeId(4)]);
        assert_eq!(lists.members_in(MemberState::Unreachable), [NodeId(2)]);
        assert_eq!(lists.members_in(MemberState::Departed), [NodeId(1)]);
        assert_eq!(
            endpoints.get(NodeId(3)).unwrap().member_list_position.member_state(),
            Some(MemberState::Live)
        );
        assert!(lists.set_member_state(&mut endpoints, NodeId(2), MemberState::Live));
        assert_eq!(lists.members_in(MemberState::Live), [NodeId(3), NodeId(4), NodeId(2)]);
    }

    #[test]
    fn removed_node_has_no_list_entry_or_liveness_check() {
        let mut lists = MemberLists::default();
        let mut endpoints = endpoints_with_peers(3);
        assert!((1..=3).all(|id| lists.set_member_state(&mut endpoints, NodeId(id), MemberState::Live)));
        lists.schedule_liveness_check(&mut endpoints, NodeId(1), |_| Moment::from_micros(5));
        lists.remove(&mut endpoints, NodeId(1));
        assert_eq!(lists.members_in(MemberState::Live), [NodeId(3), NodeId(2)]);
        assert_eq!(endpoints.get(NodeId(3)).unwrap().member_list_position.index, 0);
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, Moment::from_micros(9)), None);
    }

    #[test]
    fn liveness_checks_fire_in_time_order_and_can_be_rescheduled() {
        let mut lists = MemberLists::default();
        let mut endpoints = endpoints_with_peers(3);
        let at_micros = Moment::from_micros;
        for (id, micros) in [(1, 30), (2, 20), (3, 10), (2, 40), (3, i64::MAX)] {
            lists.schedule_liveness_check(&mut endpoints, NodeId(id), |_| at_micros(micros));
        }
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, at_micros(29)), None);
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, at_micros(99)), Some(NodeId(1)));
        lists.schedule_liveness_check(&mut endpoints, NodeId(1), |_| at_micros(50));
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, at_micros(99)), Some(NodeId(2)));
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, at_micros(99)), Some(NodeId(1)));
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, at_micros(99)), None);
        lists.schedule_liveness_check(&mut endpoints, NodeId(1), |_| at_micros(100));
        lists.schedule_liveness_check(&mut endpoints, NodeId(1), |_| Moment::NEVER);
        assert_eq!(lists.pop_due_liveness_check(&mut endpoints, Moment::NEVER), None);
    }

    #[test]
    fn stale_liveness_checks_do_not_accumulate() {
        let mut lists = MemberLists::default();
        let mut endpoints = endpoints_with_peers(3);
        assert!((1..=3).all(|id| lists.set_member_state(&mut endpoints, NodeId(id), MemberState::Live)));
        let mut queue_len_after_scheduling = |micros| {
            lists.schedule_liveness_check(&mut endpoints, NodeId(1), |_| Moment::from_micros(micros));
            lists.scheduled_liveness_checks.len()
        };
        // Stale checks are purged only once there are many, because purging scans the whole queue.
        assert_eq!(
            (1..10_000).map(&mut queue_len_after_scheduling).max(),
            Some(2 * 3 + MAX_STALE_LIVENESS_CHECKS)
        );
        assert_eq!(
            lists.pop_due_liveness_check(&mut endpoints, Moment::from_micros(10_000)),
            Some(NodeId(1))
        );
    }
}
