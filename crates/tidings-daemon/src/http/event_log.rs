//! The changes that the node has noticed, kept for the readers of `/v1/events`.

pub(super) mod frame;
mod last_writes;
pub(super) mod ring;
pub(super) mod snapshot;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidings::{Event, Node, Notice, WallClock, Watch};
use tidings_api::body::KeyEntryBody;
use tidings_api::event::EventBody;
use tidings_api::time::format_timestamp;
use tokio::sync::watch;

use crate::http::event_log::frame::SseFrame;
use crate::http::event_log::last_writes::LastWrites;
use crate::http::event_log::ring::{EventRing, RingEntry};
use crate::http::event_log::snapshot::{ChunkedSnapshot, SharedChunks, event_key};
use crate::http::memory_budget::MemoryBudget;
use crate::http::problem::Problem;
use crate::timeline::Timeline;

/// The changes that a node notices, kept for readers. A task takes them in, so they can lag behind the node. Whatever
/// answers from them has to call `catch_up` first.
pub struct EventLog {
    pub(super) node: Node,
    /// The beginning of all ids of this run of the agent. The ids of other runs begin differently.
    id_prefix: String,
    ring: Mutex<EventRing>,
    /// The number of the last change in the ring. The channel ends with the node.
    pub(super) last_seq: watch::Receiver<u64>,
    /// What the snapshots of all readers share. The lock also ensures that only one full copy of the state is in transit.
    snapshot_chunks: tokio::sync::Mutex<SharedChunks>,
    /// The last write of each key.
    last_writes: Mutex<LastWrites>,
    pub(super) timeline: Arc<Timeline>,
}

/// The state at one moment.
pub(crate) struct StateSnapshot {
    /// The number of the last change in it.
    pub(super) seq: u64,
    taken_at: WallClock,
    generation: u64,
    events: Vec<Event>,
}

impl EventLog {
    /// Starts a task that gathers the changes that `node` notices, until it stops.
    ///
    /// An earlier run of the agent may have saved changes of nodes in `data_dir`.
    pub async fn spawn(node: &Node, data_dir: Option<&Path>) -> Result<Arc<Self>, tidings::Error> {
        let (news, fill) = Self::new(node, data_dir).await?;
        // This task ends when the node stops, so nothing else has to end it.
        tokio::spawn(fill);
        Ok(news)
    }

    /// The present state of `node`, and the future that takes in its changes.
    pub(super) async fn new(
        node: &Node,
        data_dir: Option<&Path>,
    ) -> Result<(Arc<Self>, impl Future<Output = ()> + use<>), tidings::Error> {
        let mut watch = node.watch("").await?;
        let state = watch.take_state();
        let values = Mutex::new(LastWrites::from_state(&state));
        let timeline = Timeline::start(node, &state, data_dir).await;
        let (told, last) = watch::channel(watch.position());
        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let news = Arc::new(Self {
            node: node.clone(),
            id_prefix: format!("{nanos:x}"),
            ring: Mutex::new(EventRing::new(watch.position())),
            last_seq: last,
            snapshot_chunks: tokio::sync::Mutex::default(),
            last_writes: values,
            timeline,
        });
        Ok((Arc::clone(&news), news.ingest_events(watch, told)))
    }

    async fn ingest_events(self: Arc<Self>, mut watch: Watch, told: watch::Sender<u64>) {
        while let Some(notice) = watch.next().await {
            match notice {
                Notice::Event(event) => {
                    let last = self.lock_ring().last_seq();
                    let seq = watch.position();
                    let is_renewal = lock(&self.last_writes).apply_event(&event);
                    if seq == last + 1 {
                        // Whoever gets the event finds the change in the timeline.
                        self.timeline.on_event(&self.node, &event).await;
                        let mut body = EventBody::new(seq, &event);
                        body.changed = is_renewal.then_some(false);
                        let frame = SseFrame::event(&self.event_id(seq), &body);
                        self.lock_ring().push(RingEntry { key: body.key, frame });
                    } else {
                        // Changes were missed, and the state came anew. So the ring begins anew, too, and readers that
                        // are behind get the state.
                        let state = [vec![event], watch.take_state()].concat();
                        *lock(&self.last_writes) = LastWrites::from_state(&state);
                        self.timeline.apply_snapshot(&self.node, &state).await;
                        self.lock_ring().reset_after(seq);
                    }
                    told.send_replace(seq);
                }
                Notice::Gap { missed } => {
                    tracing::warn!(missed, "events were missed: the agent is overloaded");
                }
            }
        }
    }

