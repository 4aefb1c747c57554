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
use tidings_api::time::saturating_millis;
use tidings_daemon::http::exchanges::ExchangeBody;
use tidings_daemon::http::problem::{Problem, ProblemKind};
use tidings_daemon::http::state::AppState;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::demo::actions::DemoAction;
use crate::demo::cluster::DemoCluster;
use crate::demo::printer::DemoStep;

/// What the story and the page share.
pub(super) struct DemoPageState {
    snapshot: Mutex<DemoSnapshot>,
    /// The nodes that answer.
    responsive_nodes: Mutex<BTreeMap<String, Node>>,
    action_sender: mpsc::Sender<ActionRequest>,
}

/// Something that the page asked for, and where to say whether it is done.
pub(super) type ActionRequest = (DemoAction, oneshot::Sender<Result<(), Problem>>);

/// What the page shows of the demo.
#[derive(Debug, Clone, Default, Serialize)]
struct DemoSnapshot {
    /// What happens, in a sentence, and then how it goes on.
    said: String,
    steps: Vec<DemoStep>,
    /// Whether the story is over, so that the page may do something to the cluster.
    over: bool,
    /// Whether the cluster runs on after the story.
    stays: bool,
    /// How long a round is.
    interval_ms: u64,
    #[serde(flatten)]
    trouble: InjectedFaultsBody,
}

/// What was done to the cluster.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct InjectedFaultsBody {
    pub(super) killed: Vec<String>,
    pub(super) paused: Vec<String>,
    pub(super) slow: Vec<String>,
    /// The nodes on the side of the cut where the page's node is not.
    pub(super) cut: Vec<String>,
    /// The share of all datagrams that is lost.
    pub(super) loss: f64,
}

/// How many steps are kept.
const MAX_STEPS_SHOWN: usize = 10;
/// How old an exchange may be.
const MAX_EXCHANGE_AGE: Duration = Duration::from_secs(3);
/// How long the nodes have to say with whom they talked. One that was paused meanwhile says nothing.
const EXCHANGE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl DemoPageState {
    /// A board, and what the page asks for.
    pub(super) fn new(stays: bool, interval: Duration) -> (Arc<Self>, mpsc::Receiver<ActionRequest>) {
        let (asked, asks) = mpsc::channel(1);
        let scene = Mutex::new(DemoSnapshot {
            stays,
            interval_ms: saturating_millis(interval),
            ..DemoSnapshot::default()
        });
        (Arc::new(Self { snapshot: scene, responsive_nodes: Mutex::default(), action_sender: asked }), asks)
    }

    /// Begins with something new.
    pub(super) fn begin_phase(&self, said: &str) {
        let mut scene = lock(&self.snapshot);
        scene.said = said.to_owned();
        scene.steps = Vec::new();
    }

    /// Goes on with it.
    pub(super) fn push_step(&self, step: &DemoStep) {
        let steps = &mut lock(&self.snapshot).steps;
        steps.drain(..(steps.len() + 1).saturating_sub(MAX_STEPS_SHOWN));
        steps.push(step.clone());
    }

    /// Lets the page do something to the cluster.
    pub(super) fn enable_actions(&self) {
        lock(&self.snapshot).over = true;
    }

    /// Notes which nodes answer, and what was done to the others.
    pub(super) fn update_from_cluster(&self, stage: &DemoCluster) {
        *lock(&self.responsive_nodes) =
            stage.responsive_nodes().map(|(name, node)| (name.clone(), node.clone())).collect();
        lock(&self.snapshot).trouble = stage.injected_faults_body();
    }

    /// The routes of the page beside those of an agent.
    pub(super) fn routes(self: Arc<Self>) -> Router<Arc<AppState>> {
        let [told, asked, seen] = [(); 3].map(|()| Arc::clone(&self));
        let tell = move || std::future::ready(Json(lock(&told.snapshot).clone()));
        let act = move |body: Bytes| {
            let board = Arc::clone(&asked);
            async move { board.handle_action_request(&body).await }
        };
        let exchanges = move || {
            let board = Arc::clone(&seen);
            async move { Json(board.recent_exchanges().await) }
        };
        Router::new().route("/v1/demo", get(tell).post(act)).route("/v1/demo/exchanges", get(exchanges))
    }

    /// Has something done to the cluster, and returns how it then is.
    async fn handle_action_request(&self, body: &[u8]) -> Result<Json<DemoSnapshot>, Problem> {
        let act = serde_json::from_slice(body).map_err(|error| {
            let fix = r#"send {"act": "kill"}, or start, pause, resume, slow, cut, lose, write or heal; all but the last ones take a "node""#;
            Problem::new(ProblemKind::BadRequest, format!("this is nothing that can be done: {error}"), fix)
        })?;
        if !lock(&self.snapshot).over {
            let fix = "wait until it is over; `tidings demo --stay` lets the cluster run on after it";
            return Err(Problem::new(ProblemKind::NotNow, "the demo has not finished its explanation", fix));
        }
        let (reply, done) = oneshot::channel();
        let ended = || Problem::from(tidings::Error::Stopped);
        self.action_sender.send((act, reply)).await.map_err(|_| ended())?;
        done.await.map_err(|_| ended())??;
        Ok(Json(lock(&self.snapshot).clone()))
    }

    /// The last exchanges of all nodes.
    async fn recent_exchanges(&self) -> Vec<ExchangeBody> {
        let cast = lock(&self.responsive_nodes).clone();
        let names = cast.iter().map(|(name, node)| (node.address(), name.clone())).collect();
        let all = join_all(cast.values().map(|node| timeout(EXCHANGE_QUERY_TIMEOUT, node.exchanges()))).await;
        let since =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(MAX_EXCHANGE_AGE);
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
