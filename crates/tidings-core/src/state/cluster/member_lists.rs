//! Which nodes are live, unreachable and departed: three lists without a common member. Also when to look at each node
//! next.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::state::cluster::endpoint::ListPosition;
use crate::state::cluster::endpoints::Endpoints;
use crate::state::phi::HeartbeatHistory;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// What is believed of all other nodes.
///
/// Invariants: a node is on the one list that its seat names, at the place that its seat names. A live node is in `due`
/// at the time that its heartbeat history names. All other entries of `due` are void.
#[derive(Debug, Default)]
pub(crate) struct MemberLists {
    live: Vec<NodeId>,
    unreachable: Vec<NodeId>,
    departed: Vec<NodeId>,
    scheduled_checks: BinaryHeap<Reverse<(Moment, NodeId)>>,
}

/// How many void entries are kept before they are cleared away.
const MAX_STALE_CHECKS: usize = 64;

impl MemberLists {
    /// The nodes with this standing.
    pub(crate) fn members_in(&self, standing: MemberState) -> &[NodeId] {
        match standing {
            MemberState::Live => &self.live,
            MemberState::Unreachable => &self.unreachable,
            MemberState::Departed => &self.departed,
        }
    }

    fn members_in_mut(&mut self, standing: MemberState) -> &mut Vec<NodeId> {
        match standing {
            MemberState::Live => &mut self.live,
            MemberState::Unreachable => &mut self.unreachable,
            MemberState::Departed => &mut self.departed,
        }
    }

    /// Moves `id` to the list of `standing`. Returns whether that changed anything.
    pub(crate) fn set_member_state(
        &mut self,
        endpoints: &mut Endpoints,
        id: NodeId,
        standing: MemberState,
    ) -> bool {
        let Some(endpoint) = endpoints.get_mut(id) else { return false };
        let old = endpoint.list_position;
        if old.member_state == Some(standing) {
            return false;
        }
        let roll = self.members_in_mut(standing);
        endpoint.list_position =
            ListPosition { member_state: Some(standing), index: to_list_index(roll.len()) };
        roll.push(id);
        if let Some(left) = old.member_state {
            self.swap_remove_member(endpoints, left, old.index);
        }
        true
    }

    /// Takes `id` off its list, and plans no look at it any more.
    pub(crate) fn remove(&mut self, endpoints: &mut Endpoints, id: NodeId) {
        let Some(ListPosition { member_state: Some(left), index: place }) =
            endpoints.get(id).map(|endpoint| endpoint.list_position)
        else {
            return;
        };
        self.swap_remove_member(endpoints, left, place);
        if let Some(endpoint) = endpoints.get_mut(id) {
            endpoint.list_position = ListPosition::default();
            endpoint.heartbeat_history.next_check_at = Moment::NEVER;
        }
    }

    /// Takes the node at `place` off a list. The last node of the list moves there.
    fn swap_remove_member(&mut self, endpoints: &mut Endpoints, standing: MemberState, place: u32) {
        let roll = self.members_in_mut(standing);
        roll.swap_remove(place as usize);
        if let Some(moved) = roll.get(place as usize).and_then(|moved| endpoints.get_mut(*moved)) {
            moved.list_position.index = place;
        }
    }

