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
use tidings::{Event, EventKind};
use tidings_api::event::EventBody;
use tokio::sync::OwnedSemaphorePermit;

use crate::http::app_state::AppState;
use crate::http::event_log::filter::EventFilter;
use crate::http::event_log::ring_buffer::RingReadResult;
use crate::http::event_log::sse_frame::{self, FrameSource, SseFrame};
use crate::http::event_log::{EventLog, StreamStartSnapshot};
use crate::http::extractors::parse_query;
use crate::http::memory_budget::MemoryBudget;
use crate::http::problem_details::Problem;

/// Handles `GET /v1/events`. A client resumes an earlier stream by sending the `Last-Event-ID` header.
pub(crate) async fn stream_events(
    State(state): State<Arc<AppState>>,
    Extension(budget): Extension<Arc<MemoryBudget>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut filter: EventFilter = parse_query(&uri)?;
    filter.node = filter.node.map(|node| state.resolve_node(&node).to_owned());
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
    /// Whether the stream is held back until this node is ready. This applies to a client that got its state
    /// from another agent, or from an earlier run of this agent. Until this node has joined its cluster, such
    /// a client knows more than the node does.
    is_waiting_for_join: bool,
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
        let is_waiting_for_join = last_event_id.is_some() && seq.is_none() && !state.is_ready().await?;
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
            is_waiting_for_join,
        };
        match (last_event_id, seq) {
            (None, _) => reader.restart_from_snapshot(None).await?,
            (Some(_), None) if !is_waiting_for_join => reader.restart_from_snapshot(Some(None)).await?,
            // If the next event is no longer in the ring, the first read detects that.
            (Some(_), _) => {}
        }
        Ok(reader)
    }

    /// Restarts the stream from a snapshot of the current state.
    ///
    /// `gap` is `None` if the client missed no events, `Some(Some(seq))` if it missed those after sequence
    /// number `seq`, and `Some(None)` if it missed events since an unknown point.
    async fn restart_from_snapshot(&mut self, gap: Option<Option<u64>>) -> Result<(), Problem> {
        let initial_state =
            self.event_log.build_stream_start_snapshot(&self.filter.prefix, &self.memory_budget).await?;
        let StreamStartSnapshot { seq, taken_at, generation, .. } = initial_state;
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
            self.last_sent_seq = seq;
            self.start_snapshot = None;
            let synced_event =
                EventBody::synced(seq, taken_at, self.event_log.node.name().as_str(), generation);
            Some(SseFrame::event(&self.event_log.event_id(seq), &synced_event))
        }
    }

    /// Returns the frame to send while there are no events. If the prefix filter has skipped events, the
    /// frame advances the client's last event ID past the skipped events.
    fn keep_alive_frame(&mut self) -> SseFrame {
        if self.last_sent_seq == self.cursor_seq {
            return SseFrame::keep_alive_comment();
        }
        self.last_sent_seq = self.cursor_seq;
        SseFrame::event_id_update(&self.event_log.event_id(self.cursor_seq))
    }
}

impl FrameSource for EventStreamReader {
    async fn next_frame(&mut self) -> Option<SseFrame> {
        if self.is_waiting_for_join {
            if tokio::time::timeout(JOIN_KEEP_ALIVE_INTERVAL, self.state.wait_until_ready()).await.is_err() {
                // The frame has no ID, so that the client still reconnects with the ID that it has.
                return Some(SseFrame::keep_alive_comment());
            }
            self.is_waiting_for_join = false;
            self.restart_from_snapshot(Some(None)).await.ok()?;
        }
        loop {
            if let Some(frame) = self.next_snapshot_frame() {
                return Some(frame);
            }
            match self.event_log.wait_for_event(&mut self.cursor_seq, &self.filter).await? {
                RingReadResult::Frame(frame) => {
                    self.last_sent_seq = self.cursor_seq;
                    return Some(frame);
                }
                RingReadResult::Lagged => {
                    self.restart_from_snapshot(Some(Some(self.cursor_seq))).await.ok()?;
                }
                RingReadResult::UpToDate => return Some(self.keep_alive_frame()),
            }
        }
    }
}

/// The interval between keep-alive frames while a stream waits for this node to join.
const JOIN_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
