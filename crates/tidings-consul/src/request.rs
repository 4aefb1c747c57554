//! What clients ask for: the path, the query and the method of a request.

use std::time::Duration;

use serde_json::Value;

use crate::check::Status;
use crate::directory::{WatchScope, fold_case};
use crate::error::RequestError;
use crate::fields::{self, JsonFields};
use crate::filter::Filter;
use crate::filter::schema::{self, FieldType};

/// What a request asks for.
#[derive(Debug)]
pub enum ApiRequest {
    /// An answer from the directory.
    Question(ReadRequest),
    /// A change at this agent.
    Change(WriteRequest),
}

/// A question to the directory.
#[derive(Debug)]
pub struct ReadRequest {
    pub(crate) endpoint: ReadEndpoint,
    /// What it is about. `AlwaysEmptyList` if it is only about this agent: then it has no index, and never waits.
    pub subject: Option<WatchScope>,
    /// The index that the client had last. It waits for a later one, unless this is 0.
    pub index: u64,
    /// How long it waits at most.
    pub wait: Duration,
    /// Whether the answer is for people.
    pub is_pretty: bool,
    pub(crate) passing_only: bool,
    pub(crate) required_tags: Vec<String>,
    pub(crate) has_node_meta_filter: bool,
    pub(crate) near_node: Option<String>,
    filter: Option<Filter>,
}

/// What to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadEndpoint {
    AgentSelf,
    AgentHost,
    AgentServices,
    AgentService(String),
    AgentChecks,
    AgentMembers,
    StatusLeader,
    StatusPeers,
    CatalogDatacenters,
    CatalogNodes,
    CatalogNode(String),
    /// All names of services with their tags.
    CatalogServices,
    CatalogService(String),
    HealthService(String),
    HealthChecks(CheckSelector),
    /// A list that is always empty.
    AlwaysEmptyList,
    /// A key, which is never there.
    MissingKvKey,
}

