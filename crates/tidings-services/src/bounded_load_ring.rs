//! Consistent hashing with bounded loads: if the member that owns a request's key is overloaded, the request
//! goes to the next member.
//!
//! The algorithm is from Mirrokni, Thorup and Zadimoghaddam, "Consistent Hashing with Bounded Loads". This
//! version uses the rendezvous order of a [`Ring`] instead of a hash circle, supports weights, and can
//! include the loads that other callers cause.

use crate::rendezvous_ring::Ring;
use crate::service_instance::Load;

/// A [`Ring`] that tracks the requests in flight at each member, so that a popular key cannot overload its
/// owner.
///
/// The ring ranks the members for each key. A request goes to the highest-ranked member whose load is below
/// 1.25 times its fair share of all requests in flight. The load counts this caller's requests, and those of
/// other callers if you pass their reports to [`update_loads`](Self::update_loads).
///
/// # Examples
///
/// ```
/// use tidings_services::{BoundedLoadRing, Ring, RingMemberSpec};
///
/// let ring = Ring::new(["ann", "bob"].map(|name| (name, RingMemberSpec::from_name(name))));
/// let mut bounded = BoundedLoadRing::new(ring);
///
/// // All requests are for the same key, but they are spread over both members.
/// let assignments: Vec<_> = (0..8).filter_map(|_| bounded.assign("popular")).collect();
/// let sent_to_ann = assignments.iter().filter(|assignment| bounded.member(assignment) == &"ann").count();
/// assert!((3..=5).contains(&sent_to_ann));
///
/// // Release each assignment when its request has finished.
/// for assignment in assignments {
///     bounded.release(assignment);
/// }
/// ```
#[derive(Debug, Clone)]
pub struct BoundedLoadRing<M> {
    ring: Ring<M>,
    /// The number of requests that this ring has assigned to each member and that have not been released yet,
    /// by member index.
    in_flight: Vec<u32>,
    /// For each member, the load that it last reported and its `in_flight` count (the local client's
    /// unfinished requests to it) when that report arrived. `None` for a member that reports no load.
    reported_loads: Vec<Option<(Load, u32)>>,
    total_weight: f64,
}

/// The assignment of one request to a member of a [`BoundedLoadRing`].
///
/// The request counts towards the member's load until the assignment is passed to
/// [`BoundedLoadRing::release`]. Dropping the assignment does not release it.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "what is not done counts for ever"]
pub struct Assignment(usize);

/// The factor by which a member's load may exceed its fair share before requests skip the member.
const MAX_LOAD_FACTOR: f64 = 1.25;

impl<M> BoundedLoadRing<M> {
    /// Wraps `ring`, with no requests in flight.
    #[must_use]
    pub fn new(ring: Ring<M>) -> Self {
        let in_flight = vec![0; ring.members().len()];
        let reported_loads = vec![None; ring.members().len()];
        let total_weight = (0..in_flight.len()).map(|index| ring.weight_at(index)).sum();
        Self { ring, in_flight, reported_loads, total_weight }
    }

    /// Assigns a request for `key` to the first member, in the key's rendezvous order, that is not
    /// overloaded. Returns `None` if the ring has no members.
    pub fn assign(&mut self, key: impl AsRef<[u8]>) -> Option<Assignment> {
        let key = key.as_ref();
        let member_count = self.in_flight.len();
        let loads = self.estimated_loads();
        let total_load: f64 = loads.iter().sum();
        let has_capacity = |index: &usize| {
            let fair_share = (total_load + 1.0) * self.ring.weight_at(*index) / self.total_weight;
            loads[*index] < (MAX_LOAD_FACTOR * fair_share).max(1.0)
        };
        // Ranking all members is expensive, and one of the first few usually has capacity.
        let index = [4, member_count]
            .into_iter()
            .find_map(|max_owners| self.ring.owner_indices(key, max_owners).into_iter().find(has_capacity))?;
        self.in_flight[index] += 1;
        Some(Assignment(index))
    }

    /// Updates the loads that the members report, so that the requests of all callers count.
    ///
    /// Call this whenever the loads may have changed. A member for which `load_of` returns `None` is assumed
    /// to have the average load.
    ///
    /// # Examples
    ///
    /// ```
    /// use tidings_services::{BoundedLoadRing, Instance};
    ///
    /// // Copies the loads from the service's current `instances` into the ring.
    /// fn refresh_loads(bounded: &mut BoundedLoadRing<Instance>, instances: &[Instance]) {
    ///     bounded.update_loads(|member| {
    ///         instances.iter().find(|instance| instance.has_same_identity(member))?.load
    ///     });
    /// }
    /// ```
    pub fn update_loads(&mut self, load_of: impl Fn(&M) -> Option<Load>) {
        for (index, member) in self.ring.members().iter().enumerate() {
            let new_load = load_of(member);
            let previous_report = self.reported_loads[index];
            if new_load != previous_report.map(|(load, _)| load) {
                self.reported_loads[index] = new_load.map(|load| (load, self.in_flight[index]));
            }
        }
    }

