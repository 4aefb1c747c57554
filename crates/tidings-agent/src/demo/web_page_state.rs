//! The state that the demo shares with its web page, and the HTTP routes under `/v1/demo` that serve it.
//!
//! The page reads the current phase, the injected faults and recent gossip exchanges from these routes, and
//! posts the user's actions to them. Only `tidings demo` has these routes; an ordinary agent does not.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;
use serde::Serialize;
use tidings::Node;
use tidings_api::timestamps::saturating_millis;
use tidings_daemon::http::handlers::gossip_exchanges::ExchangeBody;
use tidings_daemon::http::problem_details::{Problem, ProblemKind};
use tidings_daemon::http::request_body::read_body;
use tidings_daemon::http::state::AppState;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::demo::cluster::DemoCluster;
use crate::demo::printer::DemoStep;
use crate::demo::web_actions::DemoAction;

/// The state shared between the running demo and the HTTP handlers of its web page.
pub(super) struct DemoPageState {
    snapshot: Mutex<DemoSnapshot>,
    /// The nodes that are running and not paused, by name.
    responsive_nodes: Mutex<BTreeMap<String, Node>>,
    action_sender: mpsc::Sender<ActionRequest>,
}

/// An action requested by the web page, with the channel on which to report its result.
pub(super) type ActionRequest = (DemoAction, oneshot::Sender<Result<(), Problem>>);

/// The demo's current state, as returned by `GET /v1/demo`.
#[derive(Debug, Clone, Default, Serialize)]
struct DemoSnapshot {
    /// A sentence that describes the current phase or the latest action.
    said: String,
    /// The most recent steps of the current phase, oldest first.
    steps: Vec<DemoStep>,
    /// Whether the walkthrough has finished, so that the page may request actions.
    over: bool,
    /// Whether the cluster will keep running after the walkthrough.
    stays: bool,
    /// The gossip interval, in milliseconds.
    interval_ms: u64,
    #[serde(flatten)]
    faults: InjectedFaultsBody,
}

/// The currently injected faults, as JSON for the web page. The lists hold node names.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct InjectedFaultsBody {
    pub(super) killed: Vec<String>,
    pub(super) paused: Vec<String>,
    pub(super) slow: Vec<String>,
    /// The nodes whose instance of the demo's service is failing.
    pub(super) failing: Vec<String>,
    /// The nodes that a partition separates from the node that serves the page.
    pub(super) cut: Vec<String>,
    /// The fraction of datagrams that are dropped.
    pub(super) loss: f64,
}