impl ReadEndpoint {
    /// The type of the items that `?filter` selects. `AlwaysEmptyList` if the route ignores that parameter.
    fn filter_item_type(&self) -> Option<FieldType> {
        match self {
            Self::CatalogNodes => Some(schema::NODE),
            Self::AgentServices | Self::CatalogNode(_) => Some(schema::SERVICE),
            Self::AgentChecks | Self::HealthChecks(_) => Some(schema::CHECK),
            Self::CatalogServices | Self::CatalogService(_) => Some(schema::CATALOG_ENTRY),
            Self::HealthService(_) => Some(schema::HEALTH_ENTRY),
            Self::AgentSelf
            | Self::AgentHost
            | Self::AgentService(_)
            | Self::AgentMembers
            | Self::StatusLeader
            | Self::StatusPeers
            | Self::CatalogDatacenters
            | Self::AlwaysEmptyList
            | Self::MissingKvKey => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckSelector {
    ByService(String),
    ByNode(String),
    ByStatus(Status),
    All,
}

/// A change at this agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteRequest {
    /// Register the instance in the body.
    Register {
        /// Whether checks that the body lacks are removed.
        replaces_checks: bool,
    },
    /// Deregister the instance with this ID.
    Deregister(String),
    /// Take an instance out of service, or put it back.
    Maintain {
        /// Its ID.
        id: String,
        /// Whether it is taken out.
        is_on: bool,
        /// Why.
        reason: String,
    },
    /// Add the check in the body to an instance.
    RegisterCheck,
    /// Remove the check with this ID.
    DeregisterCheck(String),
    /// Take a heartbeat.
    Hear {
        /// The ID of the check.
        check: String,
        /// How the instance is.
        status: Status,
        /// What it says of that.
        output: String,
    },
}

/// How long a question waits if it does not say so, and at most.
const DEFAULT_BLOCKING_WAIT: Duration = Duration::from_secs(300);
const MAX_BLOCKING_WAIT: Duration = Duration::from_secs(600);

/// The pairs of a query.
struct QueryParams<'a>(&'a [(String, String)]);

impl QueryParams<'_> {
    fn first_value(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn non_empty_value(&self, name: &str) -> Option<&str> {
        self.first_value(name).filter(|value| !value.is_empty())
    }

    /// Whether it is there: alone, or with a word that says yes.
    fn parse_flag(&self, name: &str) -> Result<bool, RequestError> {
        match self.first_value(name) {
            None => Ok(false),
            Some("") => Ok(true),
            Some(text) => fields::parse_go_bool(text)
                .ok_or_else(|| RequestError::bad_request(format!("Invalid value for ?{name}"))),
        }
    }
}

impl ApiRequest {
    /// Reads a request: its method, the decoded parts of its path after `/v1/`, its query, and its body.
    ///
    /// # Errors
    /// It is not understood, or asks for what an agent of Tidings never does.
    pub fn parse(
        method: &str,
        path: &[String],
        query: &[(String, String)],
        body: &[u8],
        datacenter: &str,
    ) -> Result<Self, RequestError> {
        let query = QueryParams(query);
        // A name may have slashes that were not escaped.
        let rest = |from: usize| path.get(from..).unwrap_or_default().join("/");
        let parts: Vec<_> = path.iter().map(String::as_str).collect();
        let parts = parts.as_slice();
        reject_unsupported_route(method, parts)?;
        if method == "PUT" {
            let change = parse_write_route(parts, &query, body, &rest)?;
            return change.map(Self::Change).ok_or_else(|| unknown_route_error(method, path));
        }
        let Some((read, subject)) = parse_read_route(parts, &rest).filter(|_| method == "GET") else {
            return Err(unknown_route_error(method, path));
        };
        ReadRequest::from_query_params(read, subject, &query, datacenter).map(Self::Question)
    }
}

fn unknown_route_error(method: &str, path: &[String]) -> RequestError {
    let text = format!(
        "this agent of Tidings has no {method} /v1/{}: it serves Consul's API of services",
        path.join("/")
    );
    RequestError::new(404, text)
}

/// Refuses what needs one order of all writes, or a service mesh. Half of it would be worse than nothing.
fn reject_unsupported_route(method: &str, parts: &[&str]) -> Result<(), RequestError> {
    let is_read = method == "GET";
    Err(RequestError::permission_denied(match *parts {
        ["kv", ..] if !is_read => {
            "Tidings has no store with one order of writes: keep configuration elsewhere".to_owned()
        }
        ["session", ..] if is_read => return Ok(()),
        ["session" | "txn", ..] => {
            "Tidings has no locks, sessions and transactions, since no node leads".to_owned()
        }
        ["catalog", "register" | "deregister"] => {
            "only the agent of a node changes its services: use /v1/agent/service/ there".to_owned()
        }
        [
            what @ ("acl" | "connect" | "config" | "discovery-chain" | "event" | "exported-services"
            | "operator" | "peering" | "peerings" | "query" | "snapshot"),
            ..,
        ]
        | [
            "agent",
            what @ ("connect" | "force-leave" | "join" | "leave" | "maintenance" | "monitor" | "reload"
            | "token"),
            ..,
        ] => {
            format!("Tidings serves no {what}")
        }
        _ => return Ok(()),
    }))
}

fn parse_write_route(
    parts: &[&str],
    query: &QueryParams<'_>,
    body: &[u8],
    rest: &impl Fn(usize) -> String,
) -> Result<Option<WriteRequest>, RequestError> {
    Ok(Some(match *parts {
        ["agent", "service", "register"] => {
            WriteRequest::Register { replaces_checks: query.parse_flag("replace-existing-checks")? }
        }
        ["agent", "service", "deregister", _, ..] => WriteRequest::Deregister(rest(3)),
        ["agent", "service", "maintenance", _, ..] => {
            let Some(is_on) = query.non_empty_value("enable") else {
                return Err(RequestError::bad_request("Missing value for enable"));
            };
            let is_on = fields::parse_go_bool(is_on)
                .ok_or_else(|| RequestError::bad_request(format!("Invalid value for enable: {is_on:?}")))?;
            WriteRequest::Maintain {
                id: rest(3),
                is_on,
                reason: query.first_value("reason").unwrap_or_default().to_owned(),
            }
        }
        ["agent", "check", "register"] => WriteRequest::RegisterCheck,
        ["agent", "check", "deregister", _, ..] => WriteRequest::DeregisterCheck(rest(3)),
        ["agent", "check", how @ ("pass" | "warn" | "fail"), _, ..] => {
            let status = match how {
                "pass" => Status::Passing,
                "warn" => Status::Warning,
                _ => Status::Critical,
            };
            WriteRequest::Hear {
                check: rest(3),
                status,
                output: query.first_value("note").unwrap_or_default().to_owned(),
            }
        }
        ["agent", "check", "update", _, ..] => {
            let mut fields = JsonFields::from_body(body)?;
            let given = fields.take_string("status")?;
            let status = Status::from_name(&given)
                .ok_or_else(|| RequestError::bad_request(format!("Invalid check status: '{given}'")))?;
            WriteRequest::Hear { check: rest(3), status, output: fields.take_string("output")? }
        }
        _ => return Ok(None),
    }))
}

fn parse_read_route(
    parts: &[&str],
    rest: &impl Fn(usize) -> String,
) -> Option<(ReadEndpoint, Option<WatchScope>)> {
    let all = |read| (read, Some(WatchScope::All));
    let of_service =
        |read: fn(String) -> ReadEndpoint| (read(rest(2)), Some(WatchScope::Service(fold_case(&rest(2)))));
    Some(match *parts {
        ["agent", "self"] => (ReadEndpoint::AgentSelf, None),
        ["agent", "host"] => (ReadEndpoint::AgentHost, None),
        ["agent", "services"] => (ReadEndpoint::AgentServices, None),
        ["agent", "service", _, ..] => (ReadEndpoint::AgentService(rest(2)), None),
        ["agent", "checks"] => (ReadEndpoint::AgentChecks, None),
        ["agent", "members"] => (ReadEndpoint::AgentMembers, None),
        ["status", "leader"] => (ReadEndpoint::StatusLeader, None),
        ["status", "peers"] => (ReadEndpoint::StatusPeers, None),
        ["catalog", "datacenters"] => (ReadEndpoint::CatalogDatacenters, None),
        ["catalog", "nodes"] => all(ReadEndpoint::CatalogNodes),
        ["catalog", "node", _, ..] => all(ReadEndpoint::CatalogNode(rest(2))),
        ["catalog", "services"] => all(ReadEndpoint::CatalogServices),
        ["catalog", "service", _, ..] => of_service(ReadEndpoint::CatalogService),
        ["health", "service", _, ..] => of_service(ReadEndpoint::HealthService),
        ["health", "checks", _, ..] => {
            of_service(|name| ReadEndpoint::HealthChecks(CheckSelector::ByService(name)))
        }
        ["health", "node", _, ..] => all(ReadEndpoint::HealthChecks(CheckSelector::ByNode(rest(2)))),
        ["health", "state", "any"] => all(ReadEndpoint::HealthChecks(CheckSelector::All)),
        ["health", "state", status] => {
            all(ReadEndpoint::HealthChecks(CheckSelector::ByStatus(Status::from_name(status)?)))
        }
        ["health", "connect" | "ingress", _, ..] | ["catalog", "connect", _, ..] | ["session", ..] => {
            (ReadEndpoint::AlwaysEmptyList, Some(WatchScope::Nothing))
        }
        ["kv", ..] => (ReadEndpoint::MissingKvKey, Some(WatchScope::Nothing)),
        _ => return None,
    })
}

impl ReadRequest {
    fn from_query_params(
        read: ReadEndpoint,
        subject: Option<WatchScope>,
        query: &QueryParams<'_>,
        datacenter: &str,
    ) -> Result<Self, RequestError> {
        if query.parse_flag("stale")? && query.parse_flag("consistent")? {
            return Err(RequestError::bad_request(
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ));
        }
        if query.non_empty_value("dc").is_some_and(|dc| !dc.eq_ignore_ascii_case(datacenter)) {
            return Err(RequestError::new(500, "No path to datacenter"));
        }
        let index = query
            .non_empty_value("index")
            .map_or(Ok(0), str::parse)
            .map_err(|_| RequestError::bad_request("Invalid index"))?;
        let wait = query
            .non_empty_value("wait")
            .map_or(Some(DEFAULT_BLOCKING_WAIT), fields::parse_go_duration)
            .ok_or_else(|| RequestError::bad_request("Invalid wait time"))?;
        let all = |name: &str| {
            query
                .0
                .iter()
                .filter(|(key, value)| key == name && !value.is_empty())
                .map(|(_, value)| value.clone())
                .collect()
        };
        // Consul ignores `node-meta` where the route already names a node.
        let names_node = matches!(
            read,
            ReadEndpoint::CatalogNode(_) | ReadEndpoint::HealthChecks(CheckSelector::ByNode(_))
        );
        let has_node_meta = query.non_empty_value("node-meta").is_some() && !names_node;
        let filter = query.non_empty_value("filter").zip(read.filter_item_type());
        let filter = filter.map(|(text, item_type)| Filter::parse(text, item_type)).transpose()?;
        Ok(Self {
            endpoint: read,
            subject,
            index,
            wait: if wait.is_zero() { DEFAULT_BLOCKING_WAIT } else { wait.min(MAX_BLOCKING_WAIT) },
            is_pretty: query.first_value("pretty").is_some(),
            passing_only: query.parse_flag("passing")?,
            required_tags: all("tag"),
            has_node_meta_filter: has_node_meta,
            near_node: query.non_empty_value("near").map(str::to_owned),
            filter,
        })
    }

