//! The changes that the node has noticed, kept for the readers of `/v1/events`.

pub(super) mod frame;
pub(super) mod ring;
pub(super) mod snapshot;
#[cfg(test)]
mod tests;
mod values;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidings::{Event, Node, Notice, WallClock, Watch};
use tidings_api::body::EntryBody;
use tidings_api::event::EventBody;
use tidings_api::time::time_of;
use tokio::sync::watch;

use crate::http::budget::Budget;
use crate::http::event_log::frame::Frame;
use crate::http::event_log::ring::{Entry, Ring};
use crate::http::event_log::snapshot::{SharedChunks, Snapshot, key_of};
use crate::http::event_log::values::Values;
use crate::http::problem::Problem;
use crate::timeline::Timeline;

/// The changes that a node notices, kept for readers. A task takes them in, so they can lag behind the node. Whatever
/// answers from them has to call `catch_up` first.
pub struct News {
    pub(super) node: Node,
    /// The beginning of all ids of this run of the agent. The ids of other runs begin differently.
    start: String,
    ring: Mutex<Ring>,
    /// The number of the last change in the ring. The channel ends with the node.
    pub(super) last: watch::Receiver<u64>,
    /// What the snapshots of all readers share. The lock also ensures that only one full copy of the state is in transit.
    chunks: tokio::sync::Mutex<SharedChunks>,
    /// The last write of each key.
    values: Mutex<Values>,
    pub(super) timeline: Arc<Timeline>,
}

/// The state at one moment.
pub(crate) struct Scene {
    /// The number of the last change in it.
    pub(super) seq: u64,
    at: WallClock,
    generation: u64,
    events: Vec<Event>,
}

impl News {
    /// Starts a task that gathers the changes that `node` notices, until it stops.
    ///
    /// An earlier run of the agent may have saved changes of nodes in `data_dir`.
    pub async fn gather(node: &Node, data_dir: Option<&Path>) -> Result<Arc<Self>, tidings::Error> {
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
    pub fn settle(&self) {
        self.timeline.settle();
    }

    /// Returns once the timeline is saved, after the node has stopped.
    pub(crate) async fn saved(&self) {
        self.timeline.saved().await;
    }

    /// The present state.
    pub(super) async fn scene(&self) -> Result<Scene, tidings::Error> {
        let mut watch = self.node.watch("").await?;
        let events = watch.take_state();
        let at = events.first().map_or(WallClock::default(), |event| event.at);
        let generation = self.node.generation().await?.0;
        Ok(Scene { seq: watch.position(), at, generation, events })
    }

    /// The present state for a reader of the keys under `prefix`. Waits while `budget` is exceeded.
    pub(super) async fn prelude(&self, prefix: &str, budget: &Arc<Budget>) -> Result<Prelude, Problem> {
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

    pub(super) fn id(&self, seq: u64) -> String {
        format!("{}-{seq}", self.start)
    }

    /// The id of all events of the state. A reader that connects again with it gets the whole state.
    pub(super) fn begun(&self) -> String {
        format!("{}-begun", self.start)
    }

    /// The number in an id, if this run of the agent gave it.
    pub(super) async fn seq(&self, id: &str) -> Option<u64> {
        let (start, seq) = id.rsplit_once('-')?;
        let seq = seq.parse().ok()?;
        self.catch_up().await;
        (start == self.start && seq <= *self.last.borrow()).then_some(seq)
    }

    pub(super) fn ring(&self) -> MutexGuard<'_, Ring> {
        lock(&self.ring)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics while holding it")
}

/// How long an answer waits for changes that the node has had, and that are not taken in yet.
pub(super) const CATCH_UP: Duration = Duration::from_secs(2);

/// The state, for a reader that does not have it yet.
pub(super) struct Prelude {
    pub(super) gap: Option<Frame>,
    /// The number of the last change in the state.
    pub(super) seq: u64,
    pub(super) at: WallClock,
    pub(super) generation: u64,
    pub(super) snapshot: Snapshot,
}
