//! Assigns keys to members by weighted rendezvous hashing (highest random weight).
//!
//! Each member has a score for each key, and the members with the highest scores own the key. Adding or
//! removing a member therefore moves only the keys that it gains or loses. Unlike plain rendezvous hashing,
//! the best member of each zone is ranked first, so that a key's owners span as many zones as possible.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sha2::{Digest as _, Sha256};
use tidings_core::{Member, NodeName, UnresponsiveNodes};

use crate::node_description::NodeDescription;
use crate::service_instance::{Instance, is_responsive, live_or_else_doubtful_instances};

/// A mapping from keys to the members that own them, by weighted rendezvous hashing.
///
/// Any two nodes that know the same members compute the same owners, on every platform and in every later
/// release. When a member joins or leaves, only the keys that it gains or loses move.
///
/// # Examples
///
/// ```
/// use tidings_services::{Ring, RingMemberSpec};
///
/// let ring_of = |names: &[&'static str]| {
///     Ring::new(names.iter().map(|&name| (name, RingMemberSpec::from_name(name))))
/// };
/// assert_eq!(ring_of(&["ann", "bob", "cid"]).owners("user/7", 2), [&"cid", &"bob"]);
///
/// // When the first owner leaves, the second one takes over.
/// assert_eq!(ring_of(&["ann", "bob"]).owners("user/7", 1), [&"bob"]);
/// ```
#[derive(Debug, Clone)]
pub struct Ring<M> {
    /// The members, sorted so that members with the same weight and zone are adjacent.
    members: Vec<M>,
    /// The hash of each member's name, in the same order as `members`.
    name_hashes: Vec<u64>,
    weight_zone_groups: Vec<WeightZoneGroup>,
    is_complete: bool,
}

/// The identity, weight and zone of a member of a [`Ring`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingMemberSpec {
    /// A hash of the member's name, which identifies the member.
    pub id: u64,
    /// The member's weight. A member owns keys in proportion to its weight, and none at weight 0.
    pub weight: u16,
    /// The member's failure domain, such as a rack, a site or a cloud availability zone.
    pub zone: Option<String>,
}

/// A contiguous range of members that have the same weight and zone.
#[derive(Debug, Clone)]
struct WeightZoneGroup {
    member_indices: Range<usize>,
    weight: f64,
    /// The index of the zone in the sorted list of the ring's zones.
    zone_index: usize,
}

/// A member with its score for the key that is being looked up.
#[derive(Debug, Clone, Copy)]
struct OwnerCandidate {
    score: f64,
    member_key_hash: u64,
    member_index: usize,
    zone_index: usize,
}

impl RingMemberSpec {
    /// Creates the spec of a member with this `name`, weight 1 and no zone.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self { id: hash64(name.as_bytes()), weight: 1, zone: None }
    }

    /// Sets the member's weight.
    #[must_use]
    pub fn with_weight(self, weight: u16) -> Self {
        Self { weight, ..self }
    }

    /// Sets the member's zone.
    #[must_use]
    pub fn with_zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }
}

impl<M> Ring<M> {
    /// Creates a ring from `members` and their specs. Members with weight 0 are omitted.
    #[must_use]
    pub fn new(members: impl IntoIterator<Item = (M, RingMemberSpec)>) -> Self {
        let mut members: Vec<_> = members.into_iter().filter(|(_, spec)| spec.weight > 0).collect();
        let sort_key = |spec: &RingMemberSpec| (spec.zone.clone(), spec.weight, spec.id);
        members.sort_by_cached_key(|(_, spec)| sort_key(spec));
        let zones: BTreeSet<_> = members.iter().map(|(_, spec)| spec.zone.clone()).collect();
        let zone_indices: BTreeMap<_, _> = zones.into_iter().zip(0..).collect();
        let mut classes: Vec<WeightZoneGroup> = Vec::new();
        for (index, (_, spec)) in members.iter().enumerate() {
            let weight = f64::from(spec.weight);
            let zone_index = zone_indices[&spec.zone];
            match classes.last_mut() {
                #[allow(clippy::float_cmp)] // Weights are whole numbers.
                Some(group) if (group.weight, group.zone_index) == (weight, zone_index) => {
                    group.member_indices.end = index + 1;
                }
                _ => classes.push(WeightZoneGroup { member_indices: index..index + 1, weight, zone_index }),
            }
        }
        let (members, specs): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        Self {
            members,
            name_hashes: specs.iter().map(|spec: &RingMemberSpec| spec.id).collect(),
            weight_zone_groups: classes,
            is_complete: true,
        }
    }

