//! `GET /v1/events`: the state of all nodes and then each change, as server-sent events (SSE).
//!
//! One task writes out each change once, and puts it into a ring that all readers share. A reader keeps only its place
//! in the ring, so no other reader waits for a slow one. The state that comes first is shared as well (see `snapshot`),
//! and is serialized event by event, as fast as the reader takes it.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{Event, Node, Notice, WallClock, Watch};
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::body::EntryBody;
use crate::event::{EventBody, time_of};
use crate::http::Desk;
use crate::http::budget::Budget;
use crate::http::events::frame::{Frame, Source};
use crate::http::events::ring::{Entry, Read, Ring};
use crate::http::events::snapshot::{SharedChunks, Snapshot, key_of};
use crate::http::events::values::Values;
use crate::http::problem::{Kind, Problem};
use crate::timeline::Timeline;

pub(super) mod frame;
mod ring;
mod snapshot;
#[cfg(test)]
mod tests;
mod values;

/// The changes that a node notices, kept for readers. A task takes them in, so they can lag behind the node. Whatever
/// answers from them has to [catch up](Self::catch_up) first.
pub(crate) struct News {
    node: Node,
    /// The beginning of all ids of this run of the agent. The ids of other runs begin differently.
    start: String,
    ring: Mutex<Ring>,
    /// The number of the last change in the ring. The channel ends with the node.
    last: watch::Receiver<u64>,
    /// What the snapshots of all readers share. The lock also ensures that only one full copy of the state is in transit.
    chunks: tokio::sync::Mutex<SharedChunks>,
    /// The last write of each key.
    values: Mutex<Values>,
    timeline: Arc<Timeline>,
}

/// The state at one moment.
struct Scene {
    /// The number of the last change in it.
    seq: u64,
    at: WallClock,
    generation: u64,
    events: Vec<Event>,
}

impl News {
    /// Starts a task that gathers the changes that `node` notices, until it stops.
    ///
    /// An earlier run of the agent may have saved changes of nodes in `data_dir`.
    pub(crate) async fn gather(node: &Node, data_dir: Option<&Path>) -> Result<Arc<Self>, tidings::Error> {
        let (news, fill) = Self::new(node, data_dir).await?;
        // This task ends when the node stops, so nothing else has to end it.
        tokio::spawn(fill);
        Ok(news)
    }

    /// The present state of `node`, and the future that takes in its changes.
    async fn new(
        node: &Node,
        data_dir: Option<&Path>,
    ) -> Result<(Arc<Self>, impl Future<Output = ()> + use<>), tidings::Error> {
        let mut watch = node.watch("").await?;
        let state = watch.take_state();
        let values = Mutex::new(Values::of(&state));
        let timeline = Timeline::begin(node, &state, data_dir).await;
        let (told, last) = watch::channel(watch.position());
        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let news = Arc::new(Self {
            node: node.clone(),
            start: format!("{nanos:x}"),
            ring: Mutex::new(Ring::new(watch.position())),
            last,
            chunks: tokio::sync::Mutex::default(),
            values,
            timeline,
        });
        Ok((Arc::clone(&news), news.fill(watch, told)))
    }

    async fn fill(self: Arc<Self>, mut watch: Watch, told: watch::Sender<u64>) {
        while let Some(notice) = watch.next().await {
            match notice {
                Notice::Event(event) => {
                    let last = self.ring().last();
                    let seq = watch.position();
                    let is_renewal = lock(&self.values).take(&event);
                    if seq == last + 1 {
                        // Whoever gets the event finds the change in the timeline.
                        self.timeline.take(&self.node, &event).await;
                        let mut body = EventBody::new(seq, &event);
                        body.changed = is_renewal.then_some(false);
                        let frame = Frame::event(&self.id(seq), &body);
                        self.ring().push(Entry { key: body.key, frame });
                    } else {
                        // Changes were missed, and the state came anew. So the ring begins anew, too, and readers that
                        // are behind get the state.
                        let state = [vec![event], watch.take_state()].concat();
                        *lock(&self.values) = Values::of(&state);
                        self.timeline.catch_up(&self.node, &state).await;
                        self.ring().restart(seq);
                    }
                    told.send_replace(seq);
                }
                Notice::Gap { missed } => {
                    tracing::warn!(missed, "events were missed: the agent is overloaded");
                }
            }
        }
    }

