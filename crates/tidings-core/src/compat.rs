//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::wire::{Reader, WireError, Writer};
use crate::{
    BookkeepingStats, CompactDuration, Config, DeathCertificate, Delivery, Delta, DigestEntry, ForgottenNode,
    Generation, Gossiper, Heartbeat, HeartbeatState, IncomingRequest, Interner, Introduction, Key, Lifetime,
    MemberState, MessageCodec, Moment, NameConflict, NodeId, NodeName, NodeState, PersistMark,
    PreloadedMembers, PublishError, PublisherSummary, QueryId, Replica, Request, RequestId, RequestOutcome,
    Rng, SavedChanges, SavedState, Snapshot, Summary, Time, Topic, TopicReader, UnansweredReason,
    UnresponsiveNodes, Value, Version, WriteError, WriteQuota,
};

#[doc(hidden)]
pub use crate::{
    ABSENT_REVISION as NOTHING, AddressFamily as Reach, ApplyOutcome as Applied, ArrivalPath as Way,
    BookkeepingStats as Load, CheckResponse as Seen, CompactDuration as Age, DeathCertificate as Certificate,
    DeltaBatch as News, DeltaSpan as Span, DigestEntry as Line, DigestFingerprints as Marks,
    DigestWindow as Window, ForgottenNode as Forgotten, GenerationRefusal as Refusal,
    HeartbeatEntry as HeadLine, HeartbeatState as Head, IncomingRequest as Question, MemberState as Standing,
    MessageCodec as Seal, MessageSource as Peer, NameConflict as Conflict, NameHolder as Namesake,
    NodeView as View, ParseModeError as UnknownMode, PersistRequest as Persist, PhiBreakdown as Suspected,
    PreloadedMembers as Acquaintances, ProcessId as Instance, PublisherSummary as Published,
    QueryReply as Reply, RejectedMessageError as Rejected, RemovedNode as Removed, ReplyReceipt as Receipt,
    RequestOutcome as Outcome, RequestPolicy as Policy, Revision as Stamp, RumorSpread as Mongering,
    RumorSpreadError as MongeringError, RumorStopRule as Stop, SavePayload as SaveWhat, SaveRequest as Save,
    SavedState as Saved, ShortHeartbeat as Beat, ShortHeartbeats as Beats, SketchCell as Cell,
    StateSize as Limits, TraceArrival as Arrival, UnansweredReason as Unanswered, UnreachableCause as Cause,
    UnresponsiveNodes as Silence, VersionedValue as Shown, WriteQuota as Share,
};

#[doc(hidden)]
impl Gossiper {
    pub fn handle_remembered(&mut self, addresses: Vec<SocketAddr>) {
        self.handle_remembered_peers(addresses);
    }

    pub fn handle_other_port(&mut self, now: Time, seed: SocketAddr) {
        self.handle_seed_source_port_changed(now, seed);
    }

    pub fn poll_led_back(&mut self) -> Option<SocketAddr> {
        self.poll_self_seed()
    }

    pub fn handle_moved(&mut self, now: Time, name: &NodeName, address: SocketAddr) {
        self.handle_address_changed(now, name, address);
    }

    pub fn conflict(&self) -> Option<NameConflict> {
        self.name_conflict()
    }

    pub fn has_namesake(&self) -> bool {
        self.has_seen_duplicate_name()
    }

    pub fn has_begun(&self) -> bool {
        self.has_started()
    }

    pub fn remembers(&self, id: NodeId, now: Moment) -> Option<Duration> {
        self.certificate_ttl(id, now)
    }

    pub fn forgotten(&self, now: Moment) -> Vec<ForgottenNode> {
        self.forgotten_nodes(now)
    }

    pub fn ids(&self) -> &[NodeId] {
        self.node_ids()
    }

    pub fn head(&self, id: NodeId) -> Option<HeartbeatState> {
        self.heartbeat_state(id)
    }

    pub fn standing(&self, id: NodeId) -> Option<MemberState> {
        self.member_state(id)
    }

    pub fn silent_until(&self, id: NodeId) -> Option<Moment> {
        self.silence_deadline(id)
    }

    pub fn load(&self, now: Moment) -> BookkeepingStats {
        self.bookkeeping_stats(now)
    }

    pub fn share(&mut self, interner: Interner) {
        self.set_interner(interner);
    }