    /// Returns whether the ring was built from all members. That is not so if it came from a node that had not
    /// joined its cluster. Such a ring assigns keys differently from the rings of other nodes, possibly all of
    /// them to its own node.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn with_completeness(self, is_complete: bool) -> Self {
        Self { is_complete, ..self }
    }

    /// Returns up to `max_owners` members that own `key`, starting with the primary owner.
    ///
    /// The owners are in as many different zones as possible, so that copies of the key survive the loss of a
    /// zone.
    #[must_use]
    pub fn owners(&self, key: impl AsRef<[u8]>, max_owners: usize) -> Vec<&M> {
        self.owner_indices(key.as_ref(), max_owners).into_iter().map(|index| &self.members[index]).collect()
    }

    /// Returns all members of the ring, not necessarily in the order in which they were given.
    #[must_use]
    pub fn members(&self) -> &[M] {
        &self.members
    }

    /// Returns the weight of the member at `index`.
    pub(crate) fn weight_at(&self, index: usize) -> f64 {
        let group = self.weight_zone_groups.iter().find(|group| group.member_indices.contains(&index));
        group.map_or(0.0, |group| group.weight)
    }

    /// Returns the indices in `members` of up to `max_owners` owners of `key`, starting with the primary
    /// owner.
    pub(crate) fn owner_indices(&self, key: &[u8], max_owners: usize) -> Vec<usize> {
        let key_hash = hash64(key);
        let max_owners = max_owners.min(self.members.len());
        let mut candidates: Vec<OwnerCandidate> = Vec::new();
        for group in &self.weight_zone_groups {
            self.push_top_scoring_members(group, key_hash, max_owners, &mut candidates);
        }
        candidates.sort_unstable_by(OwnerCandidate::cmp_best_first);
        // The best member of each zone comes first.
        let mut seen_zones = BTreeSet::new();
        let (best_per_zone, rest): (Vec<OwnerCandidate>, _) =
            candidates.into_iter().partition(|candidate| seen_zones.insert(candidate.zone_index));
        best_per_zone
            .into_iter()
            .chain(rest)
            .take(max_owners)
            .map(|candidate| candidate.member_index)
            .collect()
    }

    /// Adds the `max_owners` highest-scoring members of `group`, which share a weight and a zone, to
    /// `candidates`.
    ///
    /// Among members of equal weight, a higher hash means a higher score. So the members are ranked by hash,
    /// and the costly score is computed only for the winners.
    fn push_top_scoring_members(
        &self,
        group: &WeightZoneGroup,
        key_hash: u64,
        max_owners: usize,
        candidates: &mut Vec<OwnerCandidate>,
    ) {
        let mut best: Vec<(u64, usize)> = Vec::with_capacity(max_owners.min(group.member_indices.len()) + 1);
        for index in group.member_indices.clone() {
            let hash = murmur3_finalize(self.name_hashes[index] ^ key_hash);
            if best.len() == max_owners && best.last().is_none_or(|(lowest_hash, _)| hash <= *lowest_hash) {
                continue; // Most members do not beat the best ones so far.
            }
            let position = best.partition_point(|(other_hash, _)| *other_hash >= hash);
            best.insert(position, (hash, index));
            best.truncate(max_owners);
        }
        let to_candidate = |(hash, index)| OwnerCandidate {
            score: rendezvous_score(hash, group.weight),
            member_key_hash: hash,
            member_index: index,
            zone_index: group.zone_index,
        };
        candidates.extend(best.into_iter().map(to_candidate));
    }
}