    /// Estimates the requests in flight at each member: its reported load, plus the requests that the local
    /// client has sent since the report.
    fn estimated_loads(&self) -> Vec<f64> {
        let mut requests = 0.0;
        let mut reported_weight = 0.0;
        for (index, report) in self.reported_loads.iter().enumerate() {
            if let Some((load, _)) = report {
                requests += load.requests;
                reported_weight += self.ring.weight_at(index);
            }
        }
        let mean_load_per_weight = if reported_weight > 0.0 { requests / reported_weight } else { 0.0 };
        let estimate_load = |(index, load): (usize, &Option<(Load, u32)>)| {
            let own_in_flight = self.in_flight[index];
            match load {
                Some((load, in_flight_at_report)) => {
                    load.requests + f64::from(own_in_flight - in_flight_at_report)
                }
                None => f64::from(own_in_flight).max(mean_load_per_weight * self.ring.weight_at(index)),
            }
        };
        self.reported_loads.iter().enumerate().map(estimate_load).collect()
    }

    /// Returns the member to which the request was assigned.
    ///
    /// # Panics
    /// May panic if `assignment` came from another ring.
    #[must_use]
    pub fn member(&self, assignment: &Assignment) -> &M {
        &self.ring.members()[assignment.0]
    }

    /// Records that the assigned request has finished, which frees capacity at its member.
    ///
    /// # Panics
    /// May panic if `assignment` came from another ring.
    pub fn release(&mut self, assignment: Assignment) {
        let Assignment(index) = assignment;
        self.in_flight[index] = self.in_flight[index].saturating_sub(1);
        if let Some((_, in_flight_at_report)) = &mut self.reported_loads[index] {
            *in_flight_at_report = (*in_flight_at_report).min(self.in_flight[index]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rendezvous_ring::RingMemberSpec;

    #[test]
    fn members_stay_within_the_load_bound() {
        let member_with_spec =
            |node: u16| (node, RingMemberSpec::from_name(&node.to_string()).with_weight(1 + node % 2));
        let mut bounded = BoundedLoadRing::new(Ring::new((0..20).map(member_with_spec)));
        let assignments: Vec<_> =
            (0..3_000_u32).map(|key| bounded.assign((key % 7).to_be_bytes()).expect("a member")).collect();
        let assigned_to =
            |node: u16| assignments.iter().filter(|assignment| *bounded.member(assignment) == node).count();
        for node in 0..20 {
            // Ten members have weight 1 and ten have weight 2, so their fair shares are 100 and 200.
            let max_assigned = if node % 2 == 0 { 126 } else { 251 };
            assert!(assigned_to(node) <= max_assigned, "node {node} has {}", assigned_to(node));
        }
        for assignment in assignments {
            bounded.release(assignment);
        }
        assert_eq!(bounded.in_flight.iter().sum::<u32>(), 0);
        assert_eq!(BoundedLoadRing::<u8>::new(Ring::new([])).assign("key"), None);
    }

    /// Checks that the ring takes other callers' load into account. If each caller counted only its own
    /// requests, together they would overload the member that owns a popular key.
    #[test]
    fn reported_loads_of_other_callers_affect_assignment() {
        let ring = Ring::new(["ann", "bob", "cyd"].map(|name| (name, RingMemberSpec::from_name(name))));
        let first_owner = *ring.owners("popular", 1)[0];
        let load_report = |requests, version| Some(Load::new(requests, tidings_core::Version(version)));
        let mut bounded = BoundedLoadRing::new(ring);
        let assign_popular_key = |bounded: &mut BoundedLoadRing<_>| {
            let assignment = bounded.assign("popular").expect("a member");
            *bounded.member(&assignment)
        };
        assert_eq!(assign_popular_key(&mut bounded), first_owner);
        bounded.update_loads(|member| load_report(if *member == first_owner { 40.0 } else { 20.0 }, 1));
        assert_ne!(assign_popular_key(&mut bounded), first_owner, "others filled it");
        // The new report already includes the earlier request, so there is capacity for two more.
        bounded.update_loads(|member| load_report(if *member == first_owner { 28.0 } else { 20.0 }, 2));
        assert_eq!(
            [assign_popular_key(&mut bounded), assign_popular_key(&mut bounded)],
            [first_owner, first_owner]
        );
        assert_ne!(assign_popular_key(&mut bounded), first_owner, "the own requests since then count, too");
        bounded.update_loads(|member| load_report(20.0, 3).filter(|_| *member != first_owner));
        assert_eq!(assign_popular_key(&mut bounded), first_owner, "it counts as average");
    }
}
