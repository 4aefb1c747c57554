//! Shared keys: a small map that any node may write, and that outlives its writers
//! (docs/protocol/shared-keys.md).
//!
//! Every participant holds the whole map, in which the newest record of each key wins. Three *keepers* publish it
//! as their own reserved keys, and a writer publishes its record until a keeper has it.

mod announcement;
mod gossiper_methods;
mod keeper;
mod map;
mod publisher;
mod readiness;
mod record;
mod saves;
mod status;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::announcement::{Announcement, Header};
use self::keeper::{KeeperRole, orphans};
use self::map::SharedMap;
use self::publisher::Publisher;
use self::readiness::{Endorsements, Readiness};
pub use self::record::SharedRecord;
use self::saves::Saves;
pub use self::status::{SharedError, SharedStatus, SharedUpdate, SharedWriteState};
use self::survey::Survey;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time};

/// The gossip intervals after which a change has reached every peer that a handover could reach.
const SETTLING_INTERVALS: u32 = 10;
/// The gossip intervals within which a cluster nearly always contacts a seed that has restarted.
const FOUNDER_WAIT_INTERVALS: u32 = 5;
const MAX_FOUNDER_WAIT: Duration = Duration::from_secs(5);

/// The program's state, which is `None` on a node that only relays the map.
pub(crate) type SharedState = Option<Box<Participant>>;

/// The state of a node that takes part in the shared map.
#[derive(Debug)]
pub(crate) struct Participant {
    map: SharedMap,
    saves: Saves,
    readiness: Readiness,
    endorsements: Endorsements,
    role: KeeperRole,
    publisher: Publisher,
    /// What the other nodes say about themselves, whatever their member state.
    peers: BTreeMap<NodeId, Announcement>,
    /// This node's unconfirmed writes (SK4).
    offers: BTreeMap<Key, SharedRecord>,
    /// The offers that a keeper may have published since the last review.
    offers_to_check: BTreeSet<Key>,
    working_keepers: Vec<NodeId>,
    is_leaving: bool,
    /// The circumstances of the last review, or `None` if an input has arrived since.
    reviewed_in: Option<Circumstances>,
    /// The last round in which a review searched for records that nobody publishes.
    searched_in_round: u64,
    live_count: usize,
    /// When this node last published a record, or gained a peer that may lack some.
    unsettled_at: Moment,
    /// Whether readers or writers may have something new to see.
    has_news: bool,
}

/// What the rules depend on, apart from the inputs that are passed to the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Circumstances {
    round: u64,
    live_count: usize,
    join_stage: JoinStage,
}

impl Participant {
    fn new(config: &Config, saved: Option<Vec<SharedRecord>>, now: Time) -> Self {
        let has_lost_map = saved.is_none();
        let mut map = SharedMap::new(config, now.wall);
        for record in saved.unwrap_or_default() {
            map.merge(&record);
            map.release(&record);
        }
        Self {
            saves: Saves::new(config.durable, map.index()),
            readiness: Readiness::new(
                !map.is_empty(),
                has_lost_map,
                now.moment + (FOUNDER_WAIT_INTERVALS * config.interval).min(MAX_FOUNDER_WAIT),
            ),
            map,
            endorsements: Endorsements::default(),
            role: KeeperRole::default(),
            publisher: Publisher::default(),
            peers: BTreeMap::new(),
            offers: BTreeMap::new(),
            offers_to_check: BTreeSet::new(),
            working_keepers: Vec::new(),
            is_leaving: false,
            reviewed_in: None,
            searched_in_round: 0,
            live_count: 0,
            unsettled_at: now.moment,
            has_news: false,
        }
    }

    /// Merges a record that a peer publishes (SK2).
    pub(crate) fn on_record(&mut self, key: Key, value: Value, now: Time) {
        if let Some(record) = SharedRecord::decode(key, value) {
            self.merge(&record, now);
        }
    }

    /// Merges the map that another node has saved. Only holders save, so this node becomes one too (SK5).
    fn merge_saved(&mut self, records: &[SharedRecord], now: Time) {
        for record in records.iter().filter(|record| record.is_plausible(now.wall)) {
            self.readiness.on_saved_map();
            self.merge(record, now);
        }
    }

    fn merge(&mut self, record: &SharedRecord, now: Time) {
        self.reviewed_in = None;
        // A repeated deletion may be waiting for a keeper to publish a tombstone that this node already has.
        self.has_news |= record.is_deleted();
        if self.offers.contains_key(record.key()) {
            self.offers_to_check.insert(record.key().clone());
        }
        if record.is_plausible(now.wall) && self.map.merge(record) {
            self.has_news = true;
            // Only a holder saves, because a saved part of the map would pass for all of it after a restart.
            let is_queued = self.saves.queue(record.key());
            if !is_queued || !self.readiness.is_holder() {
                self.release(record);
            }
        }
    }