    /// Waits until all changes are taken in that the node has had so far, for [`CATCH_UP_TIMEOUT`] at most.
    pub(super) async fn catch_up(&self) {
        let caught_up = async {
            let position = self.node.event_position().await.ok()?;
            self.last_seq.clone().wait_for(|last| *last >= position).await.ok().map(drop)
        };
        // If the node is overloaded or has stopped, what is known so far is the answer.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await;
    }

    /// Adds to keys when this agent learned of them.
    pub(crate) async fn add_receive_times<'a>(
        &self,
        entries: impl IntoIterator<Item = &'a mut KeyEntryBody>,
    ) {
        self.catch_up().await;
        let values = lock(&self.last_writes);
        for entry in entries {
            entry.at = values.received_at(&entry.owner, &entry.key, entry.version).map(format_timestamp);
        }
    }

    /// What changed lately, with all that earlier answers of the node showed.
    pub(crate) async fn timeline(&self) -> &Timeline {
        self.catch_up().await;
        &self.timeline
    }

    /// Tells the timeline that the node has joined its cluster.
    pub fn mark_joined(&self) {
        self.timeline.mark_joined();
    }

    /// Returns once the timeline is saved, after the node has stopped.
    pub(crate) async fn wait_until_saved(&self) {
        self.timeline.wait_until_saved().await;
    }

    /// The present state.
    pub(super) async fn state_snapshot(&self) -> Result<StateSnapshot, tidings::Error> {
        let mut watch = self.node.watch("").await?;
        let events = watch.take_state();
        let at = events.first().map_or(WallClock::default(), |event| event.at);
        let generation = self.node.generation().await?.0;
        Ok(StateSnapshot { seq: watch.position(), taken_at: at, generation, events })
    }

    /// The present state for a reader of the keys under `prefix`. Waits while `budget` is exceeded.
    pub(super) async fn initial_state(
        &self,
        prefix: &str,
        budget: &Arc<MemoryBudget>,
    ) -> Result<InitialState, Problem> {
        let mut chunks = loop {
            // The snapshot charges for itself, so there is nothing to reserve.
            budget.reserve(0).await?;
            let chunks = self.snapshot_chunks.lock().await;
            if !budget.is_exceeded() {
                break chunks;
            }
        };
        let StateSnapshot { seq, taken_at: at, generation, mut events } = self.state_snapshot().await?;
        events.retain(|event| event_key(event).is_none_or(|key| key.as_str().starts_with(prefix)));
        Ok(InitialState {
            gap_frame: None,
            seq,
            taken_at: at,
            generation,
            snapshot: chunks.build_snapshot(&events, budget),
        })
    }

    pub(super) fn event_id(&self, seq: u64) -> String {
        format!("{}-{seq}", self.id_prefix)
    }

    /// The id of all events of the state. A reader that connects again with it gets the whole state.
    pub(super) fn snapshot_event_id(&self) -> String {
        format!("{}-begun", self.id_prefix)
    }

    /// The number in an id, if this run of the agent gave it.
    pub(super) async fn parse_event_id(&self, id: &str) -> Option<u64> {
        let (start, seq) = id.rsplit_once('-')?;
        let seq = seq.parse().ok()?;
        self.catch_up().await;
        (start == self.id_prefix && seq <= *self.last_seq.borrow()).then_some(seq)
    }

    pub(super) fn lock_ring(&self) -> MutexGuard<'_, EventRing> {
        lock(&self.ring)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics while holding it")
}

/// How long an answer waits for changes that the node has had, and that are not taken in yet.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The state, for a reader that does not have it yet.
pub(super) struct InitialState {
    pub(super) gap_frame: Option<SseFrame>,
    /// The number of the last change in the state.
    pub(super) seq: u64,
    pub(super) taken_at: WallClock,
    pub(super) generation: u64,
    pub(super) snapshot: ChunkedSnapshot,
}