    pub fn acquaintances<'a>(nodes: impl IntoIterator<Item = &'a Self>) -> PreloadedMembers {
        Self::warm_start_nodes(nodes)
    }

    pub fn acquaint(&mut self, now: Time, with: &PreloadedMembers) {
        self.warm_start(now, with);
    }

    pub fn returned_through(&self, name: &NodeName) -> Option<NodeName> {
        self.recovery_reporter(name)
    }

    pub fn location(&self, name: &NodeName) -> Option<(SocketAddr, Generation)> {
        self.address_and_generation(name)
    }

    pub fn silent(&self, now: Moment) -> UnresponsiveNodes {
        self.unresponsive_nodes(now)
    }

    pub fn narrow_paths(&self, now: Moment) -> Vec<(NodeName, usize)> {
        self.reduced_path_mtus(now)
    }

    pub fn poll_moved(&mut self) -> Option<NodeName> {
        self.poll_address_change()
    }

    pub fn shows_write(&self, version: Version) -> bool {
        self.is_write_visible(version)
    }

    pub fn has_answered(&self, seed: SocketAddr) -> bool {
        self.has_seed_answered(seed)
    }

    pub fn answered_before(&self, seed: SocketAddr, now: Moment) -> Option<Duration> {
        self.time_since_seed_answered(seed, now)
    }

    pub fn leads_back(&self, seed: SocketAddr) -> bool {
        self.is_self_seed(seed)
    }

    pub fn counts(&self) -> [(MemberState, usize); 3] {
        self.member_counts()
    }

    pub fn dropped(&self) -> &BTreeMap<&'static str, u64> {
        self.drop_counts()
    }

    pub fn is_refused(&self) -> bool {
        self.is_generation_refused()
    }

    pub fn holds_writes_back(&self) -> bool {
        self.is_throttling_writes()
    }

    pub fn repairs(&self) -> u64 {
        self.repair_count()
    }

    pub fn seeds(&self) -> usize {
        self.seed_count()
    }

    pub fn state_under(&self, name: &NodeName, prefix: &str, now: Moment) -> Option<NodeState> {
        self.state_with_prefix(name, prefix, now)
    }

    pub fn snapshot_under(&self, prefix: &str, now: Moment) -> Snapshot {
        self.snapshot_with_prefix(prefix, now)
    }

    pub fn contacts(&self, now: Moment) -> BTreeMap<NodeName, (Duration, Option<Duration>)> {
        self.contact_ages(now)
    }

    pub fn digest(&self) -> u64 {
        self.state_hash()
    }

    pub fn set_for(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Value)>,
        lifetime: Lifetime,
    ) -> Result<Version, WriteError> {
        self.set_with_lifetime(now, pairs, lifetime)
    }

    pub fn unsaved(&self) -> Option<PersistMark> {
        self.pending_persist_mark()
    }

    pub fn change(&mut self, now: Time, request: Request) -> Result<Version, WriteError> {
        self.compare_and_write(now, request)
    }

    pub fn ask_views(&mut self, now: Time, wait: Duration) -> Result<QueryId, PublishError> {
        self.query_views(now, wait)
    }

    pub fn trace(
        &mut self,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(QueryId, Version), PublishError> {
        self.trace_write(now, request, wait)
    }

    pub fn handle_subscribers(&mut self, now: Time, id: QueryId, count: u32) {
        self.handle_subscriber_count(now, id, count);
    }

    pub fn answer(&mut self, now: Time, id: QueryId, nth: u32, value: Value) -> Result<bool, PublishError> {
        self.answer_query(now, id, nth, value)
    }

    pub fn poll_answer(&mut self) -> Option<(RequestId, Result<RequestOutcome, UnansweredReason>)> {
        self.poll_request_outcome()
    }

    pub fn withdraw(&mut self, now: Time, id: RequestId) {
        self.withdraw_request(now, id);
    }

    pub fn poll_question(&mut self) -> Option<IncomingRequest> {
        self.poll_incoming_request()
    }

    pub fn published(&self) -> Vec<PublisherSummary> {
        self.publisher_summaries()
    }

    pub fn poll_published(&mut self) -> Option<(NodeId, Option<Topic>)> {
        self.poll_topic_update()
    }

    pub fn reader(&self, now: Time, topic: Topic, since: Duration) -> TopicReader {
        self.topic_reader(now, topic, since)
    }

    pub fn resumed_reader(&self, now: Time, topic: Topic, position: &[u8]) -> Result<TopicReader, WireError> {
        self.resume_topic_reader(now, topic, position)
    }

    pub fn read(&self, now: Time, reader: &mut TopicReader, publisher: NodeId) -> Vec<Delivery> {
        self.read_topic(now, reader, publisher)
    }
}

#[doc(hidden)]
impl Request {
    pub fn lasting(self, lifetime: Lifetime) -> Self {
        self.with_lifetime(lifetime)
    }
}

#[doc(hidden)]
impl TopicReader {
    pub fn pass(&mut self, delivery: &Delivery) {
        self.advance_past(delivery);
    }
}

#[doc(hidden)]
impl SavedState {
    pub fn after(self, changes: impl IntoIterator<Item = SavedChanges>) -> Self {
        self.with_changes(changes)
    }
}

#[doc(hidden)]
impl Replica {
    pub fn cut(
        &self,
        owner: NodeId,
        introduction: &Introduction,
        theirs: Option<(Generation, Version)>,
        now: Moment,
        room: usize,
    ) -> Option<Delta> {
        self.build_delta(owner, introduction, theirs, now, room)
    }
}

#[doc(hidden)]
impl Config {
    pub const SHORTEST_INTERVAL: Duration = Self::MIN_INTERVAL;

    pub const INTERVAL: RangeInclusive<Duration> = Self::INTERVAL_RANGE;