    /// Waits until all changes are taken in that the node has had so far, for [`CATCH_UP`] at most.
    pub(super) async fn catch_up(&self) {
        let caught_up = async {
            let position = self.node.position().await.ok()?;
            self.last.clone().wait_for(|last| *last >= position).await.ok().map(drop)
        };
        // If the node is overloaded or has stopped, what is known so far is the answer.
        let _ = tokio::time::timeout(CATCH_UP, caught_up).await;
    }

    /// Adds to keys when this agent learned of them.
    pub(crate) async fn date<'a>(&self, entries: impl IntoIterator<Item = &'a mut EntryBody>) {
        self.catch_up().await;
        let values = lock(&self.values);
        for entry in entries {
            entry.at = values.learned_at(&entry.owner, &entry.key, entry.version).map(time_of);
        }
    }

    /// What changed lately, with all that earlier answers of the node showed.
    pub(crate) async fn timeline(&self) -> &Timeline {
        self.catch_up().await;
        &self.timeline
    }

    /// Tells the timeline that the node has joined its cluster.
    pub(crate) fn settle(&self) {
        self.timeline.settle();
    }

    /// Returns once the timeline is saved, after the node has stopped.
    pub(crate) async fn saved(&self) {
        self.timeline.saved().await;
    }

    /// The present state.
    async fn scene(&self) -> Result<Scene, tidings::Error> {
        let mut watch = self.node.watch("").await?;
        let events = watch.take_state();
        let at = events.first().map_or(WallClock::default(), |event| event.at);
        let generation = self.node.generation().await?.0;
        Ok(Scene { seq: watch.position(), at, generation, events })
    }

    /// The present state for a reader of the keys under `prefix`. Waits while `budget` is exceeded.
    async fn prelude(&self, prefix: &str, budget: &Arc<Budget>) -> Result<Prelude, Problem> {
        let mut chunks = loop {
            // The snapshot charges for itself, so there is nothing to reserve.
            budget.reserve(0).await?;
            let chunks = self.chunks.lock().await;
            if !budget.is_exceeded() {
                break chunks;
            }
        };
        let Scene { seq, at, generation, mut events } = self.scene().await?;
        events.retain(|event| key_of(event).is_none_or(|key| key.as_str().starts_with(prefix)));
        Ok(Prelude { gap: None, seq, at, generation, snapshot: chunks.snapshot(&events, budget) })
    }

    fn id(&self, seq: u64) -> String {
        format!("{}-{seq}", self.start)
    }

    /// The id of all events of the state. A reader that connects again with it gets the whole state.
    fn begun(&self) -> String {
        format!("{}-begun", self.start)
    }

    /// The number in an id, if this run of the agent gave it.
    async fn seq(&self, id: &str) -> Option<u64> {
        let (start, seq) = id.rsplit_once('-')?;
        let seq = seq.parse().ok()?;
        self.catch_up().await;
        (start == self.start && seq <= *self.last.borrow()).then_some(seq)
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        lock(&self.ring)
    }
}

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

/// The state, for a reader that does not have it yet.
struct Prelude {
    gap: Option<Frame>,
    /// The number of the last change in the state.
    seq: u64,
    at: WallClock,
    generation: u64,
    snapshot: Snapshot,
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
            (self.seq, self.known, self.prelude) = (seq, seq, None);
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics while holding it")
}

/// How long an answer waits for changes that the node has had, and that are not taken in yet.
const CATCH_UP: Duration = Duration::from_secs(2);

/// How long a reader that is ahead waits for a sign that the agent is there.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long a connection may be silent. Some proxies close connections that are silent for a minute.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(10);
