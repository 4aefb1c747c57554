//! Handles `GET /v1/events`, which streams the state of all nodes and then each change as server-sent events
//! (SSE).
//!
//! One task serialises each change once, into a ring buffer that all readers share. A reader keeps only its
//! position in the ring, so a slow reader delays no other. The initial state is shared as well (see
//! `event_log::chunked_snapshot`), and is serialised event by event, as fast as the reader consumes it.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use tidings::topics::WallClock;
use tidings::{Event, EventKind};
use tidings_api::bodies::event::EventBody;
use tidings_api::timestamps::unix_time_ms;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::http::event_log::filter::EventFilter;
use crate::http::event_log::ring_buffer::RingReadResult;
use crate::http::event_log::sse_frame::{self, FrameSource, SseFrame};
use crate::http::event_log::{EventLog, StreamStartSnapshot};
use crate::http::extractors::parse_query;
use crate::http::memory_budget::MemoryBudget;
use crate::http::problem_details::Problem;
use crate::http::state::AppState;

/// Handles `GET /v1/events`. A client resumes an earlier stream by sending the `Last-Event-ID` header.
pub(crate) async fn stream_events(
    State(state): State<Arc<AppState>>,
    Extension(budget): Extension<Arc<MemoryBudget>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut filter: EventFilter = parse_query(&uri)?;
    filter.node = filter.node.map(|node| state.resolve_node(&node).to_owned());
    if let Some(key) = filter.key.as_ref().filter(|key| key.starts_with(&filter.prefix)) {
        filter.prefix.clone_from(key);
    }
    let permit = Arc::clone(&state.watcher_permits)
        .try_acquire_owned()
        .map_err(|_| Problem::too_many_watchers(state.max_watchers))?;
    Ok(sse_frame::sse_response(
        EventStreamReader::new(state, budget, permit, filter, headers.get("last-event-id")).await?,
    ))
}

/// The state of one client's event stream.
struct EventStreamReader {
    state: Arc<AppState>,
    event_log: Arc<EventLog>,
    memory_budget: Arc<MemoryBudget>,
    _watcher_permit: OwnedSemaphorePermit,
    filter: EventFilter,
    /// The sequence number of the last event that was sent to the client or skipped by its prefix filter.
    cursor_seq: u64,
    /// The sequence number in the last event ID that was sent to the client.
    last_sent_seq: u64,
    /// The snapshot that must be sent before any events from the ring buffer. `None` if no part of a snapshot
    /// remains to be sent.
    start_snapshot: Option<StreamStartSnapshot>,
    /// Whether the stream is held back until the state is complete. This applies to a client that got its state
    /// from another agent, or from an earlier run of this agent. Until this node has joined its cluster, such
    /// a client knows more than the node does.
    is_waiting_for_join: bool,
    sync: SyncProgress,
}

/// The progress towards the `synced` event, which tells the client that its copy is complete.
enum SyncProgress {
    /// The agent itself lacks the state that the client has asked for.
    Withheld,
    /// The event follows the change `seq`, and names the `missing` members.
    Due {
        seq: u64,
        missing: Vec<String>,
    },
    Sent,
}

impl EventStreamReader {
    /// Creates a reader that resumes after `last_event_id`, or starts with a snapshot if there is no usable
    /// ID.
    async fn new(
        state: Arc<AppState>,
        budget: Arc<MemoryBudget>,
        permit: OwnedSemaphorePermit,
        filter: EventFilter,
        last_event_id: Option<&axum::http::HeaderValue>,
    ) -> Result<Self, Problem> {
        let event_log = Arc::clone(&state.event_log);
        let seq = match last_event_id.and_then(|id| id.to_str().ok()) {
            Some(id) => event_log.parse_event_id(id).await,
            None => None,
        };
        let start_seq = seq.unwrap_or_default();
        let mut reader = Self {
            state,
            event_log,
            memory_budget: budget,
            _watcher_permit: permit,
            filter,
            cursor_seq: start_seq,
            last_sent_seq: start_seq,
            start_snapshot: None,
            is_waiting_for_join: false,
            sync: SyncProgress::Sent,
        };
        match (last_event_id, seq) {
            (None, _) => reader.restart_from_snapshot(None).await?,
            (Some(_), None) if reader.may_replace_copy().await? => {
                reader.restart_from_snapshot(Some(None)).await?;
            }
            (Some(_), None) => reader.is_waiting_for_join = true,
            // If the next event is no longer in the ring, the first read detects that.
            (Some(_), Some(_)) => {}
        }
        Ok(reader)
    }

    /// Returns the missing members if the agent has the state that the client has asked for, and otherwise `None`.
    async fn check_completeness(&self) -> Result<Option<Vec<String>>, Problem> {
        let life_cycle = self.state.catalog.life_cycle().await?;
        let Some(node) = &self.filter.node else {
            return Ok(life_cycle.has_joined.then_some(life_cycle.missing));
        };
        let is_complete =
            node == self.state.node.name().as_str() || life_cycle.has_joined && !life_cycle.is_missing(node);
        Ok(is_complete.then(Vec::new))
    }

    /// Returns whether a client that has a copy from elsewhere may be told to start again.
    async fn may_replace_copy(&self) -> Result<bool, Problem> {
        Ok(self.check_completeness().await?.is_some() || self.filter.partial && self.state.is_ready().await?)
    }

    /// Returns the `synced` event if the client has now received a complete state.
    async fn poll_synced(&mut self) -> Result<Option<SseFrame>, Problem> {
        let node = &self.state.node;
        if matches!(self.sync, SyncProgress::Withheld)
            && let Some(missing) = self.check_completeness().await?
        {
            self.sync = SyncProgress::Due { seq: node.event_position().await?, missing };
        }
        if !matches!(self.sync, SyncProgress::Due { seq, .. } if seq <= self.cursor_seq) {
            return Ok(None);
        }
        let generation = node.generation().await?.0;
        Ok(self.end_of_state_frame(WallClock(unix_time_ms()), generation))
    }

