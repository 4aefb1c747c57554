//! The progress of a newcomer: whether an informed node has answered, and what is left to fetch from it.
//!
//! A node is *informed* once it has joined. It joins by fetching what an informed node held when it answered. The first
//! informed node is a founder: it has no seeds, or it is one of several newcomers that found no informed node.

use std::time::Duration;

use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Generation;
use crate::wire::message::Newcomer;
use crate::wire::transport::StreamId;

/// How many seeds a newcomer asks in each round of its search for an informed node.
pub(crate) const SEEDS_PER_ROUND: usize = 8;
/// How often the search asks each seed before it takes the seed for down.
const TRIES_PER_SEED: usize = 3;
/// How many rounds the search takes at most. With more seeds than that covers, each newcomer asks a part of them.
const MAX_SEARCH_ROUNDS: usize = 16;
/// How long the search takes at least, however short the interval is.
const MIN_SEARCH: Duration = Duration::from_secs(2);
/// For how many intervals the answer of an informed node keeps newcomers from founding a cluster.
const INFORMED_FOR: u32 = 60;
/// After how many intervals without an answer of an informed node the seeds are asked again.
const ASK_AGAIN_AFTER: u32 = 5;
/// After how many intervals a newcomer stops relying on datagrams, and fetches everything by stream.
const STREAM_AFTER: u32 = 3;

/// A node in one incarnation.
pub(crate) type Source = (NodeId, Generation);

/// How far this node has come in joining its cluster.
#[derive(Debug, Default)]
pub(crate) struct Joining {
    has_joined: bool,
    /// Whether this node founds a cluster by itself, if the driver has said so.
    pub(crate) is_founder: Option<bool>,
    /// When an informed node last answered this node or, by hearsay, another newcomer.
    informed_at: Option<Moment>,
    /// When an informed node last answered this node itself.
    answered_at: Option<Moment>,
    search: Search,
    fetch: Option<Fetch>,
}

/// The search for an informed node, while only newcomers answer.
#[derive(Debug, Default)]
struct Search {
    started: Option<Moment>,
    /// The rounds in which a newcomer answered. Others do not count, since this node may have been cut off.
    rounds: usize,
    was_answered: bool,
}

/// The ways in which this node may complete its state. Any one of them is enough.
#[derive(Debug)]
struct Fetch {
    started: Moment,
    /// Whether the sources are newcomers, because the search found no informed node.
    is_founding: bool,
    /// The source that answered last.
    source: Source,
    /// The stream that brings everything that a source holds.
    stream: Option<(StreamId, Source)>,
    /// The first target stays fixed, so that constant writes cannot outrun this node. The latest one takes over if the
    /// first cannot be reached.
    first: Option<Target>,
    latest: Option<Target>,
}

/// The digest entries of a source that this node has not reached yet.
type Target = Vec<DigestEntry>;

impl Joining {
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    pub(crate) fn finish(&mut self) {
        *self = Self { has_joined: true, ..Self::default() };
    }

    /// Whether this node knows of an informed node, and has not fetched its state yet.
    pub(crate) fn is_fetching(&self) -> bool {
        self.informed_at.is_some()
    }

    /// What this node tells others in its answers. `None` once it has joined.
    pub(crate) fn newcomer(&self, now: Moment, config: &Config) -> Option<Newcomer> {
        (!self.has_joined).then(|| Newcomer { informed_ago: self.informed_ago(now, config) })
    }

    fn informed_ago(&self, now: Moment, config: &Config) -> Option<Duration> {
        self.informed_at.map(|at| now.since(at)).filter(|ago| *ago < INFORMED_FOR * config.interval)
    }

    /// Records the answer of an informed node.
    pub(crate) fn on_informed_answer(&mut self, source: Source, now: Moment) {
        self.answered_at = Some(now);
        self.record_informed_contact(now);
        self.use_source(source, now, false);
    }

    /// Records the answer of a newcomer to a SYN that was sent at `sent`. Returns whether its state is enough to join,
    /// because the search among `seeds` addresses is over.
    pub(crate) fn on_newcomer_answer(
        &mut self,
        source: Source,
        newcomer: Newcomer,
        sent: Moment,
        now: Moment,
        seeds: usize,
        config: &Config,
    ) -> bool {
        // Counting from the SYN keeps hearsay from growing younger with each hop.
        if let Some(ago) = newcomer.informed_ago.filter(|ago| *ago < INFORMED_FOR * config.interval) {
            self.record_informed_contact(sent - ago);
        }
        self.search.was_answered = true;
        let started = *self.search.started.get_or_insert(now);
        // An informed node may pause for as long as the patience.
        let rounds = (TRIES_PER_SEED * seeds).div_ceil(SEEDS_PER_ROUND).min(MAX_SEARCH_ROUNDS);
        let rounds = rounds.max(config.patience as usize + TRIES_PER_SEED);
        let is_over = self.search.rounds >= rounds
            && now.since(started) >= MIN_SEARCH
            && self.informed_ago(now, config).is_none();
        if is_over {
            self.use_source(source, now, true);
        }
        is_over
    }

    fn record_informed_contact(&mut self, at: Moment) {
        self.informed_at = self.informed_at.max(Some(at));
        self.fetch.take_if(|fetch| fetch.is_founding);
    }

    fn use_source(&mut self, source: Source, now: Moment, is_founding: bool) {
        let new = Fetch { started: now, is_founding, source, stream: None, first: None, latest: None };
        let fetch = self.fetch.get_or_insert(new);
        fetch.source = source;
        fetch.is_founding = is_founding;
    }

    /// Begins a round. If seeds are to be asked in it, returns how many rounds of the search came before.
    pub(crate) fn begin_round(&mut self, now: Moment, config: &Config) -> Option<usize> {
        let was_answered = std::mem::take(&mut self.search.was_answered);
        let has_source = self.answered_at.is_some_and(|at| now.since(at) < ASK_AGAIN_AFTER * config.interval);
        if !was_answered || has_source {
            return None;
        }
        self.search.rounds += 1;
        Some(self.search.rounds - 1)
    }

    /// Whether exchanges have had their time to complete this node's state.
    pub(crate) fn is_overdue(&self, now: Moment, config: &Config) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| now.since(fetch.started) >= STREAM_AFTER * config.interval)
    }

    /// Records all digest entries in which a source is ahead of this node.
    pub(crate) fn add_target(&mut self, target: Target) {
        if let Some(fetch) = &mut self.fetch {
            let slot = if fetch.first.is_none() { &mut fetch.first } else { &mut fetch.latest };
            *slot = Some(target);
        }
    }

    /// Drops the digest entries that are `done` from the targets. This node has joined once a target is empty.
    pub(crate) fn advance(&mut self, done: impl Fn(&DigestEntry) -> bool) {
        let Some(fetch) = &mut self.fetch else { return };
        let mut is_reached = false;
        for target in [&mut fetch.first, &mut fetch.latest].into_iter().flatten() {
            target.retain(|entry| !done(entry));
            is_reached |= target.is_empty();
        }
        if is_reached {
            self.finish();
        }
    }

    /// Records that `stream` asks the node `id` for everything.
    pub(crate) fn on_full_fetch(&mut self, stream: StreamId, id: NodeId) {
        if let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.source.0 == id) {
            fetch.stream = Some((stream, fetch.source));
        }
    }

    /// Records that `sender` has sent all that `stream` asked for.
    pub(crate) fn on_stream_complete(&mut self, stream: StreamId, sender: Source) {
        if self.fetch.as_ref().is_some_and(|fetch| fetch.stream == Some((stream, sender))) {
            self.finish();
        }
    }
}