impl Ring<NodeName> {
    /// Creates a ring of the live `members`, with the weights and zones from their `descriptions`.
    /// `unresponsive` nodes are omitted.
    #[must_use]
    pub fn from_nodes(
        members: &[Member],
        descriptions: &BTreeMap<NodeName, NodeDescription>,
        unresponsive: &UnresponsiveNodes,
    ) -> Self {
        let live_members = members.iter().filter(|member| is_responsive(member, unresponsive));
        Self::new(live_members.map(|member| {
            let NodeDescription { weight, zone, .. } =
                descriptions.get(&member.name).cloned().unwrap_or_default();
            (member.name.clone(), node_spec(&member.name, weight, zone))
        }))
    }
}

pub(crate) fn node_spec(name: &NodeName, weight: Option<u16>, zone: Option<String>) -> RingMemberSpec {
    RingMemberSpec { zone, ..RingMemberSpec::from_name(name.as_str()).with_weight(weight.unwrap_or(1)) }
}

impl Ring<Instance> {
    /// Creates a ring of the live `instances`, with their weights and zones. If none is live, uses the
    /// doubtful ones: those that were last known to be healthy, but cannot be confirmed.
    ///
    /// On a node that is cut off, only the local instances are live. For sharded data, therefore, prefer
    /// [`Directory::ring`](crate::Directory::ring), which keeps the mapping.
    #[must_use]
    pub fn from_instances<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> Self {
        Self::from_all_instances(live_or_else_doubtful_instances(instances))
    }

    /// Creates a ring of `instances`, whatever their health.
    pub(crate) fn from_all_instances<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> Self {
        Self::new(instances.into_iter().map(|instance| {
            let name = format!("{}/{}/{}", instance.node, instance.service, instance.id);
            let spec = RingMemberSpec {
                zone: instance.zone.clone(),
                ..RingMemberSpec::from_name(&name).with_weight(instance.weight)
            };
            (instance.clone(), spec)
        }))
    }
}

impl OwnerCandidate {
    /// Orders candidates by descending score, breaking ties deterministically.
    fn cmp_best_first(&self, other: &Self) -> Ordering {
        other
            .score
            .total_cmp(&self.score)
            .then(other.member_key_hash.cmp(&self.member_key_hash))
            .then(self.member_index.cmp(&other.member_index))
    }
}

/// Returns the first 64 bits of the SHA-256 hash of `bytes`.
fn hash64(bytes: &[u8]) -> u64 {
    let digest: [u8; 32] = Sha256::digest(bytes).into();
    u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8"))
}