    /// Returns the event that marks the end of the state, unless it has to be withheld.
    fn end_of_state_frame(&mut self, at: WallClock, generation: u64) -> Option<SseFrame> {
        let mut event = EventBody::synced(self.cursor_seq, at, self.state.node.name().as_str(), generation);
        let SyncProgress::Due { missing, .. } = &mut self.sync else {
            "partial".clone_into(&mut event.kind);
            return self.filter.partial.then(|| SseFrame::event(&self.event_log.snapshot_event_id(), &event));
        };
        event.missing = std::mem::take(missing);
        self.sync = SyncProgress::Sent;
        self.last_sent_seq = self.cursor_seq;
        Some(SseFrame::event(&self.event_log.event_id(self.cursor_seq), &event))
    }

    /// Restarts the stream from a snapshot of the current state.
    ///
    /// `gap` is `None` if the client missed no events, `Some(Some(seq))` if it missed those after sequence
    /// number `seq`, and `Some(None)` if it missed events since an unknown point.
    async fn restart_from_snapshot(&mut self, gap: Option<Option<u64>>) -> Result<(), Problem> {
        let completeness = self.check_completeness().await?;
        let initial_state =
            self.event_log.build_stream_start_snapshot(&self.filter.prefix, &self.memory_budget).await?;
        let StreamStartSnapshot { seq, taken_at, generation, .. } = initial_state;
        self.sync = completeness.map_or(SyncProgress::Withheld, |missing| SyncProgress::Due { seq, missing });
        let gap_frame = gap.map(|last_known_seq| {
            let missed_event_count = last_known_seq.map(|last_known_seq| seq.saturating_sub(last_known_seq));
            let node = self.event_log.node.name().as_str();
            SseFrame::event(
                &self.event_log.snapshot_event_id(),
                &EventBody::gap(seq, taken_at, node, generation, missed_event_count),
            )
        });
        self.start_snapshot = Some(StreamStartSnapshot { missed_events_frame: gap_frame, ..initial_state });
        Ok(())
    }

    fn next_snapshot_frame(&mut self) -> Option<SseFrame> {
        let initial_state = self.start_snapshot.as_mut()?;
        let StreamStartSnapshot { seq, taken_at, generation, .. } = *initial_state;
        let is_wanted = |event: &Event| {
            let key = if let EventKind::Set { key, .. } = &event.kind { Some(key.as_str()) } else { None };
            self.filter.matches(event.node.as_str(), key)
        };
        if let Some(gap_frame) = initial_state.missed_events_frame.take() {
            Some(gap_frame)
        } else if let Some(event) = initial_state.snapshot.find(is_wanted) {
            Some(SseFrame::event(
                &self.event_log.snapshot_event_id(),
                &EventBody::new(seq, &Event { at: taken_at, ..event }),
            ))
        } else {
            self.cursor_seq = seq;
            self.start_snapshot = None;
            self.end_of_state_frame(taken_at, generation)
        }
    }

    /// Returns the frame to send while there are no events. If the prefix filter has skipped events, the
    /// frame advances the client's last event ID past the skipped events.
    fn keep_alive_frame(&mut self) -> SseFrame {
        if self.last_sent_seq == self.cursor_seq || !matches!(self.sync, SyncProgress::Sent) {
            return SseFrame::keep_alive_comment();
        }
        self.last_sent_seq = self.cursor_seq;
        SseFrame::event_id_update(&self.event_log.event_id(self.cursor_seq))
    }
}

impl FrameSource for EventStreamReader {
    async fn next_frame(&mut self) -> Option<SseFrame> {
        let keep_alive_at = Instant::now() + JOIN_KEEP_ALIVE_INTERVAL;
        while self.is_waiting_for_join {
            if self.may_replace_copy().await.ok()? {
                self.is_waiting_for_join = false;
                self.restart_from_snapshot(Some(None)).await.ok()?;
            } else if timeout_at(keep_alive_at, sleep(JOIN_POLL_INTERVAL)).await.is_err() {
                // The frame has no ID, so that the client still reconnects with the ID that it has.
                return Some(SseFrame::keep_alive_comment());
            }
        }
        loop {
            if let Some(frame) = self.next_snapshot_frame() {
                return Some(frame);
            }
            if let Some(frame) = self.poll_synced().await.ok()? {
                return Some(frame);
            }
            let is_synced = matches!(self.sync, SyncProgress::Sent);
            let read = self.event_log.wait_for_event(&mut self.cursor_seq, &self.filter);
            let result = if is_synced { Ok(read.await) } else { timeout(JOIN_POLL_INTERVAL, read).await };
            match result.unwrap_or(Some(RingReadResult::UpToDate))? {
                // A client that resumed after this event would never be told that its copy is complete.
                RingReadResult::Frame(frame) if !is_synced => {
                    return Some(frame.with_id(&self.event_log.snapshot_event_id()));
                }
                RingReadResult::Frame(frame) => {
                    self.last_sent_seq = self.cursor_seq;
                    return Some(frame);
                }
                RingReadResult::Lagged => {
                    self.restart_from_snapshot(Some(Some(self.cursor_seq))).await.ok()?;
                }
                RingReadResult::UpToDate if Instant::now() < keep_alive_at => {}
                RingReadResult::UpToDate => return Some(self.keep_alive_frame()),
            }
        }
    }
}

/// How often a stream looks whether the state has become complete.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between keep-alive frames while a stream waits for this node to join.
const JOIN_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
