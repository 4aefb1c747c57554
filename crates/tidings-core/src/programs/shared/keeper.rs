//! Decides when a node volunteers as a keeper, and when it resigns (SK3 and SK4).

use super::SharedRecord;
use super::announcement::Header;
use super::map::SharedMap;
use super::survey::Survey;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::types::time::Moment;

pub(super) const KEEPER_COUNT: usize = 3;
/// The gossip intervals that a group of volunteers has for its claims, before the next group's turn.
const STEP_INTERVALS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct KeeperRole {
    is_keeper: bool,
    /// Since when there have been too few keepers.
    vacant_since: Option<Moment>,
    /// A record that no live node publishes, and since when this node has known that.
    orphan: Option<(SharedRecord, Moment)>,
    /// The records that the better keepers must publish before this one resigns.
    surplus: Option<Vec<SharedRecord>>,
}

impl KeeperRole {
    pub(super) fn is_keeper(&self) -> bool {
        self.is_keeper
    }

    /// Returns whether the role has changed.
    pub(super) fn review(
        &mut self,
        survey: &Survey<'_>,
        map: &SharedMap,
        header: Header,
        is_holder: bool,
        is_able: bool,
        now: Moment,
    ) -> bool {
        let was_keeper = self.is_keeper;
        let is_wanted = is_holder || survey.holders().next().is_some();
        if !is_able || !is_wanted {
            *self = Self::default();
        } else if header.is_available && was_keeper {
            self.is_keeper = !self.may_resign(survey, map, header);
        } else if header.is_available && survey.join_stage != JoinStage::Joining && !survey.live.is_empty() {
            self.orphan.take_if(|(record, _)| !is_holder || !is_orphan(survey, record));
            if self.is_own_turn(survey, header, now) {
                *self = Self { is_keeper: true, ..Self::default() };
            }
        }
        self.is_keeper != was_keeper
    }

    /// Searches the map for a record that nobody publishes, unless one is known.
    pub(super) fn find_orphan(&mut self, survey: &Survey<'_>, map: &SharedMap, now: Moment) {
        if !self.is_keeper && self.orphan.is_none() {
            self.orphan = orphans(survey, map).next().map(|record| (record.clone(), now));
        }
    }

    fn is_own_turn(&mut self, survey: &Survey<'_>, header: Header, now: Moment) -> bool {
        let rank = header.rank(survey.cluster.local_id());
        let available = survey.live.iter().filter(|peer| peer.header.is_available);
        // A leaving keeper counts until it has gone. Otherwise a stopping cluster would pass the role to every node.
        let keeper_count = survey.keepers().count();
        let ahead_count =
            available.filter(|peer| !peer.header.is_keeper && peer.header.rank(peer.id) < rank).count();
        self.vacant_since = (keeper_count < KEEPER_COUNT).then(|| self.vacant_since.unwrap_or(now));
        // A copy that is still arriving may contain the record.
        self.orphan.take_if(|_| keeper_count == 0 || survey.keepers().any(|keeper| keeper.seal.is_none()));
        let has_waited =
            |since, steps: u32| now.since(since) >= (STEP_INTERVALS * survey.interval).saturating_mul(steps);
        let vacancy_steps = u32::try_from((keeper_count + ahead_count) / KEEPER_COUNT).unwrap_or(u32::MAX);
        let repair_steps = ahead_count.checked_ilog2().map_or(1, |log| log + 2);
        self.vacant_since.is_some_and(|since| has_waited(since, vacancy_steps))
            || self.orphan.as_ref().is_some_and(|(_, since)| has_waited(*since, repair_steps))
    }

    fn may_resign(&mut self, survey: &Survey<'_>, map: &SharedMap, header: Header) -> bool {
        let rank = header.rank(survey.cluster.local_id());
        let better: Vec<_> =
            survey.working_keepers().filter(|keeper| keeper.header.rank(keeper.id) < rank).collect();
        if better.len() < KEEPER_COUNT {
            self.surplus = None;
            return false;
        }
        let owed = self.surplus.get_or_insert_with(|| map.records().cloned().collect());
        let is_kept = |record: &mut SharedRecord| {
            better.iter().filter(|keeper| record.is_published_in(keeper.replica)).count() >= KEEPER_COUNT
        };
        while owed.pop_if(is_kept).is_some() {}
        owed.is_empty()
    }
}

/// Returns the records that no live node publishes, once the keepers' copies have arrived. This costs little if a
/// keeper has the same map.
pub(super) fn orphans<'a>(survey: &Survey<'_>, map: &'a SharedMap) -> impl Iterator<Item = &'a SharedRecord> {
    let keepers: Vec<_> = survey.keepers().collect();
    let may_lack_records = !keepers.is_empty()
        && keepers.iter().all(|keeper| keeper.seal.is_some_and(|seal| seal.checksum != map.checksum));
    let records = may_lack_records.then(|| map.records()).into_iter().flatten();
    records.filter(move |record| {
        !keepers.iter().any(|keeper| record.is_published_in(keeper.replica)) && is_orphan(survey, record)
    })
}

fn is_orphan(survey: &Survey<'_>, record: &SharedRecord) -> bool {
    !record.is_published_in(survey.cluster.own_endpoint().replica())
        && !survey.live.iter().any(|peer| record.is_published_in(peer.replica))
}
