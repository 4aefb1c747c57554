//! Which members own a key: rendezvous hashing with weights and zones.
//!
//! Each member has a score for each key, and the members with the highest scores own the key. So a new member takes
//! keys from the others, and the keys of a member that goes are left to the others. No other key moves.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sha2::{Digest as _, Sha256};
use tidings_core::{Member, NodeName, UnresponsiveNodes};

use crate::description::NodeDescription;
use crate::instance::{Instance, is_responsive, usable_instances};

/// Says which members own a key. Two nodes that know the same members find the same owners, on every platform and in
/// every later release.
///
/// ```
/// use tidings_services::{Ring, Share};
///
/// let ring = Ring::new(["ann", "bob", "cid"].map(|name| (name, Share::named(name))));
/// assert_eq!(ring.owners("user/7", 2), [&"cid", &"bob"]);
/// ```
#[derive(Debug, Clone)]
pub struct Ring<M> {
    /// The members, with those of one class next to each other, and the hash of each member's name.
    members: Vec<M>,
    name_hashes: Vec<u64>,
    classes: Vec<MemberClass>,
}

/// What a [`Ring`] knows of a member: its id, its weight and its zone.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingMemberSpec {
    /// A hash of the member's name, which identifies it.
    pub id: u64,
    /// How many keys it owns, in proportion to the weights of the others. A member of weight 0 owns none.
    pub weight: u16,
    /// Its failure domain: a rack, a site, or a zone of a cloud.
    pub zone: Option<String>,
}

/// The members that have the same weight and the same zone.
#[derive(Debug, Clone)]
struct MemberClass {
    indices: Range<usize>,
    weight: f64,
    /// The number of the zone.
    zone_index: usize,
}

/// A member that may own a key.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    score: f64,
    hash: u64,
    member_index: usize,
    zone_index: usize,
}

impl RingMemberSpec {
    /// A member with this name, of weight 1, without a zone.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self { id: hash64(name.as_bytes()), weight: 1, zone: None }
    }

    /// The same member with another weight.
    #[must_use]
    pub fn with_weight(self, weight: u16) -> Self {
        Self { weight, ..self }
    }

    /// The same member in `zone`.
    #[must_use]
    pub fn with_zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }
}

impl<M> Ring<M> {
    /// A ring of these members. Members of weight 0 are left out.
    #[must_use]
    pub fn new(members: impl IntoIterator<Item = (M, RingMemberSpec)>) -> Self {
        let mut members: Vec<_> = members.into_iter().filter(|(_, share)| share.weight > 0).collect();
        let order = |share: &RingMemberSpec| (share.zone.clone(), share.weight, share.id);
        members.sort_by_cached_key(|(_, share)| order(share));
        let zones: BTreeSet<_> = members.iter().map(|(_, share)| share.zone.clone()).collect();
        let zones: BTreeMap<_, _> = zones.into_iter().zip(0..).collect();
        let mut classes: Vec<MemberClass> = Vec::new();
        for (place, (_, share)) in members.iter().enumerate() {
            let weight = f64::from(share.weight);
            let zone = zones[&share.zone];
            match classes.last_mut() {
                #[allow(clippy::float_cmp)] // Weights are whole numbers.
                Some(class) if (class.weight, class.zone_index) == (weight, zone) => {
                    class.indices.end = place + 1;
                }
                _ => classes.push(MemberClass { indices: place..place + 1, weight, zone_index: zone }),
            }
        }
        let (members, shares): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        Self { members, name_hashes: shares.iter().map(|share: &RingMemberSpec| share.id).collect(), classes }
    }

    /// The members that own `key`, the first owner first: `most` of them, or all if there are fewer. They are in as
    /// many different zones as possible, so that copies of the key survive the loss of a zone.
    #[must_use]
    pub fn owners(&self, key: impl AsRef<[u8]>, most: usize) -> Vec<&M> {
        self.owner_indices(key.as_ref(), most).into_iter().map(|place| &self.members[place]).collect()
    }

    /// The members.
    #[must_use]
    pub fn members(&self) -> &[M] {
        &self.members
    }

    /// The weight of the member at `place`.
    pub(crate) fn weight_at(&self, place: usize) -> f64 {
        let class = self.classes.iter().find(|class| class.indices.contains(&place));
        class.map_or(0.0, |class| class.weight)
    }

