//! What the page of the demo is told beside what an agent tells, and what it may ask for. Only the process of `tidings demo`
//! has these routes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Bytes;
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;
use serde::Serialize;
use tidings::Node;
use tidings_api::time::millis;
use tidings_daemon::http::exchanges::ExchangeBody;
use tidings_daemon::http::problem::{Kind, Problem};
use tidings_daemon::http::state::Desk;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::demo::acts::Act;
use crate::demo::stage::Stage;
use crate::demo::teller::Step;

/// What the story and the page share.
pub(super) struct Board {
    scene: Mutex<Scene>,
    /// The nodes that answer.
    cast: Mutex<BTreeMap<String, Node>>,
    asked: mpsc::Sender<Asked>,
}

/// Something that the page asked for, and where to say whether it is done.
pub(super) type Asked = (Act, oneshot::Sender<Result<(), Problem>>);

/// What the page shows of the demo.
#[derive(Debug, Clone, Default, Serialize)]
struct Scene {
    /// What happens, in a sentence, and then how it goes on.
    said: String,
    steps: Vec<Step>,
    /// Whether the story is over, so that the page may do something to the cluster.
    over: bool,
    /// Whether the cluster runs on after the story.
    stays: bool,
    /// How long a round is.
    interval_ms: u64,
    #[serde(flatten)]
    trouble: TroubleBody,
}

/// What was done to the cluster.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct TroubleBody {
    pub(super) killed: Vec<String>,
    pub(super) paused: Vec<String>,
    pub(super) slow: Vec<String>,
    /// The nodes on the side of the cut where the page's node is not.
    pub(super) cut: Vec<String>,
    /// The share of all datagrams that is lost.
    pub(super) loss: f64,
}

/// How many steps are kept.
const STEPS: usize = 10;
/// How old an exchange may be.
const LATELY: Duration = Duration::from_secs(3);
/// How long the nodes have to say with whom they talked. One that was paused meanwhile says nothing.
const WAIT: Duration = Duration::from_secs(1);

impl Board {
    /// A board, and what the page asks for.
    pub(super) fn new(stays: bool, interval: Duration) -> (Arc<Self>, mpsc::Receiver<Asked>) {
        let (asked, asks) = mpsc::channel(1);
        let scene = Mutex::new(Scene { stays, interval_ms: millis(interval), ..Scene::default() });
        (Arc::new(Self { scene, cast: Mutex::default(), asked }), asks)
    }

    /// Begins with something new.
    pub(super) fn begin(&self, said: &str) {
        let mut scene = lock(&self.scene);
        scene.said = said.to_owned();
        scene.steps = Vec::new();
    }

    /// Goes on with it.
    pub(super) fn go_on(&self, step: &Step) {
        let steps = &mut lock(&self.scene).steps;
        steps.drain(..(steps.len() + 1).saturating_sub(STEPS));
        steps.push(step.clone());
    }

    /// Lets the page do something to the cluster.
    pub(super) fn open(&self) {
        lock(&self.scene).over = true;
    }

    /// Notes which nodes answer, and what was done to the others.
    pub(super) fn note(&self, stage: &Stage) {
        *lock(&self.cast) = stage.answering().map(|(name, node)| (name.clone(), node.clone())).collect();
        lock(&self.scene).trouble = stage.trouble();
    }

    /// The routes of the page beside those of an agent.
    pub(super) fn routes(self: Arc<Self>) -> Router<Arc<Desk>> {
        let [told, asked, seen] = [(); 3].map(|()| Arc::clone(&self));
        let tell = move || std::future::ready(Json(lock(&told.scene).clone()));
        let act = move |body: Bytes| {
            let board = Arc::clone(&asked);
            async move { board.ask(&body).await }
        };
        let exchanges = move || {
            let board = Arc::clone(&seen);
            async move { Json(board.exchanges().await) }
        };
        Router::new().route("/v1/demo", get(tell).post(act)).route("/v1/demo/exchanges", get(exchanges))
    }

    /// Has something done to the cluster, and returns how it then is.
    async fn ask(&self, body: &[u8]) -> Result<Json<Scene>, Problem> {
        let act = serde_json::from_slice(body).map_err(|error| {
            let fix = r#"send {"act": "kill"}, or start, pause, resume, slow, cut, lose, write or heal; all but the last ones take a "node""#;
            Problem::new(Kind::BadRequest, format!("this is nothing that can be done: {error}"), fix)
        })?;
        if !lock(&self.scene).over {
            let fix = "wait until it is over; `tidings demo --stay` lets the cluster run on after it";
            return Err(Problem::new(Kind::NotNow, "the demo has not finished its explanation", fix));
        }
        let (reply, done) = oneshot::channel();
        let ended = || Problem::from(tidings::Error::Stopped);
        self.asked.send((act, reply)).await.map_err(|_| ended())?;
        done.await.map_err(|_| ended())??;
        Ok(Json(lock(&self.scene).clone()))
    }

    /// The last exchanges of all nodes.
    async fn exchanges(&self) -> Vec<ExchangeBody> {
        let cast = lock(&self.cast).clone();
        let names = cast.iter().map(|(name, node)| (node.address(), name.clone())).collect();
        let all = join_all(cast.values().map(|node| timeout(WAIT, node.exchanges()))).await;
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(LATELY);
        let mut late = Vec::new();
        for ((name, _), exchanges) in cast.iter().zip(all) {
            let exchanges = exchanges.map_or_else(|_| Vec::new(), Result::unwrap_or_default);
            let recent = exchanges.iter().filter(|exchange| u128::from(exchange.at.0) >= since.as_millis());
            late.extend(recent.map(|exchange| ExchangeBody::new(name, exchange, &names)));
        }
        late
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics while holding it")
}
