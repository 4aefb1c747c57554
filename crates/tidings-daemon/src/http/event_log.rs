//! Records the node's events for the HTTP API.
//!
//! One task reads the node's event stream. The task serialises each event into a ring buffer for the readers
//! of `/v1/events`. It also updates the timeline of membership changes, and records when each key was
//! last written. New readers, and readers that have fallen behind, first get a snapshot of the cluster state.

pub(super) mod chunked_snapshot;
pub(super) mod filter;
mod last_writes;
pub(super) mod ring_buffer;
pub(super) mod sse_frame;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use tidings::topics::WallClock;
use tidings::{Event, Node, Notice, Watch};
use tidings_api::bodies::KeyEntryBody;
use tidings_api::bodies::event::EventBody;
use tidings_api::timeouts::KEEP_ALIVE_INTERVAL;
use tidings_api::timestamps::format_timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::http::event_log::chunked_snapshot::{ChunkedSnapshot, SharedSnapshotChunks, event_key};
use crate::http::event_log::filter::EventFilter;
use crate::http::event_log::last_writes::LastWrites;
use crate::http::event_log::ring_buffer::{EventRing, RingEntry, RingReadResult};
use crate::http::event_log::sse_frame::SseFrame;
use crate::http::memory_budget::MemoryBudget;
use crate::http::problem_details::Problem;
use crate::timeline::Timeline;

/// The node's recent events, and the data derived from them. A background task ingests the events, so the log
/// can lag behind the node. Code that answers a request from the log must call `wait_for_pending_events`
/// first.
pub struct EventLog {
    pub(super) node: Node,
    /// The prefix of all event IDs in this run of the agent. It differs between runs, so that IDs from
    /// another run are recognised.
    event_id_prefix: String,
    ring: Mutex<EventRing>,
    /// The sequence number of the newest event in the ring buffer of recent events. The channel closes when
    /// the node stops.
    last_seq: watch::Receiver<u64>,
    /// Chunks of the cluster state snapshots that are being sent to event stream clients. Clients share
    /// identical chunks to save memory. The lock also ensures that only one full copy of the state is being
    /// processed at a time.
    snapshot_chunks: tokio::sync::Mutex<SharedSnapshotChunks>,
    /// The last write of each key. Used to detect renewals (writes that repeat a key's existing value), and
    /// to report when a write arrived.
    last_writes: Mutex<LastWrites>,
    pub(super) timeline: Arc<Timeline>,
}

/// The state of all nodes at one moment, as a list of events.
pub(crate) struct StateSnapshot {
    /// The sequence number of the last event that the snapshot includes.
    pub(super) seq: u64,
    taken_at: WallClock,
    generation: u64,
    events: Vec<Event>,
}

impl EventLog {
    /// Creates the log, and spawns a task that ingests the events of `node` until the node stops.
    ///
    /// The timeline restores any membership changes that an earlier run of the agent saved in `data_dir`.
    pub fn spawn<'a>(
        node: &'a Node,
        data_dir: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<Arc<Self>, tidings::Error>> {
        Box::pin(async move {
            let (event_log, ingest_task) = Self::new(node, data_dir).await?;
            // This task ends when the node stops, so nothing else has to end it.
            tokio::spawn(ingest_task);
            Ok(event_log)
        })
    }

    /// Creates the log from the current state of `node`. Also returns the future that ingests later events,
    /// which the caller must run.
    pub(super) async fn new(
        node: &Node,
        data_dir: Option<&Path>,
    ) -> Result<(Arc<Self>, impl Future<Output = ()> + use<>), tidings::Error> {
        let mut watch = tidings::internal::watch_all_events(node).await?;
        let state = watch.take_state();
        let last_writes = Mutex::new(LastWrites::from_state(&state));
        let timeline = Timeline::start(node, &state, data_dir).await;
        let (last_seq_sender, last_seq) = watch::channel(watch.position());
        let start_nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let event_log = Arc::new(Self {
            node: node.clone(),
            event_id_prefix: format!("{start_nanos:x}"),
            ring: Mutex::new(EventRing::new(watch.position())),
            last_seq,
            snapshot_chunks: tokio::sync::Mutex::default(),
            last_writes,
            timeline,
        });
        Ok((Arc::clone(&event_log), event_log.ingest_events(watch, last_seq_sender)))
    }

    async fn ingest_events(self: Arc<Self>, mut watch: Watch, last_seq_sender: watch::Sender<u64>) {
        while let Some(notice) = watch.next().await {
            match notice {
                Notice::Event(event) => {
                    let previous_seq = self.lock_ring().last_seq();
                    let seq = watch.position();
                    let is_renewal = lock(&self.last_writes).apply_event(&event);
                    if seq == previous_seq + 1 {
                        // The timeline is updated first, so that a client that receives the event also finds
                        // it in the timeline.
                        if event_key(&event).is_none_or(|key| tidings::Key::is_selected(key, "")) {
                            self.timeline.on_event(&self.node, &event).await;
                        }
                        let mut body = EventBody::new(seq, &event);
                        body.changed = is_renewal.then_some(false);
                        let frame = SseFrame::event(&self.event_id(seq), &body);
                        self.lock_ring().push(RingEntry { node: body.node, key: body.key, frame });
                    } else {
                        // Events were missed, and the watch has restarted with a full state. The ring is
                        // reset, so that readers that are behind get a snapshot.
                        let state = [vec![event], watch.take_state()].concat();
                        *lock(&self.last_writes) = LastWrites::from_state(&state);
                        self.timeline.apply_snapshot(&self.node, &state).await;
                        self.lock_ring().clear_and_resume_after(seq);
                    }
                    last_seq_sender.send_replace(seq);
                }
                Notice::Gap { missed } => {
                    tracing::warn!(missed, "the agent is overloaded and skipped some cluster events");
                }
            }
        }
    }