    /// The places of the owners of `key` among the members.
    pub(crate) fn owner_indices(&self, key: &[u8], most: usize) -> Vec<usize> {
        let key = hash64(key);
        let most = most.min(self.members.len());
        let mut all: Vec<Candidate> = Vec::new();
        for class in &self.classes {
            self.push_best_candidates(class, key, most, &mut all);
        }
        all.sort_unstable_by(Candidate::cmp_best_first);
        // The best member of each zone comes first.
        let mut seen = BTreeSet::new();
        let (first, rest): (Vec<Candidate>, _) =
            all.into_iter().partition(|candidate| seen.insert(candidate.zone_index));
        first.into_iter().chain(rest).take(most).map(|candidate| candidate.member_index).collect()
    }

    /// Adds the best `most` members of a class. Among members of one weight, a higher hash has a higher score. So only
    /// the best ones need a logarithm.
    fn push_best_candidates(&self, class: &MemberClass, key: u64, most: usize, all: &mut Vec<Candidate>) {
        let mut best: Vec<(u64, usize)> = Vec::with_capacity(most.min(class.indices.len()) + 1);
        for place in class.indices.clone() {
            let hash = murmur3_finalize(self.name_hashes[place] ^ key);
            if best.len() == most && best.last().is_none_or(|(least, _)| hash <= *least) {
                continue; // This is the usual case.
            }
            let at = best.partition_point(|(other, _)| *other >= hash);
            best.insert(at, (hash, place));
            best.truncate(most);
        }
        let candidate = |(hash, place)| Candidate {
            score: rendezvous_score(hash, class.weight),
            hash,
            member_index: place,
            zone_index: class.zone_index,
        };
        all.extend(best.into_iter().map(candidate));
    }
}

impl Ring<NodeName> {
    /// A ring of the live nodes, with the weights and zones that `about` has of them. The nodes in `silence` are left
    /// out, since they do not answer.
    #[must_use]
    pub fn from_nodes(
        members: &[Member],
        about: &BTreeMap<NodeName, NodeDescription>,
        silence: &UnresponsiveNodes,
    ) -> Self {
        let live = members.iter().filter(|member| is_responsive(member, silence));
        Self::new(live.map(|member| {
            let NodeDescription { weight, zone, .. } = about.get(&member.name).cloned().unwrap_or_default();
            let share = RingMemberSpec {
                zone,
                ..RingMemberSpec::from_name(member.name.as_str()).with_weight(weight.unwrap_or(1))
            };
            (member.name.clone(), share)
        }))
    }
}

impl Ring<Instance> {
    /// A ring of the live ones of `instances`, or of the doubtful ones if none is live, with their weights and zones.
    #[must_use]
    pub fn from_instances<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> Self {
        Self::new(usable_instances(instances).map(|instance| {
            let name = format!("{}/{}/{}", instance.node, instance.service, instance.id);
            let share = RingMemberSpec {
                zone: instance.zone.clone(),
                ..RingMemberSpec::from_name(&name).with_weight(instance.weight)
            };
            (instance.clone(), share)
        }))
    }
}

impl Candidate {
    /// Sorts the best candidate first.
    fn cmp_best_first(&self, other: &Self) -> Ordering {
        other
            .score
            .total_cmp(&self.score)
            .then(other.hash.cmp(&self.hash))
            .then(self.member_index.cmp(&other.member_index))
    }
}

/// The first 64 bits of SHA-256.
fn hash64(bytes: &[u8]) -> u64 {
    let digest: [u8; 32] = Sha256::digest(bytes).into();
    u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8"))
}

