//! Consistent hashing with bounded loads: an owner that has too much to do is passed over.

use crate::instance::Load;
use crate::ring::Ring;

/// A [`Ring`] that counts what each member has under way. A key goes to its first owner that has less than 1.25 times
/// its share. The caller's own requests count, and those of all callers as far as [`update_loads`](Self::update_loads) was told of them.
///
/// ```
/// use tidings_services::{Bounded, Ring, Share};
///
/// let ring = Ring::new(["ann", "bob"].map(|name| (name, Share::named(name))));
/// let mut bounded = Bounded::new(ring);
/// // All requests are for one key. Its first owner does not get all of them.
/// let taken: Vec<_> = (0..8).filter_map(|_| bounded.take("popular")).collect();
/// let of_ann = taken.iter().filter(|taken| bounded.member(taken) == &"ann").count();
/// assert!((3..=5).contains(&of_ann));
/// taken.into_iter().for_each(|taken| bounded.done(taken));
/// ```
#[derive(Debug, Clone)]
pub struct BoundedLoadRing<M> {
    ring: Ring<M>,
    /// How many requests of this caller each member has under way.
    in_flight: Vec<u32>,
    /// The last load that each member told, and how many requests of this caller it had under way then.
    reported_loads: Vec<Option<(Load, u32)>>,
    total_weight: f64,
}

/// A request that a member has taken. It counts until it is passed to [`BoundedLoadRing::release`].
#[derive(Debug, PartialEq, Eq)]
#[must_use = "what is not done counts for ever"]
pub struct Assignment(usize);

/// How many times its share a member takes at most.
const MAX_LOAD_FACTOR: f64 = 1.25;

impl<M> BoundedLoadRing<M> {
    /// A ring whose members have nothing under way.
    #[must_use]
    pub fn new(ring: Ring<M>) -> Self {
        let counts = vec![0; ring.members().len()];
        let loads = vec![None; ring.members().len()];
        let weights = (0..counts.len()).map(|place| ring.weight_at(place)).sum();
        Self { ring, in_flight: counts, reported_loads: loads, total_weight: weights }
    }

    /// Gives a request for `key` to the first owner of the key that has room. `None` if the ring has no members.
    pub fn assign(&mut self, key: impl AsRef<[u8]>) -> Option<Assignment> {
        let key = key.as_ref();
        let all = self.in_flight.len();
        let levels = self.estimated_loads();
        let total: f64 = levels.iter().sum();
        let has_room = |place: &usize| {
            let share = (total + 1.0) * self.ring.weight_at(*place) / self.total_weight;
            levels[*place] < (MAX_LOAD_FACTOR * share).max(1.0)
        };
        let place = [4, all]
            .into_iter()
            .find_map(|most| self.ring.owner_indices(key, most).into_iter().find(has_room))?;
        self.in_flight[place] += 1;
        Some(Assignment(place))
    }

    /// Takes in what members told of their loads, so that the requests of all callers count. Call it whenever the loads may
    /// have changed. A member without a load counts as average.
    ///
    /// ```
    /// use tidings_services::{Bounded, Instance, Ring};
    ///
    /// /// `instances` are those of the service, as the node knows them now.
    /// fn hear(bounded: &mut Bounded<Instance>, instances: &[Instance]) {
    ///     bounded.hear(|member| instances.iter().find(|one| one.is_same(member))?.load);
    /// }
    /// ```
    pub fn update_loads(&mut self, load: impl Fn(&M) -> Option<Load>) {
        for (place, member) in self.ring.members().iter().enumerate() {
            let new = load(member);
            let known = self.reported_loads[place];
            if new != known.map(|(load, _)| load) {
                self.reported_loads[place] = new.map(|load| (load, self.in_flight[place]));
            }
        }
    }

    /// How many requests each member has under way, as far as this caller knows.
    fn estimated_loads(&self) -> Vec<f64> {
        let told = self.reported_loads.iter().enumerate();
        let told =
            told.filter_map(|(place, load)| Some((load.as_ref()?.0.requests, self.ring.weight_at(place))));
        let (requests, weights) = told.fold((0.0, 0.0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let usual = if weights > 0.0 { requests / weights } else { 0.0 };
        let level = |(place, load): (usize, &Option<(Load, u32)>)| {
            let own = self.in_flight[place];
            match load {
                Some((load, before)) => load.requests + f64::from(own - before),
                None => f64::from(own).max(usual * self.ring.weight_at(place)),
            }
        };
        self.reported_loads.iter().enumerate().map(level).collect()
    }

    /// The member that has taken the request.
    #[must_use]
    pub fn member(&self, taken: &Assignment) -> &M {
        &self.ring.members()[taken.0]
    }

    /// Ends a request, so that its member has room for another one.
    pub fn release(&mut self, taken: Assignment) {
        let Assignment(place) = taken;
        self.in_flight[place] = self.in_flight[place].saturating_sub(1);
        if let Some((_, before)) = &mut self.reported_loads[place] {
            *before = (*before).min(self.in_flight[place]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::RingMemberSpec;

    #[test]
    fn nobody_has_much_more_than_its_share() {
        let share =
            |node: u16| (node, RingMemberSpec::from_name(&node.to_string()).with_weight(1 + node % 2));
        let mut bounded = BoundedLoadRing::new(Ring::new((0..20).map(share)));
        let taken: Vec<_> =
            (0..3_000_u32).map(|key| bounded.assign((key % 7).to_be_bytes()).expect("a member")).collect();
        let counts = |node: u16| taken.iter().filter(|taken| *bounded.member(taken) == node).count();
        for node in 0..20 {
            // Ten members have a weight of 1 and ten of 2. So their shares are 100 and 200.
            let most = if node % 2 == 0 { 126 } else { 251 };
            assert!(counts(node) <= most, "node {node} has {}", counts(node));
        }
        taken.into_iter().for_each(|taken| bounded.release(taken));
        assert_eq!(bounded.in_flight.iter().sum::<u32>(), 0);
        assert_eq!(BoundedLoadRing::<u8>::new(Ring::new([])).assign("key"), None);
    }

    /// Callers that know only their own requests would all fill the first owner of a popular key.
    #[test]
    fn the_requests_of_other_callers_count() {
        let ring = Ring::new(["ann", "bob", "cyd"].map(|name| (name, RingMemberSpec::from_name(name))));
        let first = *ring.owners("popular", 1)[0];
        let load = |requests, version| Some(Load::new(requests, tidings_core::Version(version)));
        let mut bounded = BoundedLoadRing::new(ring);
        let take = |bounded: &mut BoundedLoadRing<_>| {
            let taken = bounded.assign("popular").expect("a member");
            *bounded.member(&taken)
        };
        assert_eq!(take(&mut bounded), first);
        bounded.update_loads(|member| load(if *member == first { 40.0 } else { 20.0 }, 1));
        assert_ne!(take(&mut bounded), first, "others filled it");
        // The news has the request from before in it. So two more are known here.
        bounded.update_loads(|member| load(if *member == first { 28.0 } else { 20.0 }, 2));
        assert_eq!([take(&mut bounded), take(&mut bounded)], [first, first]);
        assert_ne!(take(&mut bounded), first, "the own requests since then count, too");
        bounded.update_loads(|member| load(20.0, 3).filter(|_| *member != first));
        assert_eq!(take(&mut bounded), first, "it counts as average");
    }
}