    pub(crate) fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Whether the client's filter, if it has one, selects this item.
    pub(crate) fn matches_filter(&self, one: &Value) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(one))
    }

    /// Whether it asks who leads. Clients take an empty answer as: nobody yet.
    #[must_use]
    pub fn is_leader_request(&self) -> bool {
        self.endpoint == ReadEndpoint::StatusLeader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        body: &str,
    ) -> Result<ApiRequest, RequestError> {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        let query: Vec<_> =
            query.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        ApiRequest::parse(method, &path, &query, body.as_bytes(), "dc1")
    }

    fn status(method: &str, path: &str) -> u16 {
        read(method, path, &[], "").map_or_else(|refusal| refusal.status, |_| 200)
    }

    #[test]
    fn what_needs_one_order_of_writes_is_refused() {
        for (method, path, expected) in [
            ("GET", "kv/config/web", 200),
            ("GET", "session/list", 200),
            ("PUT", "kv/config/web", 403),
            ("DELETE", "kv/config/web", 403),
            ("PUT", "session/create", 403),
            ("PUT", "txn", 403),
            ("PUT", "catalog/register", 403),
            ("GET", "acl/tokens", 403),
            ("GET", "connect/ca/roots", 403),
            ("GET", "agent/connect/ca/leaf/web", 403),
            ("GET", "agent/services", 200),
            ("POST", "agent/service/register", 404),
            ("PUT", "agent/service/deregister", 404),
            ("GET", "nothing", 404),
            ("GET", "", 404),
        ] {
            assert_eq!(status(method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn a_query_is_taken_as_clients_write_it() {
        let ask = |query: &[(&str, &str)]| match read("GET", "health/service/a.b/c", query, "") {
            Ok(ApiRequest::Question(question)) => Ok(question),
            Ok(ApiRequest::Change(change)) => panic!("{change:?}"),
            Err(refusal) => Err(refusal.status),
        };
        let usual = ask(&[]).expect("a question");
        assert_eq!((usual.index, usual.wait, usual.passing_only), (0, DEFAULT_BLOCKING_WAIT, false));
        assert_eq!(usual.subject, Some(WatchScope::Service("a.b/c".to_owned())));
        let full = [
            ("index", "7"),
            ("wait", "20m"),
            ("passing", ""),
            ("tag", "a"),
            ("tag", "b"),
            ("tag", ""),
            ("dc", "DC1"),
            ("cached", ""),
        ];
        let full = ask(&full).expect("a question");
        assert_eq!(
            (full.index, full.wait, full.passing_only, full.required_tags.len()),
            (7, MAX_BLOCKING_WAIT, true, 2)
        );
        for (wrong, expected) in [
            (&[("index", "-1")][..], 400),
            (&[("wait", "soon")], 400),
            (&[("passing", "perhaps")], 400),
            (&[("stale", ""), ("consistent", "")], 400),
            (&[("filter", "a ==")], 400),
            (&[("dc", "dc2")], 500),
        ] {
            assert_eq!(ask(wrong).err(), Some(expected), "{wrong:?}");
        }
    }

    #[test]
    fn heartbeats_say_their_status() {
        let hear = |status, output: &str| WriteRequest::Hear {
            check: "service:a/b".to_owned(),
            status,
            output: output.to_owned(),
        };
        for (path, query, body, expected) in [
            ("agent/check/pass/service:a/b", &[("note", "fine")][..], "", hear(Status::Passing, "fine")),
            ("agent/check/warn/service:a/b", &[], "", hear(Status::Warning, "")),
            (
                "agent/check/update/service:a/b",
                &[],
                r#"{"status": "critical", "Output": "x"}"#,
                hear(Status::Critical, "x"),
            ),
        ] {
            assert!(
                matches!(read("PUT", path, query, body), Ok(ApiRequest::Change(change)) if change == expected),
                "{path}"
            );
        }
    }
}