/// Spreads each bit of `x` over all bits. This is the last step of `MurmurHash3`.
fn murmur3_finalize(mut x: u64) -> u64 {
    x = (x ^ (x >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    x = (x ^ (x >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    x ^ (x >> 33)
}

/// The score of a member with this `hash` and `weight`. A member with twice the weight has the highest score twice as
/// often. The logarithm is that of `libm`, which is the same on every platform.
fn rendezvous_score(hash: u64, weight: f64) -> f64 {
    #[allow(clippy::cast_precision_loss)] // 52 bits fit.
    let part = ((hash >> 12) as f64 + 0.5) / 4_503_599_627_370_496.0;
    weight / -libm::log(part)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The members `0..nodes`, spread over `zones` zones. Every third one has twice the weight.
    fn shares(nodes: usize, zones: usize) -> Vec<(usize, RingMemberSpec)> {
        let share = |node: usize| {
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
        (0..nodes).map(share).collect()
    }

    /// Later releases have to find the same owners.
    #[test]
    fn owners_stay_what_they_are() {
        let ring = Ring::new(shares(9, 3));
        let owners: Vec<_> = (0..6).map(|key| ring.owners(format!("key {key}"), 4)).collect();
        expect_test::expect![
            "[[8, 0, 7, 3], [5, 3, 1, 8], [1, 5, 0, 8], [3, 5, 7, 4], [0, 8, 7, 6], [6, 8, 4, 3]]"
        ]
        .assert_eq(&format!("{owners:?}"));
        let plain = Ring::new((0..100).map(|node| (node, RingMemberSpec::from_name(&node.to_string()))));
        let owners: Vec<_> = (0..12).map(|key| plain.owners([key], 1)[0]).collect();
        expect_test::expect!["[19, 9, 39, 47, 84, 74, 30, 84, 43, 69, 70, 99]"]
            .assert_eq(&format!("{owners:?}"));
    }

    #[test]
    fn members_own_by_weight() {
        let ring = Ring::new([
            ("a", RingMemberSpec::from_name("a")),
            ("b", RingMemberSpec::from_name("b").with_weight(3)),
        ]);
        let of_b = (0..4_000).filter(|key: &u32| *ring.owners(key.to_be_bytes(), 1)[0] == "b").count();
        assert!((2_900..3_100).contains(&of_b), "{of_b} of 4000, where 3000 are expected");
        let none = Ring::new([("a", RingMemberSpec::from_name("a").with_weight(0))]);
        assert!(none.owners("key", 3).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

        /// A new member takes the place of at most one owner of a key. No other owner changes.
        #[test]
        fn a_newcomer_takes_from_one(nodes in 1_usize..30, zones in 0_usize..5, most in 1_usize..6, key: u64) {
            let mut shares = shares(nodes + 1, zones);
            let after = Ring::new(shares.clone());
            shares.truncate(nodes);
            let before = Ring::new(shares);
            let owners = |ring: &Ring<usize>| -> BTreeSet<usize> {
                ring.owners(key.to_be_bytes(), most).into_iter().copied().collect()
            };
            let old = owners(&before);
            let new = owners(&after);
            prop_assert!(new.difference(&old).all(|node| *node == nodes), "{old:?} {new:?}");
            prop_assert!(old.difference(&new).count() <= 1);
            prop_assert_eq!(new.len(), most.min(nodes + 1));
        }

        /// The owners of a key are in as many zones as possible.
        #[test]
        fn copies_are_in_different_zones(nodes in 1_usize..30, zones in 1_usize..5, most in 1_usize..6, key: u64) {
            let ring = Ring::new(shares(nodes, zones));
            let found: BTreeSet<_> = ring.owners(key.to_be_bytes(), most).iter().map(|node| **node % zones).collect();
            prop_assert_eq!(found.len(), most.min(zones).min(nodes));
        }
    }

    /// A new member gets about one key in N. The member with the most keys has little more than the mean.
    #[test]
    fn keys_are_spread_evenly() {
        for (nodes, most) in [(10_u32, 1.1), (100, 1.15)] {
            let ring = |nodes: u32| {
                Ring::new((0..nodes).map(|node| (node, RingMemberSpec::from_name(&format!("node-{node}")))))
            };
            let before = ring(nodes);
            let after = ring(nodes + 1);
            let mut loads = vec![0_u32; nodes as usize];
            let mut moved = 0;
            for key in 0..1_000 * nodes {
                let owner = |ring: &Ring<u32>| *ring.owners(key.to_be_bytes(), 1)[0];
                loads[owner(&before) as usize] += 1;
                moved += u32::from(owner(&before) != owner(&after));
            }
            let fullest = f64::from(*loads.iter().max().expect("there are nodes")) / 1_000.0;
            assert!(fullest < most, "{nodes} nodes: the fullest has {fullest} times the mean");
            let share = f64::from(moved) / 1_000.0 * f64::from(nodes + 1) / f64::from(nodes);
            assert!((0.85..1.15).contains(&share), "{nodes} nodes: {share} of what a newcomer should take");
        }
    }
}