/// The maximum number of steps of the current phase that are kept for the web page.
const MAX_STEPS_SHOWN: usize = 10;
/// Gossip exchanges older than this are not sent to the web page.
const MAX_EXCHANGE_AGE: Duration = Duration::from_secs(3);
/// How long to wait for a node to list its recent gossip exchanges. The timeout is needed because a node that
/// has just been paused would never respond.
const EXCHANGE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl DemoPageState {
    /// Creates the shared state, and returns it with the receiver of the actions that the web page requests.
    pub(super) fn new(
        keeps_running: bool,
        gossip_interval: Duration,
    ) -> (Arc<Self>, mpsc::Receiver<ActionRequest>) {
        let (action_sender, action_receiver) = mpsc::channel(1);
        let snapshot = Mutex::new(DemoSnapshot {
            stays: keeps_running,
            interval_ms: saturating_millis(gossip_interval),
            ..DemoSnapshot::default()
        });
        (Arc::new(Self { snapshot, responsive_nodes: Mutex::default(), action_sender }), action_receiver)
    }

    /// Shows `description` as the current phase on the web page, and clears the previous phase's steps.
    pub(super) fn begin_phase(&self, description: &str) {
        let mut snapshot = lock(&self.snapshot);
        snapshot.said = description.to_owned();
        snapshot.steps = Vec::new();
    }

    /// Appends a step to the current phase, dropping the oldest steps beyond [`MAX_STEPS_SHOWN`].
    pub(super) fn push_step(&self, step: &DemoStep) {
        let steps = &mut lock(&self.snapshot).steps;
        steps.drain(..(steps.len() + 1).saturating_sub(MAX_STEPS_SHOWN));
        steps.push(step.clone());
    }

    /// Marks the walkthrough as finished, which allows the web page to request actions.
    pub(super) fn enable_actions(&self) {
        lock(&self.snapshot).over = true;
    }

    /// Copies the set of running, unpaused nodes and the injected faults from `cluster`.
    pub(super) fn update_from_cluster(&self, cluster: &DemoCluster) {
        *lock(&self.responsive_nodes) =
            cluster.responsive_nodes().map(|(name, node)| (name.clone(), node.clone())).collect();
        lock(&self.snapshot).faults = cluster.injected_faults_body();
    }

    /// Returns the `/v1/demo` routes, which are served in addition to the agent's usual ones.
    pub(super) fn routes(self: Arc<Self>) -> Router<Arc<AppState>> {
        let state = Arc::clone(&self);
        let get_snapshot = move || std::future::ready(Json(lock(&state.snapshot).clone()));
        let state = Arc::clone(&self);
        let post_action = move |body: Body| {
            let state = Arc::clone(&state);
            async move { state.handle_action_request(&read_body(body).await?).await }
        };
        let get_exchanges = move || {
            let state = Arc::clone(&self);
            async move { Json(state.recent_exchanges().await) }
        };
        Router::new()
            .route("/v1/demo", get(get_snapshot).post(post_action))
            .route("/v1/demo/exchanges", get(get_exchanges))
    }

    /// Handles `POST /v1/demo`: passes the requested action to the demo, waits for it to finish, and returns
    /// the new snapshot. Fails while the walkthrough is still running.
    async fn handle_action_request(&self, body: &[u8]) -> Result<Json<DemoSnapshot>, Problem> {
        let action = serde_json::from_slice(body).map_err(|error| {
            let hint = r#"send JSON such as {"act": "kill", "node": "node-2"}; the actions are kill, start, pause, resume, slow, fail and write (with an optional "node"), lose (with a "share"), cut and heal"#;
            Problem::new(ProblemKind::BadRequest, format!("invalid demo action: {error}"), hint)
        })?;
        if !lock(&self.snapshot).over {
            let hint = "wait for the walkthrough to end; start the demo with `tidings demo --stay` to keep the cluster running afterwards";
            return Err(Problem::new(
                ProblemKind::InvalidState,
                "the demo does not accept actions during its walkthrough",
                hint,
            ));
        }
        let (result_sender, result_receiver) = oneshot::channel();
        let stopped_problem = || Problem::from(tidings::Error::Stopped);
        self.action_sender.send((action, result_sender)).await.map_err(|_| stopped_problem())?;
        result_receiver.await.map_err(|_| stopped_problem())??;
        Ok(Json(lock(&self.snapshot).clone()))
    }

    /// Returns the gossip exchanges of all running, unpaused nodes within the last [`MAX_EXCHANGE_AGE`].
    async fn recent_exchanges(&self) -> Vec<ExchangeBody> {
        let nodes = lock(&self.responsive_nodes).clone();
        let names_by_address = nodes.iter().map(|(name, node)| (node.address(), name.clone())).collect();
        let results =
            join_all(nodes.values().map(|node| timeout(EXCHANGE_QUERY_TIMEOUT, node.exchanges()))).await;
        let cutoff =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(MAX_EXCHANGE_AGE);
        let mut bodies = Vec::new();
        for ((name, _), exchanges) in nodes.iter().zip(results) {
            let exchanges = exchanges.map_or_else(|_| Vec::new(), Result::unwrap_or_default);
            let recent = exchanges.iter().filter(|exchange| u128::from(exchange.at.0) >= cutoff.as_millis());
            bodies.extend(recent.map(|exchange| ExchangeBody::new(name, exchange, &names_by_address)));
        }
        bodies
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while holding this lock")
}
