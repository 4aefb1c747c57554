//! Error responses for requests that reach no handler: an unknown path, an unsupported method, or plain HTTP
//! on an HTTPS port.

use axum::http::{Method, Uri};

use crate::http::problem_details::{Problem, ProblemKind};

pub(crate) async fn reject_plain_http() -> Problem {
    https_required_problem()
}

pub(crate) fn https_required_problem() -> Problem {
    let fix =
        "use an https:// URL; on the command line, pass the CA certificate with --api-ca or TIDINGS_API_CA";
    Problem::new(
        ProblemKind::HttpsRequired,
        "this agent requires HTTPS, but the request used plain HTTP",
        fix,
    )
}

pub(crate) async fn route_not_found(uri: Uri) -> Problem {
    let fix = if uri.path().starts_with("/v1/topics/") {
        "if the topic name contains a slash, write the slash as %2F"
    } else {
        "use a path such as /v1/status, /v1/members, /v1/kv or /v1/services; GET /openapi.json \
         lists all routes"
    };
    Problem::new(ProblemKind::NoSuchRoute, format!("the API has no route {}", uri.path()), fix)
}

pub(crate) async fn method_not_allowed(method: Method, uri: Uri) -> Problem {
    let fix = "use one of the methods listed in this response's Allow header";
    Problem::new(
        ProblemKind::MethodNotAllowed,
        format!("{} does not support the {method} method", uri.path()),
        fix,
    )
}