/// Mixes the bits of `hash` with the 64-bit finaliser of `MurmurHash3`.
fn murmur3_finalize(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// Computes the weighted rendezvous score `weight / -ln(u)`, where `u` is `hash` mapped to the interval (0,
/// 1).
///
/// A member with twice the weight has the highest score twice as often. The logarithm comes from `libm`,
/// because its result is the same on every platform.
fn rendezvous_score(hash: u64, weight: f64) -> f64 {
    #[allow(clippy::cast_precision_loss)] // An `f64` holds 52 bits exactly.
    let uniform_sample = ((hash >> 12) as f64 + 0.5) / 4_503_599_627_370_496.0;
    weight / -libm::log(uniform_sample)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the members `0..nodes`, spread over `zones` zones. Every third member has weight 2.
    fn weighted_members(nodes: usize, zones: usize) -> Vec<(usize, RingMemberSpec)> {
        let member_with_spec = |node: usize| {
            let zone = (zones > 0).then(|| format!("zone {}", node % zones.max(1)));
            (
                node,
                RingMemberSpec {
                    zone,
                    ..RingMemberSpec::from_name(&format!("node-{node}"))
                        .with_weight(1 + u16::from(node.is_multiple_of(3)))
                },
            )
        };
        (0..nodes).map(member_with_spec).collect()
    }

    /// Later releases must compute the same owners, because a cluster can run several releases at once.
    #[test]
    fn key_owners_are_stable_across_releases() {
        let ring = Ring::new(weighted_members(9, 3));
        let owners: Vec<_> = (0..6).map(|key| ring.owners(format!("key {key}"), 4)).collect();
        expect_test::expect![
            "[[8, 0, 7, 3], [5, 3, 1, 8], [1, 5, 0, 8], [3, 5, 7, 4], [0, 8, 7, 6], [6, 8, 4, 3]]"
        ]
        .assert_eq(&format!("{owners:?}"));
        let unweighted_ring =
            Ring::new((0..100).map(|node| (node, RingMemberSpec::from_name(&node.to_string()))));
        let owners: Vec<_> = (0..12).map(|key| unweighted_ring.owners([key], 1)[0]).collect();
        expect_test::expect!["[19, 9, 39, 47, 84, 74, 30, 84, 43, 69, 70, 99]"]
            .assert_eq(&format!("{owners:?}"));
    }

    #[test]
    fn key_ownership_is_proportional_to_member_weight() {
        let ring = Ring::new([
            ("a", RingMemberSpec::from_name("a")),
            ("b", RingMemberSpec::from_name("b").with_weight(3)),
        ]);
        let owned_by_b = (0..4_000).filter(|key: &u32| *ring.owners(key.to_be_bytes(), 1)[0] == "b").count();
        assert!((2_900..3_100).contains(&owned_by_b), "{owned_by_b} of 4000, where 3000 are expected");
        let empty_ring = Ring::new([("a", RingMemberSpec::from_name("a").with_weight(0))]);
        assert!(empty_ring.owners("key", 3).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

        /// A new member replaces at most one owner of a key, and no other owner changes.
        #[test]
        fn a_new_member_replaces_at_most_one_owner_of_each_key(
            nodes in 1_usize..30, zones in 0_usize..5, max_owners in 1_usize..6, key: u64
        ) {
            let mut specs = weighted_members(nodes + 1, zones);
            let after = Ring::new(specs.clone());
            specs.truncate(nodes);
            let before = Ring::new(specs);
            let owners = |ring: &Ring<usize>| -> BTreeSet<usize> {
                ring.owners(key.to_be_bytes(), max_owners).into_iter().copied().collect()
            };
            let old_owners = owners(&before);
            let new_owners = owners(&after);
            prop_assert!(
                new_owners.difference(&old_owners).all(|node| *node == nodes),
                "{old_owners:?} {new_owners:?}"
            );
            prop_assert!(old_owners.difference(&new_owners).count() <= 1);
            prop_assert_eq!(new_owners.len(), max_owners.min(nodes + 1));
        }

        #[test]
        fn owners_span_as_many_zones_as_possible(
            nodes in 1_usize..30, zones in 1_usize..5, max_owners in 1_usize..6, key: u64
        ) {
            let ring = Ring::new(weighted_members(nodes, zones));
            let owner_zones: BTreeSet<_> =
                ring.owners(key.to_be_bytes(), max_owners).iter().map(|node| **node % zones).collect();
            prop_assert_eq!(owner_zones.len(), max_owners.min(zones).min(nodes));
        }
    }

    /// Checks that adding a member to a ring of N members moves about 1/N of the keys, and that the busiest
    /// member owns only slightly more keys than the mean.
    #[test]
    fn keys_are_spread_evenly() {
        for (nodes, max_load_ratio) in [(10_u32, 1.1), (100, 1.15)] {
            let ring_of_size = |nodes: u32| {
                Ring::new((0..nodes).map(|node| (node, RingMemberSpec::from_name(&format!("node-{node}")))))
            };
            let ring_before_join = ring_of_size(nodes);
            let ring_after_join = ring_of_size(nodes + 1);
            let mut loads = vec![0_u32; nodes as usize];
            let mut moved_key_count = 0;
            for key in 0..1_000 * nodes {
                let owner = |ring: &Ring<u32>| *ring.owners(key.to_be_bytes(), 1)[0];
                loads[owner(&ring_before_join) as usize] += 1;
                moved_key_count += u32::from(owner(&ring_before_join) != owner(&ring_after_join));
            }
            let peak_load_ratio = f64::from(*loads.iter().max().expect("there are nodes")) / 1_000.0;
            assert!(
                peak_load_ratio < max_load_ratio,
                "{nodes} nodes: the fullest has {peak_load_ratio} times the mean"
            );
            let moved_ratio = f64::from(moved_key_count) / 1_000.0 * f64::from(nodes + 1) / f64::from(nodes);
            assert!(
                (0.85..1.15).contains(&moved_ratio),
                "{nodes} nodes: {moved_ratio} of what a newcomer should take"
            );
        }
    }
}
