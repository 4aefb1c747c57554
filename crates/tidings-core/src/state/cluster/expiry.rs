//! How values of nodes end by themselves.

use std::sync::Arc;

use super::Cluster;
use crate::state::cluster::endpoint::EndpointState;
use crate::state::replica::{KeyChange, Replica};
use crate::types::name::NodeId;
use crate::types::time::Moment;

impl Cluster {
    /// When the first value expires. [`Moment::NEVER`] if none does.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.expiries.first().map_or(Moment::NEVER, |(at, _)| *at)
    }

    /// Drops the values that have expired by `now`. Returns them with their owners, in the order of time.
    pub(crate) fn expire_values(&mut self, now: Moment) -> Vec<(NodeId, Vec<KeyChange>)> {
        let mut gone = Vec::new();
        while self.expiries.first().is_some_and(|(at, _)| *at <= now) {
            let (_, id) = self.expiries.pop_first().expect("it was just seen");
            gone.push((id, self.drop_values_with(id, |replica| replica.expire(now))));
        }
        gone
    }

    /// Drops the ephemeral values of `id`, whose life is over. Returns them.
    pub(crate) fn drop_ephemeral_values(&mut self, id: NodeId) -> Vec<KeyChange> {
        let is_mortal = |endpoint: &EndpointState| endpoint.replica().has_ephemeral_values();
        if !self.endpoint(id).is_some_and(is_mortal) {
            return Vec::new();
        }
        self.drop_values_with(id, Replica::drop_ephemeral_values)
    }

    /// Changes which values of `id` show, but none of its versions.
    fn drop_values_with(
        &mut self,
        id: NodeId,
        change: impl FnOnce(&mut Replica) -> Vec<KeyChange>,
    ) -> Vec<KeyChange> {
        self.content_hash.take();
        let endpoint = self.endpoints.get_mut(id).expect("it is known");
        let expiry = endpoint.replica().next_expiry();
        let gone = change(&mut Arc::make_mut(&mut endpoint.record).replica);
        let next = endpoint.replica().next_expiry();
        self.reschedule_expiry(id, expiry, next);
        self.intern_record(id);
        gone
    }

    /// Notes that the first value of `id` expires at `next`, and no longer at `before`.
    pub(super) fn reschedule_expiry(&mut self, id: NodeId, before: Moment, next: Moment) {
        if before != next {
            self.expiries.remove(&(before, id));
            self.expiries.extend((next != Moment::NEVER).then_some((next, id)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SECOND, at_second, node_id, single_node_cluster, write_delta};
    use super::*;
    use crate::types::delta::Delta;
    use crate::types::entry::{Entry, Key};
    use crate::types::version::Version;

    /// The first write of a node: its keys, and when each of them expires.
    fn lasting(name: &str, keys: &[(&str, i64)]) -> Delta {
        let entry = |&(key, seconds): &(&str, i64)| {
            let entry = Entry::new(Some("value".into()), Version(1));
            (Key::new(key).unwrap(), Entry { expires: at_second(seconds), ..entry })
        };
        Delta { entries: keys.iter().map(entry).collect(), ..write_delta(name, 1) }
    }

    /// The owners, and the keys of their values that are gone.
    fn names(gone: &[(NodeId, Vec<KeyChange>)]) -> Vec<(NodeId, Vec<&str>)> {
        gone.iter().map(|(id, gone)| (*id, gone.iter().map(|(key, ..)| key.as_str()).collect())).collect()
    }

    #[test]
    fn what_expires_goes_in_the_order_of_time_whosever_it_is() {
        let mut ann = single_node_cluster("ann", 9);
        let [bob, cid] = ["bob", "cid"].map(node_id);
        assert_eq!(ann.next_expiry(), Moment::NEVER);
        ann.apply_delta(&lasting("bob", &[("a", 5), ("b", 9)]), at_second(0), SECOND);
        ann.apply_delta(&lasting("cid", &[("c", 3)]), at_second(0), SECOND);
        let own = Entry { expires: at_second(4), ..Entry::new(Some("value".into()), Version(0)) };
        ann.update_own_replica(|replica| {
            replica.write(replica.next_version(), [(Key::new("own").unwrap(), own)]);
        });
        let summary = ann.summary();
        assert_eq!((ann.next_expiry(), ann.expire_values(at_second(2))), (at_second(3), Vec::new()));
        let gone = ann.expire_values(at_second(5));
        assert_eq!(names(&gone), [(cid, vec!["c"]), (ann.local_id(), vec!["own"]), (bob, vec!["a"])]);
        assert_eq!(ann.next_expiry(), at_second(9));
        assert!(!ann.endpoint(bob).unwrap().replica().has_value(&Key::new("a").unwrap()));
        assert_eq!(names(&ann.expire_values(at_second(9))), [(bob, vec!["b"])]);
        assert_eq!((ann.next_expiry(), ann.summary()), (Moment::NEVER, summary));
    }

    /// A value that was written again, or is of a life that is over, no longer expires.
    #[test]
    fn whatever_takes_the_place_of_a_value_takes_its_end() {
        let mut ann = single_node_cluster("ann", 9);
        ann.apply_delta(&lasting("bob", &[("key", 5)]), at_second(0), SECOND);
        ann.apply_delta(&write_delta("bob", 2), at_second(0), SECOND);
        assert_eq!((ann.next_expiry(), ann.expire_values(at_second(9))), (Moment::NEVER, Vec::new()));
    }

    #[test]
    fn what_is_ephemeral_ends_with_a_life_and_the_rest_stays() {
        let mut ann = single_node_cluster("ann", 9);
        let bob = node_id("bob");
        let mut first = lasting("bob", &[("a", 5), ("b", 9)]);
        first.entries[0].1.is_ephemeral = true;
        ann.apply_delta(&first, at_second(0), SECOND);
        let gone = ann.drop_ephemeral_values(bob);
        assert_eq!(names(&[(bob, gone)]), [(bob, vec!["a"])]);
        assert_eq!((ann.next_expiry(), ann.digest_entry(bob).max), (at_second(9), Version(1)));
        assert_eq!(ann.drop_ephemeral_values(bob), []);
        assert_eq!(ann.drop_ephemeral_values(node_id("stranger")), []);
    }
}