    pub const HOLD: RangeInclusive<Duration> = Self::HOLD_RANGE;

    pub const GRACE: RangeInclusive<Duration> = Self::GRACE_RANGE;

    pub const FORGET_AFTER: RangeInclusive<Duration> = Self::FORGET_AFTER_RANGE;

    pub const FANOUT: RangeInclusive<usize> = Self::FANOUT_RANGE;

    pub const DATAGRAM: RangeInclusive<usize> = Self::DATAGRAM_SIZE_RANGE;

    pub const PATIENCE: RangeInclusive<u32> = Self::PATIENCE_RANGE;

    pub const MAX_KEYS: RangeInclusive<usize> = Self::MAX_KEYS_RANGE;

    pub const MAX_BYTES: RangeInclusive<usize> = Self::MAX_BYTES_RANGE;

    pub const RETENTION: RangeInclusive<Duration> = Self::RETENTION_RANGE;

    pub const RUMOR_DATAGRAMS: RangeInclusive<u32> = Self::RUMOR_DATAGRAMS_RANGE;

    pub const RUMOR_BYTES: RangeInclusive<u32> = Self::RUMOR_BYTES_RANGE;

    pub fn longest_message(&self) -> usize {
        self.max_stream_message_len()
    }
}

#[doc(hidden)]
impl DeathCertificate {
    pub const LONGEST: Duration = Self::MAX_LIFETIME;
}

#[doc(hidden)]
impl DigestEntry {
    pub const HIGHEST: Heartbeat = Self::DEPARTED_HEARTBEAT;

    pub fn certified(id: NodeId, head: HeartbeatState) -> Self {
        Self::for_certificate(id, head)
    }

    pub fn certificate(&self) -> Option<HeartbeatState> {
        self.certificate_heartbeat()
    }

    pub fn known(&self) -> Option<(Generation, Version)> {
        self.known_revision()
    }
}

#[doc(hidden)]
impl Delta {
    pub fn after(&self) -> Version {
        self.base_version()
    }

    pub fn line(&self) -> DigestEntry {
        self.digest_entry()
    }
}

#[doc(hidden)]
impl Key {
    pub const RESERVED: &'static str = Self::RESERVED_PREFIX;
}

#[doc(hidden)]
impl Lifetime {
    pub const SHORTEST: Duration = Self::MIN_TTL;

    pub const LONGEST: Duration = Self::MAX_TTL;
}

#[doc(hidden)]
impl Rng {
    pub fn word(&mut self) -> u64 {
        self.next_u64()
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.random_below(bound)
    }

    pub fn chance(&mut self, part: usize, whole: usize) -> bool {
        self.random_ratio(part, whole)
    }
}

#[doc(hidden)]
impl Summary {
    pub fn of(id: NodeId, generation: Generation, max: Version) -> Self {
        Self::for_owner(id, generation, max)
    }
}

#[doc(hidden)]
impl Writer {
    pub fn over(buffer: Vec<u8>) -> Self {
        Self::from_buffer(buffer)
    }

    pub fn byte(&mut self, byte: u8) {
        self.write_u8(byte);
    }

    pub fn word(&mut self, word: u64) {
        self.write_u64(word);
    }

    pub fn half(&mut self, half: u32) {
        self.write_u32(half);
    }

    pub fn varint(&mut self, number: u64) {
        self.write_varint(number);
    }

    pub fn counted(&mut self, bytes: &[u8]) {
        self.write_length_prefixed(bytes);
    }
}

#[doc(hidden)]
impl<'a> Reader<'a> {
    pub fn raw(&mut self, len: usize) -> Result<&'a [u8], WireError> {
        self.read_bytes(len)
    }

    pub fn byte(&mut self) -> Result<u8, WireError> {
        self.read_u8()
    }

    pub fn word(&mut self) -> Result<u64, WireError> {
        self.read_u64()
    }

    pub fn half(&mut self) -> Result<u32, WireError> {
        self.read_u32()
    }

    pub fn varint(&mut self) -> Result<u64, WireError> {
        self.read_varint()
    }

    pub fn count(&mut self, least: usize) -> Result<usize, WireError> {
        self.read_item_count(least)
    }

    pub fn counted(&mut self) -> Result<&'a [u8], WireError> {
        self.read_length_prefixed()
    }
}

#[doc(hidden)]
impl WriteQuota {
    pub const MOST: u32 = Self::MAX_RATE;
}

#[doc(hidden)]
impl CompactDuration {
    pub fn of(span: Duration) -> Self {
        Self::from_duration(span)
    }

    pub fn span(self) -> Duration {
        self.to_duration()
    }
}

#[doc(hidden)]
impl MessageCodec {
    pub fn complete(&self, bare: &[u8]) -> Vec<u8> {
        self.add_frame_header(bare)
    }

    pub fn reseal(&self, bytes: &mut [u8]) {
        self.update_checksum(bytes);
    }

    pub fn strip(&self, bytes: &[u8]) -> Result<Vec<u8>, WireError> {
        self.strip_frame_header(bytes)
    }
}