    /// Reads from the ring like [`EventRing::read_next`], but waits for a matching event until a keep-alive is
    /// due. Returns `None` if the node has stopped.
    pub(super) async fn wait_for_event(
        &self,
        cursor_seq: &mut u64,
        filter: &EventFilter,
    ) -> Option<RingReadResult> {
        // The client sees nothing of the skipped events, so they must not postpone the keep-alive.
        let deadline = Instant::now() + KEEP_ALIVE_INTERVAL;
        let mut last_seq = self.last_seq.clone();
        loop {
            let result = self.lock_ring().read_next(cursor_seq, filter);
            if result != RingReadResult::UpToDate || Instant::now() >= deadline {
                return Some(result);
            }
            let next_event = last_seq.wait_for(|last_seq| *last_seq > *cursor_seq);
            if let Ok(Err(_)) = timeout_at(deadline, next_event).await {
                return None;
            }
        }
    }

    /// Waits until the log has ingested all events that the node has emitted so far, for at most
    /// [`PENDING_EVENTS_TIMEOUT`].
    pub(super) async fn wait_for_pending_events(&self) {
        let caught_up = async {
            let position = self.node.event_position().await.ok()?;
            self.last_seq.clone().wait_for(|last_seq| *last_seq >= position).await.ok().map(drop)
        };
        // If the node is overloaded or has stopped, the request is answered from what the log has so far.
        let _ = tokio::time::timeout(PENDING_EVENTS_TIMEOUT, caught_up).await;
    }

    /// Sets the `at` field of each entry to the time at which this agent received the write, if that is
    /// known.
    pub(crate) async fn add_receive_times<'a>(
        &self,
        entries: impl IntoIterator<Item = &'a mut KeyEntryBody>,
    ) {
        self.wait_for_pending_events().await;
        let last_writes = lock(&self.last_writes);
        for entry in entries {
            entry.at = last_writes.received_at(&entry.owner, &entry.key, entry.version).map(format_timestamp);
        }
    }

    /// Returns the timeline of membership changes, after waiting for the log to ingest pending events. The
    /// timeline then includes every change that earlier API responses have shown.
    pub(crate) async fn timeline(&self) -> &Timeline {
        self.wait_for_pending_events().await;
        &self.timeline
    }

    /// Records in the timeline that the node has joined its cluster.
    pub fn mark_joined(&self) {
        self.timeline.mark_joined();
    }

    /// Waits until the timeline has been saved after the node has stopped.
    pub(crate) async fn wait_until_timeline_saved(&self) {
        self.timeline.wait_until_saved().await;
    }

    /// Takes a snapshot of all nodes, with the keys under `prefix`.
    pub(super) async fn state_snapshot(&self, prefix: &str) -> Result<StateSnapshot, tidings::Error> {
        let mut watch = self.node.watch(prefix).await?;
        let events = watch.take_state();
        let taken_at = events.first().map_or(WallClock::default(), |event| event.at);
        let generation = self.node.generation().await?.0;
        Ok(StateSnapshot { seq: watch.position(), taken_at, generation, events })
    }

    /// Builds the snapshot of the cluster state that a client receives at the start of its event stream. Keys
    /// that do not start with `prefix` are left out. Waits while the memory `budget` is exceeded.
    pub(super) async fn build_stream_start_snapshot(
        &self,
        prefix: &str,
        budget: &Arc<MemoryBudget>,
    ) -> Result<StreamStartSnapshot, Problem> {
        let mut chunks = loop {
            // The snapshot charges for itself, so there is nothing to reserve.
            budget.reserve(0).await?;
            let chunks = self.snapshot_chunks.lock().await;
            if !budget.is_exceeded() {
                break chunks;
            }
        };
        let StateSnapshot { seq, taken_at, generation, events } = self.state_snapshot(prefix).await?;
        Ok(StreamStartSnapshot {
            missed_events_frame: None,
            seq,
            taken_at,
            generation,
            snapshot: chunks.build_snapshot(&events, budget),
        })
    }

    pub(super) fn event_id(&self, seq: u64) -> String {
        format!("{}-{seq}", self.event_id_prefix)
    }

    /// Returns the SSE event ID that is shared by all events in a stream's initial state snapshot. A client
    /// that reconnects with this ID gets the whole snapshot again.
    pub(super) fn snapshot_event_id(&self) -> String {
        format!("{}-begun", self.event_id_prefix)
    }

    /// Returns the sequence number in an event ID, or `None` if this run of the agent did not issue the ID.
    pub(super) async fn parse_event_id(&self, id: &str) -> Option<u64> {
        let (id_prefix, seq) = id.rsplit_once('-')?;
        let seq = seq.parse().ok()?;
        self.wait_for_pending_events().await;
        (id_prefix == self.event_id_prefix && seq <= *self.last_seq.borrow()).then_some(seq)
    }

    fn lock_ring(&self) -> MutexGuard<'_, EventRing> {
        lock(&self.ring)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics while holding it")
}

/// The maximum time that a request waits for the log to ingest the node's pending events.
pub(super) const PENDING_EVENTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The snapshot that starts a client's event stream, before the live events from the ring buffer. Also holds
/// the data for the `synced` event, which marks the end of the snapshot.
pub(super) struct StreamStartSnapshot {
    pub(super) missed_events_frame: Option<SseFrame>,
    /// The sequence number of the last event that the snapshot includes.
    pub(super) seq: u64,
    pub(super) taken_at: WallClock,
    pub(super) generation: u64,
    pub(super) snapshot: ChunkedSnapshot,
}
