//! Expires values across the cluster: those whose time to live has elapsed, and ephemeral ones whose
//! incarnation has ended.
//!
//! Every node does this locally and without changing any version, so expiry causes no gossip.

use std::sync::Arc;

use super::Cluster;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::state::replica::{KeyChange, Replica};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

impl Cluster {
    /// Returns the earliest expiry time of any node's value, or [`Moment::NEVER`] if no value has a time to
    /// live.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.value_expiry_schedule.first().map_or(Moment::NEVER, |(expires_at, _)| *expires_at)
    }

    /// Drops the values that have expired by `now`. Returns the dropped keys, grouped by owner, in order of
    /// each owner's earliest expiry.
    pub(crate) fn expire_values(&mut self, now: Moment) -> Vec<(NodeId, Vec<KeyChange>)> {
        let mut expired = Vec::new();
        while self.value_expiry_schedule.first().is_some_and(|(expires_at, _)| *expires_at <= now) {
            let (_, id) = self.value_expiry_schedule.pop_first().expect("the loop condition found an entry");
            expired.push((id, self.drop_values_with(id, |replica| replica.expire(now))));
        }
        expired
    }

    /// Drops the ephemeral values of the node `id`, whose incarnation has ended. Returns the dropped keys.
    pub(crate) fn drop_ephemeral_values(&mut self, id: NodeId) -> Vec<KeyChange> {
        // The tail may hold ephemeral values too.
        self.retained_tails.remove(&id);
        let has_ephemeral_values = |endpoint: &EndpointState| endpoint.replica().has_ephemeral_values();
        if !self.endpoint(id).is_some_and(has_ephemeral_values) {
            return Vec::new();
        }
        self.drop_values_with(id, Replica::drop_ephemeral_values)
    }

    /// Runs `drop_values` on the replica of the node `id`, and updates the expiry schedule. The closure must
    /// not change any version, because the summary (the hash of all digest entries) is not updated.
    fn drop_values_with(
        &mut self,
        id: NodeId,
        drop_values: impl FnOnce(&mut Replica) -> Vec<KeyChange>,
    ) -> Vec<KeyChange> {
        self.content_hash.take();
        let endpoint = self.endpoints.get_mut(id).expect("the node is known");
        let old_expiry = endpoint.replica().next_expiry();
        let dropped = drop_values(&mut Arc::make_mut(&mut endpoint.record).replica);
        let new_expiry = endpoint.replica().next_expiry();
        self.reschedule_expiry(id, old_expiry, new_expiry);
        self.intern_record(id);
        dropped
    }

    /// Moves the node `id` in the expiry schedule from `old_expiry` to `new_expiry`. [`Moment::NEVER`] means
    /// that the node is not scheduled.
    pub(super) fn reschedule_expiry(&mut self, id: NodeId, old_expiry: Moment, new_expiry: Moment) {
        if old_expiry != new_expiry {
            self.value_expiry_schedule.remove(&(old_expiry, id));
            if new_expiry != Moment::NEVER {
                self.value_expiry_schedule.insert((new_expiry, id));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SECOND, at_second, delta_with_one_write, node_id, single_node_cluster};
    use super::*;
    use crate::types::delta::Delta;
    use crate::types::key_value::{Entry, Key};
    use crate::types::version::Version;

    /// Returns a node's first delta, with the given keys and their times to live in seconds.
    fn delta_with_ttls(name: &str, keys: &[(&str, i64)]) -> Delta {
        let expiring_entry = |&(key, seconds): &(&str, i64)| {
            let entry = Entry::new(Some("value".into()), Version(1));
            (Key::new(key).unwrap(), Entry { expires: at_second(seconds), ..entry })
        };
        Delta { entries: keys.iter().map(expiring_entry).collect(), ..delta_with_one_write(name, 1) }
    }

    /// Reduces the dropped values of each owner to their key names.
    fn keys_by_owner(dropped: &[(NodeId, Vec<KeyChange>)]) -> Vec<(NodeId, Vec<&str>)> {
        dropped
            .iter()
            .map(|(id, dropped)| (*id, dropped.iter().map(|(key, ..)| key.as_str()).collect()))
            .collect()
    }

    #[test]
    fn values_of_all_owners_expire_in_deadline_order() {
        let mut ann = single_node_cluster("ann", 9);
        let [bob, cid] = ["bob", "cid"].map(node_id);
        assert_eq!(ann.next_expiry(), Moment::NEVER);
        ann.apply_delta(&delta_with_ttls("bob", &[("a", 5), ("b", 9)]), at_second(0), SECOND);
        ann.apply_delta(&delta_with_ttls("cid", &[("c", 3)]), at_second(0), SECOND);
        let own_entry = Entry { expires: at_second(4), ..Entry::new(Some("value".into()), Version(0)) };
        ann.update_own_replica(|replica| {
            replica.write(replica.next_version(), [(Key::new("own").unwrap(), own_entry)]);
        });
        let summary = ann.summary();
        assert_eq!((ann.next_expiry(), ann.expire_values(at_second(2))), (at_second(3), Vec::new()));
        let expired = ann.expire_values(at_second(5));
        assert_eq!(
            keys_by_owner(&expired),
            [(cid, vec!["c"]), (ann.local_id(), vec!["own"]), (bob, vec!["a"])]
        );
        assert_eq!(ann.next_expiry(), at_second(9));
        assert!(!ann.endpoint(bob).unwrap().replica().has_value(&Key::new("a").unwrap()));
        assert_eq!(keys_by_owner(&ann.expire_values(at_second(9))), [(bob, vec!["b"])]);
        assert_eq!((ann.next_expiry(), ann.summary()), (Moment::NEVER, summary));
    }

    /// A value that was overwritten must not stay in the expiry schedule.
    #[test]
    fn overwriting_a_value_cancels_its_expiry() {
        let mut ann = single_node_cluster("ann", 9);
        ann.apply_delta(&delta_with_ttls("bob", &[("key", 5)]), at_second(0), SECOND);
        ann.apply_delta(&delta_with_one_write("bob", 2), at_second(0), SECOND);
        assert_eq!((ann.next_expiry(), ann.expire_values(at_second(9))), (Moment::NEVER, Vec::new()));
    }

    #[test]
    fn dropping_ephemeral_values_keeps_the_other_values() {
        let mut ann = single_node_cluster("ann", 9);
        let bob = node_id("bob");
        let mut delta = delta_with_ttls("bob", &[("a", 5), ("b", 9)]);
        delta.entries[0].1.is_ephemeral = true;
        ann.apply_delta(&delta, at_second(0), SECOND);
        let dropped = ann.drop_ephemeral_values(bob);
        assert_eq!(keys_by_owner(&[(bob, dropped)]), [(bob, vec!["a"])]);
        assert_eq!((ann.next_expiry(), ann.digest_entry(bob).max), (at_second(9), Version(1)));
        assert_eq!(ann.drop_ephemeral_values(bob), []);
        assert_eq!(ann.drop_ephemeral_values(node_id("stranger")), []);
    }
}
