//! Error responses for requests that reach no handler: an unknown path, an unsupported method, or plain HTTP
//! on an HTTPS port.

use axum::http::{Method, Uri};

use crate::http::problem_details::{Problem, ProblemKind};

pub(super) async fn reject_plain_http() -> Problem {
    let fix = "ask https://; for the commands of `tidings`, name the certificate of the authority by --api-ca or TIDINGS_API_CA";
    Problem::new(ProblemKind::BadRequest, "this agent serves HTTPS, and got a request in plain HTTP", fix)
}

pub(super) async fn route_not_found(uri: Uri) -> Problem {
    let fix = if uri.path().starts_with("/v1/topics/") {
        "write a / in the name of a topic as %2F"
    } else {
        "ask for /v1/status, /v1/members, /v1/timeline, /v1/views, /v1/trace/KEY, /v1/exchanges, /v1/kv, /v1/events, /v1/topics, /v1/topics/TOPIC, /v1/services, /v1/route/KEY, /v1/keyring, /v1/sd/prometheus, /openapi.json, /metrics, /livez or /readyz"
    };
    Problem::new(ProblemKind::NoSuchRoute, format!("there is no {}", uri.path()), fix)
}

pub(super) async fn method_not_allowed(method: Method, uri: Uri) -> Problem {
    let fix = "use one of the methods in the header Allow";
    Problem::new(
        ProblemKind::MethodNotAllowed,
        format!("{} can't be asked for with {method}", uri.path()),
        fix,
    )
}