    /// Reads again what the peer `id` says about itself.
    pub(crate) fn on_announcement(&mut self, cluster: &Cluster, id: NodeId) {
        self.forget_node(id);
        self.peers.extend(cluster.endpoint(id).map(|endpoint| (id, Announcement::read(endpoint.replica()))));
    }

    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.peers.remove(&id);
        self.reviewed_in = None;
    }

    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.publisher.next_deadline().into_iter().chain(self.readiness.founder_waits_until).min()
    }

    /// Returns the record that a write of `key` has to beat.
    fn newest(&self, key: &Key) -> Option<&SharedRecord> {
        self.map.get(key).max(self.saves.staged.get(key))
    }

    /// Accepts all of this node's `records` or none. They take effect together, once they are saved (SK1, SK5).
    fn write(&mut self, records: &[SharedRecord]) -> Result<(), SharedError> {
        if self.saves.is_failing() && !records.is_empty() {
            return Err(SharedError::Disk);
        }
        self.map.check_capacity(records, &self.saves.staged)?;
        for record in records {
            if self.saves.has_disk {
                self.saves.staged.insert(record.key().clone(), record.clone());
            } else {
                self.commit(record);
            }
        }
        Ok(())
    }

    fn commit(&mut self, record: &SharedRecord) {
        self.map.merge(record);
        self.map.release(record);
        self.readiness.on_own_write();
        self.offer(record);
    }

    fn offer(&mut self, record: &SharedRecord) {
        self.offers.insert(record.key().clone(), record.clone());
        self.offers_to_check.insert(record.key().clone());
        self.publisher.queue(record.key());
        self.reviewed_in = None;
        self.has_news = true;
    }

    /// Lets a merged record into this node's copy. A leaving node's copy takes no more (SK7).
    fn release(&mut self, record: &SharedRecord) {
        if !self.is_leaving {
            self.map.release(record);
            if self.role.is_keeper() {
                self.publisher.queue(record.key());
            }
        }
    }

    fn on_save_finished(&mut self, is_saved: bool, retry_at: Moment) {
        self.reviewed_in = None;
        self.has_news = true;
        let Some(save) = self.saves.finish(is_saved, retry_at) else { return };
        for record in &save.merged {
            self.release(record);
        }
        for record in &save.written {
            self.commit(record);
        }
    }

    /// Decides this node's readiness and role, and which of its writes are confirmed.
    fn review(&mut self, survey: &Survey<'_>, config: &Config, now: Moment) {
        self.has_news |= self.saves.check_for_hang(now);
        self.has_news |= self.readiness.founder_waits_until.take_if(|until| *until <= now).is_some();
        self.has_news |= self.readiness.review(survey, &self.map, self.role.is_keeper());
        self.endorsements.review(survey, &self.map, self.readiness.is_holder());
        let round = survey.cluster.round();
        if std::mem::replace(&mut self.searched_in_round, round) != round {
            self.role.find_orphan(survey, &self.map, now);
            // A node that cannot save is no keeper, but the keepers need its records to be endorsed.
            if self.saves.is_failing() {
                for record in orphans(survey, &self.map).cloned().collect::<Vec<_>>() {
                    self.offer(&record);
                }
            }
        }
        let header = self.header(now);
        let is_able = self.is_able(now);
        if self.role.review(survey, &self.map, header, self.readiness.is_holder(), is_able, now) {
            self.publisher.on_role_change(&self.map, now + config.interval / 20);
        }
        self.confirm_offers(survey);
        self.has_news |= survey.live.is_empty() && self.live_count > 0;
        if std::mem::replace(&mut self.live_count, survey.live.len()) < self.live_count {
            self.unsettled_at = now;
        }
    }

    /// Withdraws the offers that another working keeper publishes (SK5).
    fn confirm_offers(&mut self, survey: &Survey<'_>) {
        let working_keepers: Vec<_> = survey.working_keepers().map(|keeper| keeper.id).collect();
        if working_keepers != self.working_keepers {
            self.working_keepers = working_keepers;
            self.offers_to_check = self.offers.keys().cloned().collect();
            self.has_news = true;
        }
        for key in std::mem::take(&mut self.offers_to_check) {
            self.has_news = true;
            if self.offers.get(&key).is_some_and(|offer| self.is_kept_by_peer(survey.cluster, offer)) {
                self.offers.remove(&key);
                self.publisher.queue(&key);
            }
        }
    }

    fn is_kept_by_peer(&self, cluster: &Cluster, record: &SharedRecord) -> bool {
        let mut keepers = self.working_keepers.iter().filter_map(|&id| cluster.endpoint(id));
        keepers.any(|keeper| record.is_published_in(keeper.replica()))
    }

    fn write_state(&self, cluster: &Cluster, record: &SharedRecord) -> SharedWriteState {
        let is_offered = self.offers.get(record.key()) >= Some(record);
        let is_staged = self.saves.staged.get(record.key()) >= Some(record);
        if is_offered && !self.is_kept_by_peer(cluster, record) {
            SharedWriteState::Unconfirmed
        } else if is_staged && !is_offered {
            SharedWriteState::Saving
        } else if self.map.get(record.key()) >= Some(record) {
            SharedWriteState::Confirmed
        } else {
            SharedWriteState::Failed
        }
    }

    /// Returns whether this node can save and publish the whole map.
    fn is_able(&self, now: Moment) -> bool {
        !self.saves.is_failing() && !self.map.is_overgrown() && !self.publisher.is_blocked(now)
    }

    fn header(&self, now: Moment) -> Header {
        Header {
            has_disk: self.saves.has_disk,
            is_keeper: self.role.is_keeper(),
            is_available: !self.is_leaving && self.is_able(now),
            has_lost_map: self.readiness.has_lost_map(),
        }
    }

    /// Returns whether a live peer may still need a record from this node (SK7).
    fn needs_handover(&self, survey: &Survey<'_>, now: Moment) -> bool {
        let is_unsettled = now.since(self.unsettled_at) < SETTLING_INTERVALS * survey.interval
            || survey.live.iter().any(|peer| !peer.is_holder);
        (self.role.is_keeper() || !self.offers.is_empty()) && is_unsettled || !self.saves.staged.is_empty()
    }

    /// Returns the number of keys with a write of this node that is being saved or offered.
    fn unconfirmed_count(&self) -> usize {
        self.offers.len() + self.saves.staged.keys().filter(|key| !self.offers.contains_key(*key)).count()
    }
}
