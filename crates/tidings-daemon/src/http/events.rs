//! `GET /v1/events`: the state of all nodes and then each change, as server-sent events (SSE).
//!
//! One task writes out each change once, and puts it into a ring that all readers share. A reader keeps only its place
//! in the ring, so no other reader waits for a slow one. The state that comes first is shared as well (see `snapshot`),
//! and is serialized event by event, as fast as the reader takes it.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Event;
use tidings_api::event::EventBody;
use tidings_api::timeouts::KEEP_ALIVE_INTERVAL;
use tokio::sync::OwnedSemaphorePermit;

use crate::http::event_log::frame::{self, FrameSource, SseFrame};
use crate::http::event_log::ring::RingRead;
use crate::http::event_log::{EventLog, InitialState};
use crate::http::memory_budget::MemoryBudget;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// Which events to read.
#[derive(Deserialize, JsonSchema)]
pub(super) struct EventFilter {
    /// Leaves out keys that begin otherwise. Changes of nodes are always sent.
    #[serde(default)]
    prefix: String,
}

/// Answers the route.
pub(crate) async fn stream_events(
    State(desk): State<Arc<AppState>>,
    Extension(budget): Extension<Arc<MemoryBudget>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(EventFilter { prefix }) = Query::try_from_uri(&uri).map_err(|error| {
        Problem::new(ProblemKind::BadRequest, error.body_text(), "ask with ?prefix=TEXT, or without")
    })?;
    let seat = Arc::clone(&desk.reader_permits)
        .try_acquire_owned()
        .map_err(|_| Problem::too_many_readers(desk.max_readers))?;
    Ok(frame::sse_response(
        EventStreamReader::new(desk, budget, seat, prefix, headers.get("last-event-id")).await?,
    ))
}

/// A reader of events.
struct EventStreamReader {
    state: Arc<AppState>,
    event_log: Arc<EventLog>,
    budget: Arc<MemoryBudget>,
    _reader_permit: OwnedSemaphorePermit,
    key_prefix: String,
    /// The number of the last change that it was sent, or that was left out for it.
    cursor_seq: u64,
    /// The number in the last id that it was sent.
    last_sent_seq: u64,
    /// What it is sent before it goes on with the ring.
    initial_state: Option<InitialState>,
    /// Whether it has the state from another agent, or from before this one started anew, and this one has not come to
    /// its cluster yet. Until then it keeps what it has, which is more than this agent knows.
    is_waiting_for_join: bool,
}

impl EventStreamReader {
    /// A reader that goes on after the id `after`, if there is one.
    async fn new(
        desk: Arc<AppState>,
        budget: Arc<MemoryBudget>,
        seat: OwnedSemaphorePermit,
        prefix: String,
        after: Option<&axum::http::HeaderValue>,
    ) -> Result<Self, Problem> {
        let news = Arc::clone(&desk.event_log);
        let seq = match after.and_then(|id| id.to_str().ok()) {
            Some(id) => news.parse_event_id(id).await,
            None => None,
        };
        let is_ahead = after.is_some() && seq.is_none() && !desk.is_ready().await?;
        let from = seq.unwrap_or_default();
        let mut reader = Self {
            state: desk,
            event_log: news,
            budget,
            _reader_permit: seat,
            key_prefix: prefix,
            cursor_seq: from,
            last_sent_seq: from,
            initial_state: None,
            is_waiting_for_join: is_ahead,
        };
        match (after, seq) {
            (None, _) => reader.restart_from_snapshot(None).await?,
            (Some(_), None) if !is_ahead => reader.restart_from_snapshot(Some(None)).await?,
            // If the next change is no longer in the ring, the first read shows that.
            (Some(_), _) => {}
        }
        Ok(reader)
    }

    /// Begins with the present state. `gap` is there if the reader missed changes. It has the number of the last change
    /// that the reader knows, if that is known.
    async fn restart_from_snapshot(&mut self, gap: Option<Option<u64>>) -> Result<(), Problem> {
        let prelude = self.event_log.initial_state(&self.key_prefix, &self.budget).await?;
        let InitialState { seq, taken_at: at, generation, .. } = prelude;
        let gap = gap.map(|from| {
            let missed = from.map(|from| seq.saturating_sub(from));
            let node = self.event_log.node.name().as_str();
            SseFrame::event(
                &self.event_log.snapshot_event_id(),
                &EventBody::gap(seq, at, node, generation, missed),
            )
        });
        self.initial_state = Some(InitialState { gap_frame: gap, ..prelude });
        Ok(())
    }

    fn next_initial_frame(&mut self) -> Option<SseFrame> {
        let prelude = self.initial_state.as_mut()?;
        let InitialState { seq, taken_at: at, generation, .. } = *prelude;
        if let Some(gap) = prelude.gap_frame.take() {
            Some(gap)
        } else if let Some(event) = prelude.snapshot.next() {
            Some(SseFrame::event(
                &self.event_log.snapshot_event_id(),
                &EventBody::new(seq, &Event { at, ..event }),
            ))
        } else {
            self.cursor_seq = seq;
            self.last_sent_seq = seq;
            self.initial_state = None;
            let synced = EventBody::synced(seq, at, self.event_log.node.name().as_str(), generation);
            Some(SseFrame::event(&self.event_log.event_id(seq), &synced))
        }
    }

    /// What is sent while there is no event. The reader is told its place if changes were left out for it.
    fn keep_alive_frame(&mut self) -> SseFrame {
        if self.last_sent_seq == self.cursor_seq {
            return SseFrame::keep_alive_comment();
        }
        self.last_sent_seq = self.cursor_seq;
        SseFrame::position_marker(&self.event_log.event_id(self.cursor_seq))
    }
}

impl FrameSource for EventStreamReader {
    async fn next_frame(&mut self) -> Option<SseFrame> {
        if self.is_waiting_for_join {
            if tokio::time::timeout(JOIN_KEEP_ALIVE_INTERVAL, self.state.wait_until_ready()).await.is_err() {
                // Without an id, so that the client still asks with the one that it has.
                return Some(SseFrame::keep_alive_comment());
            }
            self.is_waiting_for_join = false;
            self.restart_from_snapshot(Some(None)).await.ok()?;
        }
        loop {
            if let Some(frame) = self.next_initial_frame() {
                return Some(frame);
            }
            let read = self.event_log.lock_ring().read_next(&mut self.cursor_seq, &self.key_prefix);
            match read {
                RingRead::Frame(frame) => {
                    self.last_sent_seq = self.cursor_seq;
                    return Some(frame);
                }
                RingRead::Lagged => self.restart_from_snapshot(Some(Some(self.cursor_seq))).await.ok()?,
                RingRead::UpToDate => {
                    let seq = self.cursor_seq;
                    let mut last = self.event_log.last_seq.clone();
                    let more = last.wait_for(|last| *last > seq);
                    match tokio::time::timeout(KEEP_ALIVE_INTERVAL, more).await {
                        Ok(more) => drop(more.ok()?),
                        Err(_) => return Some(self.keep_alive_frame()),
                    }
                }
            }
        }
    }
}

/// How long a reader that is ahead waits for a sign that the agent is there.
const JOIN_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
