//! Shared keys: a map that any node may write, and that outlives its writers (docs/protocol/shared-keys.md).
//!
//! Every participant holds the whole store, in which the newest entry of each name wins. A writer offers its records
//! through gossip, and pushes them to two peers for confirmation. Anti-entropy over a hash tree repairs the rest.

mod announcement;
mod anti_entropy;
mod claims;
mod confirmations;
mod draft;
mod gossiper_methods;
mod history;
mod merges;
mod offers;
mod page_fetch;
mod page_server;
mod pull;
mod readiness;
mod receive;
mod saves;
mod sources;
mod status;
mod step;
mod survey;
#[cfg(test)]
mod tests;
mod watermark;
mod write_methods;
mod write_order;

use std::collections::BTreeMap;
use std::time::Duration;

use self::announcement::{Announcement, Header};
use self::anti_entropy::AntiEntropy;
use self::confirmations::{Confirmations, Write};
pub use self::history::{SharedChange, SharedHistory};
use self::merges::{CompletedPull, Merge, Merges, Origin, SLICE_LEN};
use self::offers::Offers;
use self::page_server::PageServer;
use self::readiness::Readiness;
use self::saves::Saves;
pub use self::saves::SharedSave;
pub use self::status::{SharedStatus, SharedUpdate, SharedWriteId, SharedWriteState};
use self::survey::{Peer, Survey};
use self::watermark::Watermark;
use self::write_order::WriteOrder;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::protocol::transfer::reassembly::Reassembly;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::contact::ContactState;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::shared::batch::MAX_OFFER_BYTES;
use crate::types::shared::entry::SharedEntry;
use crate::types::shared::record::SharedRecord;
use crate::types::shared::store::{MAX_NAMED_TOMBSTONES, SharedStore};
use crate::types::time::{Moment, Time};
use crate::types::version::Version;
use crate::wire::store_message::WriteRange;

/// The gossip intervals within which a cluster nearly always contacts a seed that has restarted.
const FOUNDER_WAIT_INTERVALS: u32 = 5;
const MAX_FOUNDER_WAIT: Duration = Duration::from_secs(5);
const MAX_OWED_RECEIPTS: usize = 1_024;

/// The program's state, which is `None` on a node that only relays offers.
pub(crate) type SharedState = Option<Box<Participant>>;

/// The state of a node that takes part in the shared keys.
#[derive(Debug)]
pub(crate) struct Participant {
    store: SharedStore,
    merges: Merges,
    /// When to continue a large merge or a compaction.
    next_slice_at: Option<Moment>,
    is_compacting: bool,
    pub max_named_tombstones: usize,
    saves: Saves,
    readiness: Readiness,
    confirmations: Confirmations,
    offers: Offers,
    /// The records that this node has written during the current call, in groups that have to arrive together.
    unoffered: Vec<Vec<SharedRecord>>,
    /// Whether it has also made a write that is too large for an offer.
    has_large_write: bool,
    watermark: Watermark,
    order: WriteOrder,
    /// The offers that have arrived during the current call.
    arrivals: Vec<SharedEntry>,
    /// The pushes of which pieces are missing, by sender and checksum.
    pushes: BTreeMap<(NodeId, u32), Reassembly>,
    /// The receipts to send, each once the disk has reached its mark.
    owed_receipts: Vec<(NodeId, WriteRange, u64)>,
    anti_entropy: AntiEntropy,
    server: PageServer,
    /// What the other nodes say about themselves, whatever their member state.
    peers: BTreeMap<NodeId, Announcement>,
    survey: Survey,
    contacts: Vec<Peer>,
    has_stale_survey: bool,
    /// The circumstances of the last review, or `None` if the next call needs one.
    reviewed_in: Option<Circumstances>,
    /// The round of the last periodic work.
    round: u64,
    /// The digest in this node's header, and when it may change again.
    published_digest: (Option<u64>, Moment),
    is_leaving: bool,
    /// When the store last changed, or this node gained a peer that may lack some of it.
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
    contact: ContactState,
}

impl Participant {
    fn new(config: &Config, id: NodeId, saved: Option<SharedStore>, random: u64, now: Time) -> Self {
        let has_lost_map = saved.is_none();
        let mut store = saved.unwrap_or_default();
        store.count_indexes_from(now.wall);
        let founder_wait = (FOUNDER_WAIT_INTERVALS * config.interval).min(MAX_FOUNDER_WAIT);
        Self {
            readiness: Readiness::new(!store.is_empty(), has_lost_map, now.moment + founder_wait),
            watermark: Watermark::new(id, now.moment),
            merges: Merges::new(now.wall, &store),
            store,
            next_slice_at: None,
            is_compacting: false,
            max_named_tombstones: MAX_NAMED_TOMBSTONES,
            saves: Saves::new(config.durable),
            confirmations: Confirmations::new(random),
            offers: Offers::new(now.moment),
            unoffered: Vec::new(),
            has_large_write: false,
            order: WriteOrder::default(),
            arrivals: Vec::new(),
            pushes: BTreeMap::new(),
            owed_receipts: Vec::new(),
            anti_entropy: AntiEntropy::default(),
            server: PageServer::default(),
            peers: BTreeMap::new(),
            survey: Survey::default(),
            contacts: Vec::new(),
            has_stale_survey: false,
            reviewed_in: None,
            round: 0,
            published_digest: (None, now.moment),
            is_leaving: false,
            unsettled_at: now.moment,
            has_news: true,
        }
    }