    /// Makes room for this many more live nodes.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.live.reserve(count);
        self.scheduled_checks.reserve(count);
    }

    /// Enters the new node `id` as live, with its next look at `look_at`. Returns its seat.
    pub(crate) fn push_live_member(&mut self, id: NodeId, look_at: Moment) -> ListPosition {
        let seat =
            ListPosition { member_state: Some(MemberState::Live), index: to_list_index(self.live.len()) };
        self.live.push(id);
        self.scheduled_checks.push(Reverse((look_at, id)));
        seat
    }

    /// Plans the next look at `id`, for the time that `at` makes of its heartbeat history, and none before. With
    /// [`Moment::NEVER`], there is none.
    pub(crate) fn schedule_check(
        &mut self,
        endpoints: &mut Endpoints,
        id: NodeId,
        at: impl FnOnce(&HeartbeatHistory) -> Moment,
    ) {
        let Some(endpoint) = endpoints.get_mut(id) else { return };
        let at = at(&endpoint.heartbeat_history);
        if std::mem::replace(&mut endpoint.heartbeat_history.next_check_at, at) == at {
            return;
        }
        if at < Moment::NEVER {
            self.scheduled_checks.push(Reverse((at, id)));
        }
        if self.scheduled_checks.len() > 2 * self.live.len() + MAX_STALE_CHECKS {
            let is_meant = |(at, id)| {
                endpoints.get(id).is_some_and(|endpoint| endpoint.heartbeat_history.next_check_at == at)
            };
            self.scheduled_checks.retain(|&Reverse(look)| is_meant(look));
        }
    }

    /// The node that has waited longest for a look, if one is due by `now`. No other look at it is planned then.
    pub(crate) fn pop_due_check(&mut self, endpoints: &mut Endpoints, now: Moment) -> Option<NodeId> {
        while self.scheduled_checks.peek().is_some_and(|Reverse((at, _))| *at <= now) {
            let Reverse((at, id)) = self.scheduled_checks.pop()?;
            if let Some(endpoint) =
                endpoints.get_mut(id).filter(|endpoint| endpoint.heartbeat_history.next_check_at == at)
            {
                endpoint.heartbeat_history.next_check_at = Moment::NEVER;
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
    use crate::state::cluster::endpoint::{EndpointState, NodeRecord};
    use crate::state::replica::Replica;
    use crate::types::name::NodeName;
    use crate::types::version::{Generation, Heartbeat};

    fn endpoints(count: u64) -> Endpoints {
        let endpoint = |id| {
            let name = NodeName::new("ann").unwrap();
            let address = ([10, 0, 0, 1], 1).into();
            let record = NodeRecord { replica: Replica::new(Generation(1)), address, name };
            let pulse = HeartbeatHistory::new(Moment::default(), Duration::from_secs(1));
            (NodeId(id), EndpointState::new(record, Heartbeat(0), Moment::default(), pulse))
        };
        let (me, own) = endpoint(0);
        let mut all = Endpoints::new(me, own);
        (1..=count).map(endpoint).for_each(|(id, state)| all.insert(id, state));
        all
    }

    #[test]
    fn a_node_stands_in_one_place() {
        let mut liveness = MemberLists::default();
        let mut all = endpoints(4);
        let mut enter = |id, standing| liveness.set_member_state(&mut all, NodeId(id), standing);
        assert!((1..=4).all(|id| enter(id, MemberState::Live)));
        assert!(enter(2, MemberState::Unreachable));
        assert!(enter(1, MemberState::Departed));
        assert!(!enter(1, MemberState::Departed));
        assert!(!enter(9, MemberState::Live));
        assert_eq!(liveness.members_in(MemberState::Live), [NodeId(3), NodeId(4)]);
        assert_eq!(liveness.members_in(MemberState::Unreachable), [NodeId(2)]);
        assert_eq!(liveness.members_in(MemberState::Departed), [NodeId(1)]);
        assert_eq!(all.get(NodeId(3)).unwrap().list_position.member_state(), Some(MemberState::Live));
        assert!(liveness.set_member_state(&mut all, NodeId(2), MemberState::Live));
        assert_eq!(liveness.members_in(MemberState::Live), [NodeId(3), NodeId(4), NodeId(2)]);
    }

    #[test]
    fn whoever_is_removed_stands_nowhere() {
        let mut liveness = MemberLists::default();
        let mut all = endpoints(3);
        assert!((1..=3).all(|id| liveness.set_member_state(&mut all, NodeId(id), MemberState::Live)));
        liveness.schedule_check(&mut all, NodeId(1), |_| Moment::from_micros(5));
        liveness.remove(&mut all, NodeId(1));
        assert_eq!(liveness.members_in(MemberState::Live), [NodeId(3), NodeId(2)]);
        assert_eq!(all.get(NodeId(3)).unwrap().list_position.index, 0);
        assert_eq!(liveness.pop_due_check(&mut all, Moment::from_micros(9)), None);
    }

    #[test]
    fn looks_come_by_time_and_only_the_latest_of_a_node_counts() {
        let mut liveness = MemberLists::default();
        let mut all = endpoints(3);
        let at = Moment::from_micros;
        for (id, micros) in [(1, 30), (2, 20), (3, 10), (2, 40), (3, i64::MAX)] {
            liveness.schedule_check(&mut all, NodeId(id), |_| at(micros));
        }
        assert_eq!(liveness.pop_due_check(&mut all, at(29)), None);
        assert_eq!(liveness.pop_due_check(&mut all, at(99)), Some(NodeId(1)));
        liveness.schedule_check(&mut all, NodeId(1), |_| at(50));
        assert_eq!(liveness.pop_due_check(&mut all, at(99)), Some(NodeId(2)));
        assert_eq!(liveness.pop_due_check(&mut all, at(99)), Some(NodeId(1)));
        assert_eq!(liveness.pop_due_check(&mut all, at(99)), None);
        liveness.schedule_check(&mut all, NodeId(1), |_| at(100));
        liveness.schedule_check(&mut all, NodeId(1), |_| Moment::NEVER);
        assert_eq!(liveness.pop_due_check(&mut all, Moment::NEVER), None);
    }

    #[test]
    fn void_looks_do_not_pile_up() {
        let mut liveness = MemberLists::default();
        let mut all = endpoints(3);
        assert!((1..=3).all(|id| liveness.set_member_state(&mut all, NodeId(id), MemberState::Live)));
        let mut kept = |micros| {
            liveness.schedule_check(&mut all, NodeId(1), |_| Moment::from_micros(micros));
            liveness.scheduled_checks.len()
        };
        // Void entries are cleared away only once there are many, since that takes a look at all entries.
        assert_eq!((1..10_000).map(&mut kept).max(), Some(2 * 3 + MAX_STALE_CHECKS));
        assert_eq!(liveness.pop_due_check(&mut all, Moment::from_micros(10_000)), Some(NodeId(1)));
    }
}
