//! Handles `POST /v1/restart`, which asks the agent's main loop for a planned restart.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use tidings_api::bodies::agent_control::RestartBody;
use tidings_api::error::CliError;
use tokio::sync::oneshot;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

pub(crate) async fn restart(State(state): State<Arc<AppState>>) -> Result<Json<RestartBody>, Problem> {
    let Some(restart_sender) = &state.restart_sender else {
        let detail = "the nodes of `tidings demo` cannot restart themselves";
        return Err(Problem::new(ProblemKind::RestartRefused, detail, "start a node with `tidings agent`"));
    };
    let body =
        RestartBody { name: state.node.name().to_string(), generation: state.node.generation().await?.0 };
    let (request, result) = oneshot::channel();
    // If sending fails, the request is dropped, which `result` reports.
    let _ = restart_sender.send(request).await;
    match result.await {
        Ok(Ok(())) => Ok(Json(body)),
        Ok(Err(CliError::Message { message, fix, .. })) => Err(Problem::new(
            ProblemKind::RestartRefused,
            format!("the agent does not restart: {message}"),
            fix,
        )),
        Ok(Err(CliError::BrokenPipe)) | Err(_) => Err(Problem::node_leaving()),
    }
}