    /// Takes in a record that the peer `id` offers (SK4).
    pub(crate) fn on_record(&mut self, id: NodeId, key: Key, value: Value) {
        self.arrivals.extend(SharedRecord::decode(key, value).map(SharedEntry::from));
        self.order.unmerged.insert(id);
    }

    /// Checks whether the applied `delta` shows that offers have come and gone since this node was at `previous`.
    pub(crate) fn on_delta(&mut self, cluster: &Cluster, previous: DigestEntry, delta: &Delta, now: Moment) {
        // Any other node has yet to pull the whole store.
        if !self.readiness.is_ready_holder() {
            return;
        }
        let is_same_run = previous.generation == delta.generation;
        let seen = if is_same_run { previous.max } else { Version(0) };
        let has_expired_offer = delta.entries.iter().any(|(key, entry)| {
            entry.value.is_none()
                && entry.version > seen
                && key.as_str().starts_with(Key::SHARED_RECORD_PREFIX)
        });
        let may_have_collected_offer = is_same_run
            && delta.gc > seen
            && self.peers.get(&delta.owner).is_some_and(|peer| peer.mark.is_some());
        if (has_expired_offer || may_have_collected_offer)
            && let Some(endpoint) = cluster.endpoint(delta.owner)
        {
            let mut publications = endpoint.replica().entries_with_prefix(Key::PUBLICATION_PREFIX);
            self.order.on_missed_offer(
                delta.owner,
                publications.any(|(_, entry)| entry.value.is_some()),
                now,
            );
        }
    }

    pub(crate) fn on_marker(&mut self, id: NodeId, marker: Option<&Value>) {
        self.order.on_marker(id, marker);
    }

    pub(crate) fn on_publication(&mut self, id: NodeId) {
        self.order.on_message(id);
    }

    /// Returns the stamp that this node's messages carry.
    pub(crate) fn own_watermark(&self) -> u64 {
        self.watermark.latest(&self.store)
    }

    /// Returns the watermark up to which the store has the writes of the peer `id`, or `None` if it may lack any.
    pub(crate) fn written_through(&self, id: NodeId) -> Option<u64> {
        self.order.written_through(id, &self.store)
    }

