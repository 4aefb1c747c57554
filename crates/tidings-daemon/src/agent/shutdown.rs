//! Stops a running agent, whose node either leaves its cluster or stops for a restart.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::timestamps::unix_time_ms;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::config_reload::ConfigReloader;
use super::node_error_to_cli_error;
use super::saved_addresses::SavedAddresses;
use super::signals::StopSignal;
use crate::config::AgentConfig;
use crate::http::state::AppState;
use crate::http::{self, ConnectionTracker, Listeners};

/// How long leaving the cluster and stopping the HTTP server may take together, counted from the first
/// shutdown signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(7_800);
/// How long HTTP requests in progress may take to finish.
const HTTP_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The same in a planned restart, where the wait counts against the peers' patience.
const HTTP_RESTART_TIMEOUT: Duration = Duration::from_millis(100);
/// How long to wait at shutdown for the latest membership events to be saved to disk.
const HISTORY_SAVE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait at shutdown for the health checks to stop. They stop at once unless the disk hangs.
const CHECK_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait for the disk to save the health of the instances before a restart.
const RESTART_RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the agent stops.
#[derive(Debug, Clone, Copy)]
pub(super) enum StopCause {
    Signal(StopSignal),
    RestartRequest,
    NodeStopped,
}

/// The parts of an agent that have to be stopped in order.
pub(super) struct RunningAgent<'a> {
    pub(super) state: &'a AppState,
    pub(super) http_server: HttpServerTask,
}

impl RunningAgent<'_> {
    /// Stops the agent as its settings prescribe for `cause`, and returns the exit result.
    pub(super) async fn shut_down(
        self,
        cause: StopCause,
        reloader: &ConfigReloader<'_>,
    ) -> Result<(), CliError> {
        let config = &reloader.running_config;
        let state = self.state;
        // Further signals are ignored from here on, because terminals and supervisors often send two.
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        let is_planned_restart = match cause {
            StopCause::Signal(signal) => is_restart_signal(signal, config) && !state.is_leaving(),
            StopCause::RestartRequest => true,
            StopCause::NodeStopped => false,
        };
        // Under another name, this member would never return, and its peers would mark it as unreachable.
        let is_renamed = is_planned_restart && reloader.is_identity_changing().await;
        let stays_member = is_planned_restart && !is_renamed;
        let _ = timeout_at(deadline, SavedAddresses::save(&state.node, config)).await;
        if stays_member {
            self.stop_for_restart(deadline).await;
        } else {
            if is_renamed {
                leave_cluster(state, "the node name or the cluster name has changed", deadline).await?;
            } else if matches!(cause, StopCause::Signal(_)) {
                leave_cluster(state, "received a stop signal", deadline).await?;
            }
            self.stop_server_and_checks(deadline).await;
        }
        let _ = timeout(HISTORY_SAVE_TIMEOUT, state.event_log.wait_until_timeline_saved()).await;
        if let Some(conflict) = state.node.name_conflict_error() {
            return Err(node_error_to_cli_error(&conflict));
        }
        if !state.is_leaving() {
            let fix = "see the log above for the cause";
            return Err(CliError::new(ExitKind::Failed, "the node stopped unexpectedly", fix));
        }
        tracing::info!("{}", if stays_member { "stopped for a restart" } else { "left" });
        Ok(())
    }

    /// Stops the node late, because the time until the next start counts against the peers' patience.
    async fn stop_for_restart(self, deadline: Instant) {
        tracing::info!("stopping for a restart, without leaving the cluster");
        let state = self.state;
        let stopped_at_ms = unix_time_ms();
        state.catalog.begin_leaving();
        let HttpServerTask { shutdown_sender, task: server } = self.http_server;
        drop(shutdown_sender);
        let _ = timeout(CHECK_SHUTDOWN_TIMEOUT, state.registry.stop()).await;
        let save_result =
            timeout(RESTART_RECORD_TIMEOUT, state.registry.save_restart_record(stopped_at_ms)).await;
        if let Err(error) = save_result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(
                %error,
                "cannot save the health of the service instances, so they will be failing after the restart until \
                 their first check"
            );
        }
        // If the node has stopped already, the exit result says why.
        let _ = timeout_at(deadline, state.node.stop_for_restart()).await;
        // Streams and queries end only now that the node has stopped.
        let _ = timeout(HTTP_RESTART_TIMEOUT, server).await;
    }

    /// Stops the HTTP server and the health checks. Each step has its own timeout, and `deadline` additionally
    /// limits the wait for the server.
    async fn stop_server_and_checks(self, deadline: Instant) {
        self.http_server.shut_down(deadline).await;
        // The processes of command checks must not outlive the agent.
        let _ = timeout(CHECK_SHUTDOWN_TIMEOUT, self.state.registry.stop()).await;
    }
}

/// Returns whether `signal` stops the agent for a restart. An agent without a data directory always leaves,
/// because it cannot restore anything.
fn is_restart_signal(signal: StopSignal, config: &AgentConfig) -> bool {
    let should_leave = match signal {
        StopSignal::Interrupt => config.leaves_on_interrupt,
        StopSignal::Terminate => config.leaves_on_terminate,
    };
    !should_leave && config.data_dir.is_some()
}

/// Leaves the cluster gracefully. If that is not finished by `deadline`, logs a warning and gives up.
async fn leave_cluster(state: &AppState, reason: &str, deadline: Instant) -> Result<(), CliError> {
    tracing::info!("{reason}: leaving the cluster");
    match timeout_at(deadline, state.leave()).await {
        Ok(result) => result.map_err(|error| node_error_to_cli_error(&error))?,
        Err(_) => tracing::warn!("timed out while leaving the cluster: the agent is exiting now"),
    }
    Ok(())
}

/// The task that serves the HTTP API. Dropping this value begins a graceful shutdown of the server.
pub(super) struct HttpServerTask {
    shutdown_sender: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl HttpServerTask {
    pub(super) fn spawn(
        routes: Router,
        listeners: Listeners,
        connections: ConnectionTracker,
        state: Arc<AppState>,
    ) -> Self {
        let (shutdown_sender, shutdown_receiver) = oneshot::channel();
        let shutdown_signal = async {
            // Nothing is ever sent: dropping the sender is the signal.
            let _ = shutdown_receiver.await;
        };
        let task =
            tokio::spawn(http::serve(routes, listeners, connections, state, Box::pin(shutdown_signal)));
        Self { shutdown_sender, task }
    }

    /// Stops the server, and waits for the requests in progress, but not beyond `deadline`.
    async fn shut_down(self, deadline: Instant) {
        drop(self.shutdown_sender);
        // The client that asked the agent to leave should get its response, but a slow client must not delay
        // the exit.
        let _ = timeout_at(deadline.min(Instant::now() + HTTP_SHUTDOWN_TIMEOUT), self.task).await;
    }
}
