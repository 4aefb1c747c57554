//! Answers the requests of Consul's clients.

use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tidings::Label;
use tidings_api::text::without_passwords;
use tidings_consul::{Asked, Question, Refusal, Subject};

use crate::consul::Consul;
use crate::http::beside::refused;

/// How many bytes of a body are read: more than all nodes could be told.
const BODY: usize = 256 << 10;

pub(super) fn router(consul: Arc<Consul>) -> Router {
    Router::new().fallback(answer).with_state(consul)
}

async fn answer(State(consul): State<Arc<Consul>>, request: Request) -> Response {
    consul.answer(request).await.unwrap_or_else(|refused| refused)
}

/// A refusal as plain text, as clients expect it.
fn text(Refusal { status, text }: Refusal) -> Response {
    (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), text).into_response()
}

impl Consul {
    async fn answer(self: Arc<Self>, request: Request) -> Result<Response, Response> {
        let (head, body) = request.into_parts();
        let bad = |why: &str| text(Refusal::bad(why));
        let Some(path) = head.uri.path().strip_prefix("/v1/") else {
            let why = "this is Consul's API of services, as an agent of Tidings serves it: ask below /v1/";
            return Err(text(Refusal::new(404, why)));
        };
        let part = |part: &str| percent_decode_str(part).decode_utf8().map(String::from);
        let path: Vec<_> =
            path.split('/').map(part).collect::<Result<_, _>>().map_err(|_| bad("the path is not UTF-8"))?;
        let query = Query::<Vec<(String, String)>>::try_from_uri(&head.uri)
            .map_err(|error| bad(&error.body_text()))?
            .0;
        let body = to_bytes(body, BODY).await;
        let body =
            body.map_err(|_| text(Refusal::new(413, format!("the body has more than {BODY} bytes"))))?;
        // The server leaves out the body where only the head is asked for.
        let method = if head.method == Method::HEAD { Method::GET } else { head.method };
        match Asked::read(method.as_str(), &path, &query, &body, &self.datacenter).map_err(text)? {
            Asked::Question(question) => {
                self.answer_query(&question, path.starts_with(&["agent", "checks"].map(String::from))).await
            }
            Asked::Change(change) => {
                self.change(change, body).await.map(|()| StatusCode::OK.into_response()).map_err(text)
            }
        }
    }

    async fn answer_query(&self, question: &Question, is_for_own_checks: bool) -> Result<Response, Response> {
        let mut is_complete = true;
        if let Some(subject) = &question.subject {
            if *subject != Subject::Nothing {
                is_complete = self.is_complete().await?;
            }
            self.wait(subject, question).await?;
        } else if question.is_for_leader() && self.catalog.ready().await.is_err() {
            return Ok(json(&Value::from(""), false));
        }
        let (index, mut answer) = self.view.answer(question);
        if let Some(checks) = answer.as_mut().filter(|_| is_for_own_checks) {
            self.show_latest_outputs(checks).await;
        }
        let is_empty = answer.as_ref().and_then(Value::as_array).is_some_and(Vec::is_empty);
        if !is_complete && is_empty {
            // That there is none is known only to a node that has joined its cluster.
            return Err(no_leader());
        }
        if is_empty && let Some(Subject::Service(name)) = &question.subject {
            self.refuse_if_pending(name).await?;
        }
        let mut response = match answer {
            Some(answer) => json(&answer, question.is_pretty),
            None => StatusCode::NOT_FOUND.into_response(),
        };
        if question.subject.is_some() {
            let headers = response.headers_mut();
            headers.insert("x-consul-index", index.into());
            headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
            headers.insert("x-consul-lastcontact", 0.into());
        }
        Ok(response)
    }

    /// Updates the answer to `agent/checks` with the outputs that have not been published.
    async fn show_latest_outputs(&self, checks: &mut Value) {
        for instance in self.registry.all_of_consul().await.into_iter().filter_map(|own| own.consul) {
            for check in instance.checks() {
                let Some(shown) = checks.get_mut(&check.id) else { continue };
                if shown["ServiceID"] == instance.id() && shown["Status"] == check.status.as_str() {
                    shown["Output"] = without_passwords(&check.output).into();
                }
            }
        }
    }

    /// Whether all instances of the cluster are known. It is an error if none but this node's may be.
    async fn is_complete(&self) -> Result<bool, Response> {
        // Readiness comes first. The other way round, a node that joins between the two calls would count as ready alone,
        // and would answer from a view that has not caught up.
        self.catalog.ready().await.map_err(|_| no_leader())?;
        Ok(self.catalog.joined().await.is_ok() && self.view.complete().await)
    }

    /// Returns an error if a node is still finding out which instances the service has.
    async fn refuse_if_pending(&self, name: &str) -> Result<(), Response> {
        let (Ok(service), Ok(known)) = (Label::new(name), self.catalog.all().await) else { return Ok(()) };
        if known.is_pending(&service) {
            let why = format!("the instances of {service} are not known yet. See why with `tidings status`");
            return Err(text(Refusal::new(500, why)));
        }
        Ok(())
    }

    async fn wait(&self, subject: &Subject, question: &Question) -> Result<(), Response> {
        if question.index == 0 {
            return Ok(());
        }
        let _seat = self.desk.seat().map_err(refused)?;
        tokio::select! {
            biased;
            why = self.desk.ended() => Err(refused(why)),
            () = self.view.wait(subject, question.index, question.wait) => Ok(()),
        }
    }
}

/// What Consul's clients know as: not yet.
fn no_leader() -> Response {
    let why = "No cluster leader: this node has not joined its cluster yet. See why with `tidings status`";
    text(Refusal::new(500, why))
}

fn json(answer: &Value, is_pretty: bool) -> Response {
    let text = if is_pretty { format!("{answer:#}\n") } else { answer.to_string() };
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