    /// Reads again what the peer `id` says about itself.
    pub(crate) fn on_announcement(&mut self, cluster: &Cluster, id: NodeId) {
        self.has_stale_survey = true;
        let Some(endpoint) = cluster.endpoint(id) else { return };
        let announcement = Announcement::read(endpoint.replica());
        self.peers.insert(id, announcement);
        if announcement.header.is_none() {
            self.reviewed_in = None;
            self.has_news = true;
        }
    }

    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.peers.remove(&id);
        self.readiness.pulled_holders.remove(&id);
        self.order.forget_node(id);
        self.has_stale_survey = true;
    }

    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        let deadlines = [
            self.next_slice_at,
            self.readiness.founder_waits_until,
            self.confirmations.next_deadline(),
            self.anti_entropy.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns this node's writes that have not taken effect yet.
    fn pending_writes(&self) -> impl Iterator<Item = &Write> {
        self.merges.own_writes().chain(&self.saves.staged)
    }

    /// Does the merges that are small enough for any call.
    fn merge_small(&mut self, now: Time) {
        if !self.arrivals.is_empty() {
            self.merges.push(std::mem::take(&mut self.arrivals), Origin::Other);
        }
        let mut budget = SLICE_LEN;
        while let Some(remaining) = self.merges.next_len().and_then(|len| budget.checked_sub(len)) {
            budget = remaining;
            self.advance_merge(now);
        }
        if self.merges.is_idle() {
            self.order.unmerged.clear();
        }
    }

    /// Does one slice of a large merge or of a compaction. Only timers call this, so that a burst of messages does
    /// not take one slice each.
    pub(crate) fn run_slice(&mut self, now: Time) {
        if self.next_slice_at.take_if(|at| *at <= now.moment).is_none() {
            return;
        }
        self.has_news = true;
        if !self.merges.is_idle() {
            return self.advance_merge(now);
        }
        let excess = self.store.named_tombstone_count().saturating_sub(self.max_named_tombstones / 2);
        for _ in 0..excess.min(SLICE_LEN) {
            self.store.compact_oldest_tombstone();
        }
        self.is_compacting = excess > SLICE_LEN;
    }

    fn advance_merge(&mut self, now: Time) {
        let Some(merge) = self.merges.advance(&mut self.store, &mut self.saves, now.wall) else { return };
        let Merge { origin, has_changed_store, has_refused_entry, is_too_large, .. } = merge;
        if has_changed_store {
            self.unsettled_at = now.moment;
            self.has_news = true;
        }
        if !self.readiness.is_ready_holder() {
            self.reviewed_in = None;
        }
        match origin {
            Origin::Own(writes) => self.on_writes_applied(writes),
            Origin::Pull(pull) if is_too_large => {
                self.anti_entropy.sources.on_refused(
                    pull.source,
                    pull.digest,
                    self.store.digest(),
                    now.moment,
                );
                // A holder has to serve what it has, or nobody could delete keys.
                self.readiness.has_whole_copy |= pull.is_whole && self.readiness.is_holder();
                self.has_news = true;
            }
            _ if is_too_large || has_refused_entry => {}
            Origin::Pull(pull) => self.on_pull_merged(pull, has_changed_store),
            Origin::Push { writer, writes } => self.owe_receipt(writer, writes),
            Origin::Other | Origin::Watermark { .. } => {}
        }
    }

    fn on_pull_merged(&mut self, pull: CompletedPull, has_changed_store: bool) {
        self.anti_entropy.has_change_to_announce |= has_changed_store;
        self.readiness.has_whole_copy |= pull.is_whole;
        // Any other node has to keep pulling until its source is ready.
        if self.readiness.is_holder()
            && !self.readiness.is_ready()
            && let Some(source) = self.survey.holders().find(|holder| holder.id == pull.source)
        {
            self.readiness.pulled_holders.insert(source.id, source.generation);
        }
        self.has_news |= self.order.on_pull_merged(&pull);
        self.retain_refusals(|id| id != pull.source);
        if let Some(writes) = pull.receipt {
            self.owe_receipt(pull.source, writes);
        }
    }

    fn retain_refusals(&mut self, counts: impl Fn(NodeId) -> bool) {
        let was_overgrown = self.is_overgrown();
        self.anti_entropy.sources.retain_refusals(counts);
        self.has_news |= was_overgrown != self.is_overgrown();
    }

    fn is_overgrown(&self) -> bool {
        self.anti_entropy.sources.has_refusals()
    }

    /// Spreads the writes that have just taken effect by anti-entropy, because gossip does not carry them.
    fn on_unoffered_write(&mut self, own_name: &NodeName, is_large: bool, now: Time) {
        self.anti_entropy.has_change_to_announce = true;
        let watermark = self.watermark.raise(own_name, &self.store, now.wall);
        // Small writes exceed the offers' pace only under load, when another save would slow the next one down.
        self.merges.push(vec![watermark.into()], Origin::Watermark { needs_save: is_large });
        self.merge_small(now);
    }

    fn on_writes_applied(&mut self, writes: Vec<Write>) {
        let batches = || writes.iter().map(|write| &write.batch);
        let len: usize = batches().map(|batch| batch.encoded_len).sum();
        if len > MAX_OFFER_BYTES || batches().any(|batch| batch.is_large) {
            self.has_large_write = true;
        } else if len > 0 {
            self.unoffered.push(batches().flat_map(|batch| batch.records().cloned()).collect());
        }
        if len > 0 {
            self.readiness.on_own_write();
        }
        for write in writes {
            self.confirmations.on_applied(write);
        }
        self.has_news = true;
    }

    fn on_save_finished(&mut self, is_saved: bool, retry_at: Moment) {
        if self.saves.is_failing() || !is_saved {
            self.reviewed_in = None;
            self.has_news = true;
        }
        let writes = self.saves.finish(is_saved, retry_at);
        if writes.is_empty() {
            return;
        }
        if is_saved {
            self.merges.push_own(writes);
        } else {
            self.confirmations.on_save_failed();
        }
    }

    fn on_confirmed(&mut self, has_confirmed: bool) {
        self.has_news |= has_confirmed;
        if has_confirmed && self.readiness.on_confirmation() {
            self.reviewed_in = None;
        }
    }

    fn owe_receipt(&mut self, peer: NodeId, writes: WriteRange) {
        if self.owed_receipts.len() < MAX_OWED_RECEIPTS {
            self.owed_receipts.push((peer, writes, self.saves.mark()));
        }
    }

    fn header(&self) -> Header {
        Header {
            has_disk: self.saves.has_disk,
            has_lost_map: self.readiness.has_lost_map(),
            can_pull: true,
            is_ready_holder: self.readiness.is_ready_holder(),
            is_available: !self.is_leaving && !self.saves.is_failing(),
            digest: self.published_digest.0,
        }
    }
}
