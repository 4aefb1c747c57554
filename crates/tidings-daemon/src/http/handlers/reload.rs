//! Handles `POST /v1/reload`, which asks the agent's main loop to reload the configuration.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use tidings_api::bodies::agent_control::ReloadBody;
use tidings_api::error::CliError;
use tokio::sync::oneshot;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

pub(crate) async fn reload_config(State(state): State<Arc<AppState>>) -> Result<Json<ReloadBody>, Problem> {
    let Some(reload_sender) = &state.reload_sender else {
        let detail = "the nodes of `tidings demo` have no configuration to reload";
        return Err(Problem::new(ProblemKind::ReloadFailed, detail, "start a node with `tidings agent`"));
    };
    let (request, result) = oneshot::channel();
    // If sending fails, the request is dropped, which `result` reports.
    let _ = reload_sender.send(request).await;
    match result.await {
        Ok(Ok(report)) => Ok(Json(report)),
        Ok(Err(CliError::Message { message, fix, .. })) => {
            let detail = format!("cannot reload the configuration: {message}");
            Err(Problem::new(ProblemKind::ReloadFailed, detail, fix))
        }
        Ok(Err(CliError::BrokenPipe)) | Err(_) => Err(Problem::node_leaving()),
    }
}
