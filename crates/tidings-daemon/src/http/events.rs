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
use tidings_api::timing::KEEP_ALIVE;
use tokio::sync::OwnedSemaphorePermit;

use crate::http::budget::Budget;
use crate::http::event_log::frame::{self, Frame, Source};
use crate::http::event_log::ring::Read;
use crate::http::event_log::{News, Prelude};
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;

/// Which events to read.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Which {
    /// Leaves out keys that begin otherwise. Changes of nodes are always sent.
    #[serde(default)]
    prefix: String,
}

/// Answers the route.
pub(crate) async fn follow(
    State(desk): State<Arc<Desk>>,
    Extension(budget): Extension<Arc<Budget>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(Which { prefix }) = Query::try_from_uri(&uri).map_err(|error| {
        Problem::new(Kind::BadRequest, error.body_text(), "ask with ?prefix=TEXT, or without")
    })?;
    let seat = Arc::clone(&desk.seats).try_acquire_owned().map_err(|_| Problem::too_many(desk.readers))?;
    Ok(frame::answer(Reader::new(desk, budget, seat, prefix, headers.get("last-event-id")).await?))
}

/// A reader of events.
struct Reader {
    desk: Arc<Desk>,
    news: Arc<News>,
    budget: Arc<Budget>,
    _seat: OwnedSemaphorePermit,
    prefix: String,
    /// The number of the last change that it was sent, or that was left out for it.
    seq: u64,
    /// The number in the last id that it was sent.
    known: u64,
    /// What it is sent before it goes on with the ring.
    prelude: Option<Prelude>,
    /// Whether it has the state from another agent, or from before this one started anew, and this one has not come to
    /// its cluster yet. Until then it keeps what it has, which is more than this agent knows.
    is_ahead: bool,
}

impl Reader {
    /// A reader that goes on after the id `after`, if there is one.
    async fn new(
        desk: Arc<Desk>,
        budget: Arc<Budget>,
        seat: OwnedSemaphorePermit,
        prefix: String,
        after: Option<&axum::http::HeaderValue>,
    ) -> Result<Self, Problem> {
        let news = Arc::clone(&desk.news);
        let seq = match after.and_then(|id| id.to_str().ok()) {
            Some(id) => news.seq(id).await,
            None => None,
        };
        let is_ahead = after.is_some() && seq.is_none() && !desk.is_ready().await?;
        let from = seq.unwrap_or_default();
        let mut reader =
            Self { desk, news, budget, _seat: seat, prefix, seq: from, known: from, prelude: None, is_ahead };
        match (after, seq) {
            (None, _) => reader.begin(None).await?,
            (Some(_), None) if !is_ahead => reader.begin(Some(None)).await?,
            // If the next change is no longer in the ring, the first read shows that.
            (Some(_), _) => {}
        }
        Ok(reader)
    }

    /// Begins with the present state. `gap` is there if the reader missed changes. It has the number of the last change
    /// that the reader knows, if that is known.
    async fn begin(&mut self, gap: Option<Option<u64>>) -> Result<(), Problem> {
        let prelude = self.news.prelude(&self.prefix, &self.budget).await?;
        let Prelude { seq, at, generation, .. } = prelude;
        let gap = gap.map(|from| {
            let missed = from.map(|from| seq.saturating_sub(from));
            let node = self.news.node.name().as_str();
            Frame::event(&self.news.begun(), &EventBody::gap(seq, at, node, generation, missed))
        });
        self.prelude = Some(Prelude { gap, ..prelude });
        Ok(())
    }

    fn next_of_prelude(&mut self) -> Option<Frame> {
        let prelude = self.prelude.as_mut()?;
        let Prelude { seq, at, generation, .. } = *prelude;
        if let Some(gap) = prelude.gap.take() {
            Some(gap)
        } else if let Some(event) = prelude.snapshot.next() {
            Some(Frame::event(&self.news.begun(), &EventBody::new(seq, &Event { at, ..event })))
        } else {
            self.seq = seq;
            self.known = seq;
            self.prelude = None;
            let synced = EventBody::synced(seq, at, self.news.node.name().as_str(), generation);
            Some(Frame::event(&self.news.id(seq), &synced))
        }
    }

    /// What is sent while there is no event. The reader is told its place if changes were left out for it.
    fn idle(&mut self) -> Frame {
        if self.known == self.seq {
            return Frame::comment();
        }
        self.known = self.seq;
        Frame::here(&self.news.id(self.seq))
    }
}

impl Source for Reader {
    async fn next(&mut self) -> Option<Frame> {
        if self.is_ahead {
            if tokio::time::timeout(PATIENCE, self.desk.ready()).await.is_err() {
                // Without an id, so that the client still asks with the one that it has.
                return Some(Frame::comment());
            }
            self.is_ahead = false;
            self.begin(Some(None)).await.ok()?;
        }
        loop {
            if let Some(frame) = self.next_of_prelude() {
                return Some(frame);
            }
            let read = self.news.ring().read(&mut self.seq, &self.prefix);
            match read {
                Read::Frame(frame) => {
                    self.known = self.seq;
                    return Some(frame);
                }
                Read::Lost => self.begin(Some(Some(self.seq))).await.ok()?,
                Read::Nothing => {
                    let seq = self.seq;
                    let mut last = self.news.last.clone();
                    let more = last.wait_for(|last| *last > seq);
                    match tokio::time::timeout(KEEP_ALIVE, more).await {
                        Ok(more) => drop(more.ok()?),
                        Err(_) => return Some(self.idle()),
                    }
                }
            }
        }
    }
}

/// How long a reader that is ahead waits for a sign that the agent is there.
const PATIENCE: Duration = Duration::from_secs(1);
