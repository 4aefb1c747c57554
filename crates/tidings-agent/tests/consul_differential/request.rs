//! The requests and responses of Consul's HTTP API, as the test sees them.

use std::fmt;

use serde_json::Value;

/// The names of the nodes in each cluster.
pub(crate) const NODES: [&str; 2] = ["n1", "n2"];

#[derive(Debug, Clone)]
pub(crate) struct Request {
    /// The index in [`NODES`] of the node that gets the request.
    pub(crate) node: usize,
    /// Whether the method is `PUT` rather than `GET`.
    pub(crate) is_write: bool,
    /// The fixed part of the path below `/v1/`.
    pub(crate) route: &'static str,
    /// The name or ID that follows the route, or an empty string.
    pub(crate) subject: String,
    pub(crate) params: Vec<(&'static str, String)>,
    pub(crate) body: Option<Value>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The parsed body, or a string if the body is not JSON.
    pub(crate) body: Value,
}

impl Request {
    pub(crate) fn get(node: usize, route: &'static str, subject: &str) -> Self {
        Self { node, is_write: false, route, subject: subject.to_owned(), params: Vec::new(), body: None }
    }

    pub(crate) fn put(node: usize, route: &'static str, subject: &str) -> Self {
        Self { is_write: true, ..Self::get(node, route, subject) }
    }

    pub(crate) fn with_param(mut self, name: &'static str, value: &str) -> Self {
        self.params.push((name, value.to_owned()));
        self
    }

    pub(crate) fn with_body(self, body: Value) -> Self {
        Self { body: Some(body), ..self }
    }

    pub(crate) fn path(&self) -> String {
        format!("/v1/{}{}", self.route, self.subject)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = if self.is_write { "PUT" } else { "GET" };
        write!(f, "{}: {method} {}", NODES[self.node], self.path())?;
        for (index, (name, value)) in self.params.iter().enumerate() {
            write!(f, "{}{name}={value}", if index == 0 { '?' } else { '&' })?;
        }
        self.body.as_ref().map_or(Ok(()), |body| write!(f, " {body}"))
    }
}
